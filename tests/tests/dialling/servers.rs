//! The servers and proxies at which the clients arrive.

use super::Client;
use holdfast_tests::{command, tools};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::{
    DigitallySignedStruct, DistinguishedName, Error, ServerConfig, ServerConnection,
    SignatureScheme, StreamOwned,
    client::danger::HandshakeSignatureValid,
    crypto::aws_lc_rs::default_provider,
    pki_types::{CertificateDer, PrivateKeyDer, UnixTime},
    server::danger::{ClientCertVerified, ClientCertVerifier},
};
use std::{
    fs,
    io::{self, Read, Write},
    net::{TcpListener, TcpStream},
    path::Path,
    sync::{Arc, mpsc::Sender},
    thread,
};

/// A server's certificate, which is valid for the test's names, `127.0.0.2` and `::1`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Certificate {
    /// The test's authority has issued it.
    Issued,
    /// It has `CA:TRUE`, as `openssl req -x509` makes it.
    SelfSigned,
    /// It is self-signed in the same way, and has expired.
    Expired,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProxyKind {
    Http,
    Https,
    Socks,
}

/// A request has arrived for this port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Arrival {
    pub(super) port: u16,
    pub(super) is_proxied: bool,
}

fn authority(name: &str) -> CertifiedIssuer<'static, KeyPair> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, name);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

/// Writes `authority.pem`, `stranger.pem` and `server.pem`, and returns the server's configuration.
pub(super) fn issue(dir: &Path, kind: Certificate, demands_identity: bool) -> Arc<ServerConfig> {
    let (issuer, key) = (authority("authority"), KeyPair::generate().unwrap());
    let names = ["n0.test", "module.test", "six.test", "127.0.0.2", "::1"].map(str::to_owned);
    let mut params = CertificateParams::new(names).unwrap();
    if kind == Certificate::Expired {
        params.not_after = rcgen::date_time_ymd(2001, 1, 1);
    }
    let certificate = if kind == Certificate::Issued {
        params.signed_by(&key, &issuer).unwrap()
    } else {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.self_signed(&key).unwrap()
    };
    fs::write(dir.join("authority.pem"), issuer.pem()).unwrap();
    fs::write(dir.join("stranger.pem"), authority("stranger").pem()).unwrap();
    fs::write(dir.join("server.pem"), certificate.pem()).unwrap();
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let config = ServerConfig::builder_with_provider(Arc::new(default_provider()));
    let config = config.with_safe_default_protocol_versions().unwrap();
    let config = match demands_identity {
        true => config.with_client_cert_verifier(Arc::new(AnyCertificate)),
        false => config.with_no_client_auth(),
    };
    Arc::new(config.with_single_cert(vec![certificate.der().clone()], key).unwrap())
}

/// Demands a client certificate without parsing it, which webpki cannot do for version 1.
#[derive(Debug)]
struct AnyCertificate;

impl ClientCertVerifier for AnyCertificate {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        default_provider().signature_verification_algorithms.supported_schemes()
    }
}

/// Returns the output of a credential plugin that supplies a certificate.
pub(super) fn plugin_output() -> String {
    let issued = rcgen::generate_simple_self_signed(["user".to_owned()]).unwrap();
    let status = serde_json::json!({
        "clientCertificateData": issued.cert.pem(),
        "clientKeyData": issued.signing_key.serialize_pem(),
    });
    serde_json::json!({ "kind": "ExecCredential", "status": status }).to_string()
}

/// Writes `old.pem` and `old.key`, a certificate of X.509 version 1.
pub(super) fn issue_old_identity(dir: &Path) {
    // OpenSSL 3.2 introduced the option, and before that a certificate without extensions is old.
    let script = "req='openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=old -config /dev/null \
                  -keyout old.key -out old.pem'; $req -x509v1 || $req; \
                  openssl x509 -in old.pem -noout -text | grep 'Version: 1 '";
    tools::succeed(command!("sh", "-c", script).current_dir(dir)).unwrap();
}

trait Duplex: Read + Write {}

impl<T: Read + Write> Duplex for T {}

type Tls = Option<Arc<ServerConfig>>;

fn secured(stream: Box<dyn Duplex>, tls: &Tls) -> Box<dyn Duplex> {
    match tls {
        Some(tls) => {
            Box::new(StreamOwned::new(ServerConnection::new(tls.clone()).unwrap(), stream))
        }
        None => stream,
    }
}

fn each_connection(
    listener: TcpListener,
    serve: impl Fn(TcpStream) -> io::Result<()> + Clone + Send + 'static,
) {
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let serve = serve.clone();
            thread::spawn(move || serve(stream));
        }
    });
}

fn bytes(stream: &mut dyn Duplex, count: usize) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; count];
    stream.read_exact(&mut bytes).map(|()| bytes)
}

fn head(stream: &mut dyn Duplex) -> io::Result<String> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.extend(bytes(stream, 1)?);
    }
    Ok(String::from_utf8_lossy(&head).into_owned())
}

fn refuse(stream: &mut dyn Duplex, status: u16) -> io::Result<()> {
    write!(stream, "HTTP/1.1 {status} No\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")?;
    // Closing with unread data would reset the connection.
    io::copy(stream, &mut io::sink()).map(drop)
}

/// Notes the first bytes of a request, and refuses it. A signed request must name the host that the
/// signature covers, which is in lower case.
fn receive(mut stream: Box<dyn Duplex>, arrival: Arrival, to: &Sender<Arrival>) -> io::Result<()> {
    bytes(&mut *stream, 4)?;
    if arrival.port != Client::Bucket as u16 || !head(&mut *stream)?.contains("N0.Test") {
        to.send(arrival).map_err(io::Error::other)?;
    }
    refuse(&mut *stream, 403)
}

pub(super) fn serve(listener: TcpListener, tls: Tls, arrivals: Sender<Arrival>) {
    let arrival = Arrival { port: listener.local_addr().unwrap().port(), is_proxied: false };
    each_connection(listener, move |it| receive(secured(Box::new(it), &tls), arrival, &arrivals));
}

/// Serves as a proxy, and as the far end of its tunnels. Over HTTP it demands `user:hush`, and like
/// Squid it opens no tunnel to a server without TLS.
pub(super) fn serve_proxy(
    listener: TcpListener,
    kind: ProxyKind,
    tls: Tls,
    arrivals: Sender<Arrival>,
) {
    each_connection(listener, move |stream| {
        let own_tls = tls.clone().filter(|_| kind == ProxyKind::Https);
        let mut stream = secured(Box::new(stream), &own_tls);
        let port = if kind == ProxyKind::Socks {
            accept_socks(&mut *stream)?
        } else {
            let head = head(&mut *stream)?;
            let port = head.split("n0.test:").nth(1).and_then(|it| it.get(..4)?.parse().ok());
            let port =
                port.filter(|_| head.lines().next().is_some_and(|it| it.contains("n0.test")));
            match (port, head.starts_with("CONNECT "), tls.is_some()) {
                _ if !head.contains("Basic dXNlcjpodXNo\r\n") => return refuse(&mut *stream, 407),
                (Some(port), true, true) => {
                    stream.write_all(b"HTTP/1.1 200 Connection established\r\n\r\n")?;
                    port
                }
                (Some(port), false, false) => {
                    arrivals.send(Arrival { port, is_proxied: true }).map_err(io::Error::other)?;
                    return refuse(&mut *stream, 403);
                }
                _ => return refuse(&mut *stream, 403),
            }
        };
        receive(secured(stream, &tls), Arrival { port, is_proxied: true }, &arrivals)
    });
}

/// Grants a request for a host name (RFC 1928), and returns its port.
fn accept_socks(stream: &mut dyn Duplex) -> io::Result<u16> {
    let methods = bytes(stream, 2)?[1];
    bytes(stream, methods.into())?;
    stream.write_all(&[5, 0])?;
    let name_bytes = bytes(stream, 5)?[4];
    bytes(stream, name_bytes.into())?;
    let port = bytes(stream, 2)?;
    stream.write_all(&[5, 0, 0, 1, 0, 0, 0, 0, 0, 0])?;
    Ok(u16::from_be_bytes([port[0], port[1]]))
}
