//! Warns of listeners that accept unauthenticated connections from the network.

use holdfast_io::net::{Address, Listener, ShutdownHandle, Stream};
use holdfast_local::Config;
use parking_lot::{Mutex, MutexGuard};

/// The node's non-loopback listen addresses.
#[derive(Debug)]
pub struct Exposure {
    nbd: Option<Address>,
    api: Option<Address>,
    peer: Option<Address>,
    /// The iSCSI address, which is set only if there are no CHAP secrets.
    iscsi: Option<Address>,
    /// Set only if there is no allow-list of hosts.
    nvme: Option<Address>,
    /// Whether `--nbd-plain` explicitly allows NBD without TLS.
    pub(super) nbd_plain: bool,
    /// The non-loopback clients that connected without credentials.
    unauthenticated: Mutex<Vec<(String, ShutdownHandle)>>,
}

impl Exposure {
    pub fn of([nbd, api, peer, iscsi, nvme]: [&[Listener]; 5], config: &Config) -> Self {
        let exposed = |all: &[Listener]| {
            all.iter().map(Listener::local_addr).find(|at| !at.is_local()).cloned()
        };
        Self {
            nbd: exposed(nbd),
            api: exposed(api),
            peer: exposed(peer),
            iscsi: exposed(iscsi).filter(|_| config.iscsi.secrets.is_none()),
            nvme: exposed(nvme).filter(|_| config.nvme.hosts.is_none()),
            nbd_plain: config.security.nbd_plain,
            unauthenticated: Mutex::default(),
        }
    }

    fn unauthenticated(&self) -> MutexGuard<'_, Vec<(String, ShutdownHandle)>> {
        let mut all = self.unauthenticated.lock();
        all.retain(|(_, connection)| !connection.is_gone());
        all
    }

    /// Records an unauthenticated client. It stays connected when the cluster is secured, and
    /// causes a warning.
    pub fn track_unauthenticated(&self, peer: &str, stream: &Stream) {
        self.unauthenticated().push((peer.to_owned(), stream.cutter()));
    }

    /// Returns one sentence for each exposure.
    pub fn warnings(&self, secure: bool) -> Vec<String> {
        const DATA: &str = "read and write every volume";
        const SECURE: &str = "run `holdfast cluster secure`";
        let nbd_remedy = if secure { "this is allowed by --nbd-plain" } else { SECURE };
        let api_lack = "the management API has no authentication";
        let peer_lack = "connections between nodes have no authentication and no encryption";
        let all = [
            (&self.nbd, self.nbd_plain, "NBD has no authentication", DATA, nbd_remedy),
            (&self.iscsi, false, "iSCSI has no authentication", DATA, "give --iscsi-secrets"),
            (&self.nvme, false, "NVMe has no authentication", DATA, "give --nvme-hosts"),
            (&self.api, false, api_lack, "delete every volume", SECURE),
            (&self.peer, false, peer_lack, DATA, SECURE),
        ];
        let exposed = all.into_iter().filter_map(|(address, always, lack, harm, remedy)| {
            let address = address.as_ref().filter(|_| always || !secure)?;
            Some(format!("{lack}: anyone who can reach {address} can {harm}; {remedy}"))
        });
        let unproven = self.unauthenticated();
        let left = unproven.first().filter(|_| secure && !self.nbd_plain).map(|(peer, _)| {
            format!(
                "{} client connections, such as from {peer}, were opened before the cluster was \
                 secured; reconnect those clients, or detach their volumes",
                unproven.len()
            )
        });
        exposed.chain(left).collect()
    }
}
