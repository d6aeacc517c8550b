//! What a member has recorded about itself, which outranks what its host says at this boot (ADR 0135).
//!
//! A host may get its name and its addresses late, or not at all. The file `member` in the data
//! directory holds those with which the node last registered. Explicit settings outrank both.

use crate::{Config, NodeError, listen::host_name};
use holdfast_io::crashsafe;
use holdfast_meta::Catalogue;
use holdfast_types::NodeId;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fs, io, net::IpAddr, path::Path, time::Duration};
use tokio::{task::spawn_blocking, time::timeout};

/// The name of the record in the data directory.
pub const FILE: &str = "member";
const VERSION: u32 = 1;
/// The start continues after this time, because only a later start needs the record.
const STORE_MAX: Duration = Duration::from_secs(2);
/// What Linux and its init systems call a host that has not been given a name.
const PLACEHOLDERS: [&str; 6] =
    ["", "(none)", "localhost", "localhost.localdomain", "localhost6", "localhost6.localdomain6"];

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnRecord {
    version: u32,
    name: String,
    /// The addresses of the host's interfaces on which the node has listened.
    addresses: BTreeSet<IpAddr>,
}

impl OwnRecord {
    /// Reads the record. One that is unreadable or has another version is logged, and counts as absent,
    /// because the node can start without it. This call blocks.
    #[must_use]
    pub fn load(data_dir: &Path) -> Option<Self> {
        let path = data_dir.join(FILE);
        let cause = match fs::read(&path).and_then(|it| Ok(serde_json::from_slice::<Self>(&it)?)) {
            Ok(record) if record.version == VERSION => return Some(record),
            Ok(record) => format!("it has the unknown version {}", record.version),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
            Err(error) => error.to_string(),
        };
        tracing::warn!(?path, cause, "the node ignores the record of its name and addresses");
        None
    }

    /// Records a node that the cluster has accepted as `name`. A failure is only logged.
    pub async fn store(config: &Config, name: &str) {
        let (dir, addresses) = (config.data_dir.clone(), interface_addresses(config));
        let record = Self { version: VERSION, name: name.to_owned(), addresses };
        let write = spawn_blocking(move || {
            if Self::load(&dir).as_ref() == Some(&record) {
                return Ok(());
            }
            crashsafe::atomic_write(&dir.join(FILE), &serde_json::to_vec(&record)?)
        });
        if let Err(error) = async { timeout(STORE_MAX, write).await?? }.await {
            tracing::warn!(%error, "cannot record the node's name and addresses");
        }
    }
}

/// The name of a storage or compute node. `registered` is its name in the local catalogue, which
/// also covers a member without a record. This call blocks.
pub fn name_of_member(
    config: &Config,
    record: Option<&OwnRecord>,
    registered: Option<&str>,
) -> Result<String, NodeError> {
    let recorded = registered.into_iter().chain(record.map(|it| it.name.as_str()));
    config.name.clone().map_or_else(|| Ok(choose_name(recorded, &host_name()?)), Ok)
}

/// The name of a restricted node. Its record outranks only a placeholder, because another host name
/// is what reveals a copy of its machine (ADR 0124). This call blocks.
pub fn name_of_restricted(config: &Config) -> Result<String, NodeError> {
    if let Some(name) = &config.name {
        return Ok(name.clone());
    }
    let host = host_name()?;
    let record = OwnRecord::load(&config.data_dir).filter(|_| is_placeholder(&host));
    Ok(record.map_or(host, |it| it.name))
}

/// The peer listener as `HOST:PORT` with the host's name, if it has a real one and the listener is not on
/// loopback. This call blocks.
#[must_use]
pub fn address_by_host_name(config: &Config) -> Option<String> {
    let listen = config.listen.filter(|it| !it.ip().is_unspecified() && !it.ip().is_loopback())?;
    let host = host_name().ok().filter(|it| !is_placeholder(it))?;
    Some(format!("{host}:{}", listen.port()))
}

/// The name of `node` in the catalogue, unless it has yielded its name and is listed as `lost-ID`.
#[must_use]
pub fn registered_name(catalogue: &Catalogue, node: NodeId) -> Option<String> {
    catalogue.node(node).filter(|_| !catalogue.was_name_reassigned(node)).map(|it| it.name.clone())
}

/// Whether an address that the host lacks is late, as opposed to mistyped. That needs a member whose
/// settings name no address beyond those of its record.
#[must_use]
pub fn expects_addresses(config: &Config, record: Option<&OwnRecord>, has_metadata: bool) -> bool {
    let wanted = interface_addresses(config);
    !wanted.is_empty() && record.map_or(has_metadata, |it| wanted.is_subset(&it.addresses))
}

/// The first of the `recorded` names, or else the host's. Any real name outranks a placeholder.
fn choose_name<'a>(recorded: impl Iterator<Item = &'a str>, host: &'a str) -> String {
    recorded.chain([host]).min_by_key(|name| is_placeholder(name)).unwrap_or(host).to_owned()
}

fn is_placeholder(name: &str) -> bool {
    PLACEHOLDERS.iter().any(|it| name.eq_ignore_ascii_case(it))
}

fn interface_addresses(config: &Config) -> BTreeSet<IpAddr> {
    let all = [config.listen, config.api, config.nbd, config.iscsi.listen, config.nvme.listen];
    let all = all.into_iter().flatten().map(|it| it.ip());
    all.filter(|ip| !ip.is_unspecified() && !ip.is_loopback()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recorded_name_outranks_the_host_unless_it_is_a_placeholder() {
        for (recorded, host, expected) in [
            (&[][..], "n1", "n1"),
            (&[], "localhost", "localhost"),
            (&["n1"], "localhost", "n1"),
            (&["n1"], "dhcp-17", "n1"),
            (&["n2", "n1"], "n3", "n2"),
            (&["localhost", "n1"], "n3", "n1"),
            (&["localhost.localdomain"], "n1", "n1"),
            (&["localhost"], "(none)", "localhost"),
        ] {
            assert_eq!(choose_name(recorded.iter().copied(), host), expected, "{recorded:?}");
        }
    }

    #[test]
    fn a_damaged_or_newer_record_counts_as_absent() {
        let dir = tempfile::tempdir().unwrap();
        let name = |text: &str| {
            fs::write(dir.path().join(FILE), text).unwrap();
            OwnRecord::load(dir.path()).map(|it| it.name)
        };
        let stored = r#"{"version":1,"name":"n1","addresses":["10.0.0.1"]}"#;
        assert_eq!(name(stored).as_deref(), Some("n1"));
        assert_eq!([name(&stored[..20]), name(&stored.replace(":1,", ":2,"))], [None, None]);
    }
}
