//! Loads the certificates that a client trusts, and follows their rotation.

use crate::verifier::Verifier;
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use std::{
    fs, io,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::Mutex;

/// A new connection reloads certificates that are older than this, as Kubernetes' clients do.
const RELOAD_AFTER: Duration = Duration::from_secs(60);

/// Who may sign a server's certificate. A listed certificate is also accepted as the server's own.
#[derive(Clone, Debug)]
pub enum Authorities {
    /// Those of the system, or of `SSL_CERT_FILE` and `SSL_CERT_DIR`, and these.
    SystemAnd(Vec<CertificateDer<'static>>),
    /// Only these.
    Only(Vec<CertificateDer<'static>>),
    /// Only those in this PEM file.
    File(PathBuf),
    /// Anybody, which a kubeconfig can ask for.
    Any,
}

/// Parses the certificates of a PEM file.
///
/// # Errors
/// The file is malformed, or has no certificate.
pub fn certificates(pem: &[u8]) -> io::Result<Vec<CertificateDer<'static>>> {
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let none = || io::Error::other("the file holds no PEM certificate");
    parsed.ok().filter(|it| !it.is_empty()).ok_or_else(none)
}

impl Authorities {
    /// Blocks while it reads files.
    fn load(self) -> io::Result<Verifier> {
        let trusted = match self {
            Self::Any => return Ok(Verifier::Any),
            Self::Only(named) => named,
            Self::SystemAnd(named) => {
                let system = rustls_native_certs::load_native_certs();
                if named.is_empty() && system.certs.is_empty() {
                    let cause = system.errors.first().map(|it| format!(" ({it})"));
                    let cause = cause.unwrap_or_default();
                    return Err(io::Error::other(format!("the system has no authorities{cause}")));
                }
                [named, system.certs].concat()
            }
            Self::File(path) => {
                let named = |it| io::Error::other(format!("{}: {it}", path.display()));
                fs::read(&path).and_then(|pem| certificates(&pem)).map_err(named)?
            }
        };
        Ok(Verifier::trusting(trusted))
    }
}

/// Loads the certificates at the first TLS connection, so that plain HTTP needs none.
#[derive(Debug)]
pub(crate) struct Loader {
    authorities: Authorities,
    loaded: Mutex<Option<(Instant, Arc<Verifier>)>>,
}

impl Loader {
    pub(crate) fn new(authorities: Authorities) -> Self {
        Self { authorities, loaded: Mutex::new(None) }
    }

    /// Keeps the earlier certificates if a reload fails, because a file can be missing for a moment.
    pub(crate) async fn current(&self) -> io::Result<Arc<Verifier>> {
        let mut loaded = self.loaded.lock().await;
        if let Some((_, fresh)) = loaded.as_ref().filter(|(at, _)| at.elapsed() < RELOAD_AFTER) {
            return Ok(fresh.clone());
        }
        let authorities = self.authorities.clone();
        let verifier = match tokio::task::spawn_blocking(|| authorities.load()).await? {
            Ok(verifier) => Arc::new(verifier),
            Err(error) => loaded.take().ok_or(error)?.1,
        };
        *loaded = Some((Instant::now(), verifier.clone()));
        Ok(verifier)
    }
}
