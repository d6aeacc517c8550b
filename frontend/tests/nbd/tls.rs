//! libnbd and QEMU, with client certificates.

use super::{
    clients::{STRUCTURED, nbdsh, run},
    server::{Server, geometry},
};
use holdfast_frontend::nbd::{ConnectionEnd, HandshakeEnd, HandshakeLimits};
use holdfast_io::net::tls::{nbd_server_config, provider};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::{
    RootCertStore, ServerConfig,
    pki_types::{CertificateDer, PrivateKeyDer},
    server::WebPkiClientVerifier,
    sign::CertifiedKey,
};
use std::{fs, process::Command, sync::Arc};
use tempfile::{TempDir, tempdir};

/// The settings of a server that requires TLS.
#[derive(Clone)]
pub struct Guard {
    pub config: Arc<ServerConfig>,
    /// The certificate of the read-only client.
    pub reader: CertificateDer<'static>,
}

/// A server, and the directories of a client that may write and of one that may not.
fn secure() -> (Server, TempDir, TempDir) {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, "authority");
    let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    let issue = || {
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.is_ca = IsCa::ExplicitNoCa;
        let key = KeyPair::generate().unwrap();
        (params.signed_by(&key, &authority).unwrap(), key)
    };
    let client = || {
        let (dir, (certificate, key)) = (tempdir().unwrap(), issue());
        fs::write(dir.path().join("ca-cert.pem"), authority.pem()).unwrap();
        fs::write(dir.path().join("client-cert.pem"), certificate.pem()).unwrap();
        fs::write(dir.path().join("client-key.pem"), key.serialize_pem()).unwrap();
        (dir, certificate.der().clone())
    };
    let ((writes, _), (reads, reader), (certificate, key)) = (client(), client(), issue());
    let mut roots = RootCertStore::empty();
    roots.add(authority.der().clone()).unwrap();
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider());
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let own = CertifiedKey::from_der(vec![certificate.der().clone()], key, &provider()).unwrap();
    let guard = Guard { config: nbd_server_config(verifier.build().unwrap(), own.into()), reader };
    (Server::guarded(geometry(), HandshakeLimits::default(), Some(guard)), writes, reads)
}

fn libnbd(server: &Server, dir: &TempDir, script: &str) {
    let setup = format!("{STRUCTURED}\nh.set_tls_certificates('{}')", dir.path().display());
    nbdsh(&format!("nbds://{}/demo", server.tcp), &setup, script);
}

fn qemu_args(server: &Server, dir: &TempDir, version: &str) -> [String; 4] {
    let (dir, port) = (dir.path().display(), server.tcp.port());
    let priority = format!("NORMAL:-VERS-TLS-ALL:+VERS-TLS{version}");
    [
        "--object".to_owned(),
        format!("tls-creds-x509,id=tls,endpoint=client,dir={dir},priority={priority}"),
        "--image-opts".to_owned(),
        format!("driver=nbd,host=127.0.0.1,port={port},export=demo,tls-creds=tls"),
    ]
}

#[test]
fn the_certificate_decides_whether_libnbd_may_write() {
    let (server, writes, reads) = secure();
    let script = "assert h.get_tls_negotiated() and not h.is_read_only()
h.pwrite(b'y' * (32 << 20), 4096)
data = nbd.Buffer.from_bytearray(bytearray(b'x' * 4096))
cookies = [h.aio_pwrite(data, 0) for _ in range(2000)]
while h.aio_in_flight():
    h.poll(-1)
assert all(h.aio_command_completed(cookie) for cookie in cookies)";
    libnbd(&server, &writes, script);
    let script = "assert h.is_read_only()
fails(errno.EPERM, h.pwrite, b'z' * 4096, 0)
fails(errno.EPERM, h.trim, 4096, 0)
fails(errno.EPERM, h.zero, 4096, 0)
assert h.pread(4096, 0) == b'x' * 4096
assert h.pread(32 << 20, 4096) == b'y' * (32 << 20)";
    libnbd(&server, &reads, script);
    assert_eq!(server.ends(2), [ConnectionEnd::Disconnected, ConnectionEnd::Disconnected]);
}

/// With TLS 1.2, QEMU requests the same from GnuTLS as nbd-client does.
#[test]
fn qemu_speaks_both_versions() {
    for version in ["1.3", "1.2"] {
        let (server, writes, _) = secure();
        let image = qemu_args(&server, &writes, version);
        let mut args = vec!["-c", "write -P 7 512 9M", "-c", "read -P 7 512 9M"];
        args.extend(image.iter().map(String::as_str));
        let response = run("qemu-io", &args);
        assert!(
            response.contains("read 9437184/9437184") && !response.contains("failed"),
            "{response}"
        );
    }
}

#[test]
fn clients_without_tls_or_without_a_certificate_are_refused() {
    let (server, dir, _) = secure();
    let refused = |args: &[String]| {
        let output = Command::new("qemu-img").arg("info").args(args).output().unwrap();
        assert!(!output.status.success());
        String::from_utf8(output.stderr).unwrap()
    };
    let response = refused(&[server.tcp_uri()]);
    assert!(response.contains("holdfast client create"), "{response}");
    assert!(matches!(server.refusal(), HandshakeEnd::TlsRequired));
    fs::remove_file(dir.path().join("client-cert.pem")).unwrap();
    fs::remove_file(dir.path().join("client-key.pem")).unwrap();
    for version in ["1.3", "1.2"] {
        refused(&qemu_args(&server, &dir, version));
        let end = server.refusal().to_string();
        assert!(end.contains("no certificates"), "{end}");
    }
}
