//! Which volumes a client of NBD may open, and for how long.

use super::Security;
use holdfast_io::net::{Address, ShutdownHandle, Stream};
use holdfast_trust::{Fingerprint, Grants, Right, TrustError, key_of, now_s};
use holdfast_types::VolumeId;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Whether a client of NBD has to begin TLS.
pub(crate) fn needs_tls(security: &Security, peer: &Address) -> bool {
    security.gate.is_secure() && !peer.is_local() && !security.exposure.nbd_plain
}

/// What a client has shown that has begun TLS. From then on that alone counts, wherever it comes from.
#[derive(Debug)]
pub(crate) struct ClientCertificate(Result<Fingerprint, TrustError>);

impl ClientCertificate {
    pub(crate) fn of(stream: &Stream) -> Self {
        Self(key_of(stream.peer_certificates()))
    }

    fn grant<'a>(&self, grants: &'a Grants) -> Result<(&'a str, &'a Right), TrustError> {
        let (name, grant) = grants.of_client(self.0.clone()?, now_s())?;
        Ok((name, &grant.right))
    }

    /// As in the audit.
    pub(crate) fn owner(&self, grants: &Grants) -> String {
        self.grant(grants)
            .map_or_else(|_| "anybody".to_owned(), |(name, _)| format!("client {name}"))
    }

    /// Whether it may only read a volume, or why not even that. Of one that does not exist it is told the same.
    pub(crate) fn only_reads(
        &self,
        grants: &Grants,
        volume: Option<VolumeId>,
    ) -> Result<bool, TrustError> {
        match self.grant(grants)? {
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

/// The connections that were let in by a certificate.
#[derive(Debug, Default)]
pub(super) struct CertifiedConnections(Mutex<Vec<(ClientCertificate, ShutdownHandle)>>);

impl CertifiedConnections {
    fn all(&self) -> MutexGuard<'_, Vec<(ClientCertificate, ShutdownHandle)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ends those whose grant has expired, or was revoked.
    pub(super) fn disconnect_revoked(&self, grants: &Grants) {
        let mut all = self.all();
        let over =
            all.extract_if(.., |(shown, cutter)| cutter.is_gone() || shown.grant(grants).is_err());
        over.for_each(|(_, cutter)| cutter.cut());
    }
}

/// Has a connection end with its grant, if it has begun TLS.
pub(crate) fn watch(security: &Security, stream: &Stream) {
    if stream.is_tls() {
        security.certified.all().push((ClientCertificate::of(stream), stream.cutter()));
    }
}
