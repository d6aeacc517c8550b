//! Authorizes NBD clients by their certificates, and disconnects them when their grants end.

use super::Security;
use holdfast_io::net::{Address, ShutdownHandle, Stream};
use holdfast_trust::{Fingerprint, Grants, Right, TrustError, key_of};
use holdfast_types::VolumeId;
use parking_lot::Mutex;

/// Whether an NBD client at `peer` must use TLS.
pub fn needs_tls(security: &Security, peer: &Address) -> bool {
    security.gate.is_secure() && !peer.is_local() && !security.exposure.nbd_plain
}

/// The key that a TLS client presented. It alone determines the client's access, even on loopback.
#[derive(Debug)]
pub struct ClientCertificate(Result<Fingerprint, TrustError>);

impl ClientCertificate {
    pub fn of(stream: &Stream) -> Self {
        Self(key_of(stream.peer_certificates()))
    }

    fn grant<'a>(
        &self,
        grants: &'a Grants,
        now_s: u64,
    ) -> Result<(&'a str, &'a Right), TrustError> {
        let (name, grant) = grants.of_client(self.0.clone()?, now_s)?;
        Ok((name, &grant.right))
    }

    /// Whether the client has presented a key that `grants` do not accept, but newer ones might.
    pub fn lacks_grant(&self, grants: &Grants, now_s: u64) -> bool {
        self.0.is_ok() && self.grant(grants, now_s).is_err()
    }

    /// The client's name for the audit log.
    pub fn owner(&self, grants: &Grants, now_s: u64) -> String {
        self.grant(grants, now_s)
            .map_or_else(|_| "anybody".to_owned(), |(name, _)| format!("client {name}"))
    }

    /// Returns whether the client's access to a volume is read-only, or an error if it has no
    /// access. A nonexistent volume produces the same error.
    pub fn only_reads(
        &self,
        grants: &Grants,
        volume: Option<VolumeId>,
        now_s: u64,
    ) -> Result<bool, TrustError> {
        match self.grant(grants, now_s)? {
            (_, Right::Open { volumes, read_only })
                if volume.is_some_and(|it| volumes.contains(&it)) =>
            {
                Ok(*read_only)
            }
            (name, _) => Err(TrustError(format!(
                "the certificate of client {name} is not for this volume; see `holdfast client list`"
            ))),
        }
    }
}

/// The connections that were authorized by a certificate.
#[derive(Debug, Default)]
pub(super) struct CertifiedConnections(Mutex<Vec<(ClientCertificate, ShutdownHandle)>>);

impl CertifiedConnections {
    /// Closes the connections whose grant has expired or was revoked.
    pub(super) fn disconnect_revoked(&self, grants: &Grants, now_s: u64) {
        let mut all = self.0.lock();
        let over = all.extract_if(.., |(shown, cutter)| {
            cutter.is_gone() || shown.grant(grants, now_s).is_err()
        });
        over.for_each(|(_, cutter)| cutter.cut());
    }
}

/// Registers a TLS connection, so that it is closed when its grant ends.
pub fn watch(security: &Security, stream: &Stream) {
    if stream.is_tls() {
        security.certified.0.lock().push((ClientCertificate::of(stream), stream.cutter()));
    }
}
