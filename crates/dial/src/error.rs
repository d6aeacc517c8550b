//! The error of every outgoing connection.

use crate::names;
use std::{fmt, io, time::Duration};

/// The step at which a connection failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// The name has no address.
    Lookup,
    /// No address accepted a TCP connection.
    Connect,
    /// The proxy could not be reached, or did not open a tunnel.
    Proxy,
    /// The TLS handshake failed for another reason than the server's certificate.
    Handshake,
    /// The server's certificate was not accepted.
    Certificate(CertificateFault),
    /// The server demands a client certificate, and got none that it accepts.
    Identity,
}

/// Why a server's certificate was not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateFault {
    /// The trusted authorities could not be loaded, or none of them has signed it.
    Untrusted,
    /// It is for other names.
    WrongName,
    /// It has expired, or is not valid yet.
    WrongTime,
    /// It is the certificate of an authority, and is not among the trusted ones.
    OfAuthority,
    /// Its version, algorithm or purpose is not supported.
    Unsupported,
}

/// A failed connection. The message holds no secret.
#[derive(Debug, thiserror::Error)]
pub struct DialError {
    /// The step that failed.
    pub step: Step,
    /// The destination, as `HOST:PORT`.
    pub address: String,
    /// The error of that step.
    pub cause: io::Error,
}

impl DialError {
    /// Describes the failure of `step` on the way to `address`.
    #[must_use]
    pub fn new(step: Step, address: &str, cause: io::Error) -> Self {
        Self { step, address: address.to_owned(), cause }
    }

    /// Describes a step that did not end within `limit`.
    #[must_use]
    pub fn timed_out(step: Step, address: &str, limit: Duration) -> Self {
        let text = format!("no answer within {limit:?}");
        Self::new(step, address, io::Error::new(io::ErrorKind::TimedOut, text))
    }

    /// Describes an attempt that its caller has cancelled after `limit`.
    #[must_use]
    pub fn cancelled(address: &str, limit: Duration) -> Self {
        let step = if names::has_address(address) { Step::Connect } else { Step::Lookup };
        Self::timed_out(step, address, limit)
    }

    /// Says what the user can do. `server` names the kind of server, and `authorities` the setting
    /// that holds its authority's certificate.
    #[must_use]
    pub fn remedy(&self, server: &str, authorities: &str) -> String {
        use CertificateFault as Fault;
        match self.step {
            Step::Lookup => "check the host name, and this machine's name servers".to_owned(),
            Step::Connect => format!("check that {server} is running and reachable"),
            Step::Proxy => {
                format!("check the proxy's address and credentials, and that it can reach {server}")
            }
            // With TLS 1.2, OpenSSL sends the same alert for a missing client certificate.
            Step::Handshake => format!(
                "check that {server} serves TLS 1.2 or 1.3 on this port, and whether it demands a \
                 client certificate"
            ),
            Step::Identity => {
                format!("check which client certificates {server} demands, and their dates")
            }
            Step::Certificate(Fault::Untrusted) => {
                format!("{authorities} must hold that certificate, or the one of its authority")
            }
            Step::Certificate(Fault::WrongName) => {
                "use a name that the certificate's subjectAltName lists, or add this name to it"
                    .to_owned()
            }
            Step::Certificate(Fault::WrongTime) => {
                "check this machine's clock, or renew the certificate".to_owned()
            }
            Step::Certificate(Fault::OfAuthority) => format!(
                "put this very certificate into {authorities}, or issue one with \
                 basicConstraints=CA:FALSE"
            ),
            Step::Certificate(Fault::Unsupported) => format!(
                "give {server} an X.509 version 3 certificate for serverAuth, with a subjectAltName"
            ),
        }
    }
}

impl fmt::Display for DialError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { step, address, cause } = self;
        match step {
            Step::Lookup => write!(f, "cannot look up {address}: {cause}"),
            Step::Connect => write!(f, "cannot connect to {address}: {cause}"),
            Step::Proxy => write!(f, "cannot reach {address} through the proxy: {cause}"),
            Step::Handshake => write!(f, "the TLS handshake with {address} failed: {cause}"),
            Step::Identity => write!(f, "{address} does not accept this client: {cause}"),
            Step::Certificate(_) => {
                write!(f, "the TLS certificate of {address} is not accepted: {cause}")
            }
        }
    }
}

impl From<DialError> for io::Error {
    fn from(error: DialError) -> Self {
        Self::new(error.cause.kind(), error)
    }
}
