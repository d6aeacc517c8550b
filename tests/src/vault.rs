//! A small server on loopback that answers as Vault's transit engine does, with one key.
//!
//! It stores each plaintext instead of encrypting it. `tests/tests/secure/vault.rs` sends the same
//! requests to this server and to the real Vault.

use crate::{Error, Result};
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The only token that the server accepts.
pub const TOKEN: &str = "token-of-vault-that-nobody-may-see";

/// The address and certificate of a server, which runs until the process ends.
#[derive(Debug)]
pub struct Vault {
    /// The server's address, `https://127.0.0.1:PORT`.
    pub url: String,
    /// The certificate file for `VAULT_CACERT`.
    pub authority: PathBuf,
}

impl Vault {
    /// Starts a server, and writes its certificate into `dir`.
    ///
    /// # Errors
    /// There is no free port, or the certificate cannot be created.
    pub fn start(dir: &Path) -> Result<Vault> {
        let authority = dir.join("vault-ca.pem");
        let tls = certify(&authority).map_err(|error| Error::Server(error.to_string()))?;
        let listener = TcpListener::bind("127.0.0.1:0").map_err(Error::io("listen"))?;
        let url = format!("https://{}", listener.local_addr().map_err(Error::io("listen"))?);
        std::thread::spawn(move || {
            let mut transit = Transit::default();
            for stream in listener.incoming().flatten() {
                let Ok(session) = ServerConnection::new(tls.clone()) else { continue };
                // A client that rejects the certificate closes the connection.
                let _ = transit.serve(StreamOwned::new(session, stream));
            }
        });
        Ok(Vault { url, authority })
    }

    /// Returns the `--wrapping-key` value that names the server's key.
    #[must_use]
    pub fn source(&self) -> String {
        format!("vault:{}/v1/transit/keys/holdfast", self.url)
    }

    /// Sends an administrative request to a path below `/v1/`.
    ///
    /// # Errors
    /// The server refuses the request.
    pub fn post(&self, path: &str, body: &str) -> Result<()> {
        let mut curl =
            crate::command!("curl", "-fsS", "--noproxy", "*", "--cacert", &self.authority);
        curl.args(["-H", &format!("X-Vault-Token: {TOKEN}"), "-d", body]);
        crate::tools::succeed(curl.arg(format!("{}/v1/{path}", self.url))).map(drop)
    }
}

/// Makes a certificate for 127.0.0.1, and writes it to `authority`.
pub(crate) fn certify(
    authority: &Path,
) -> std::result::Result<Arc<ServerConfig>, Box<dyn std::error::Error>> {
    let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    std::fs::write(authority, made.cert.pem())?;
    let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
    let config =
        ServerConfig::builder_with_provider(rustls::crypto::aws_lc_rs::default_provider().into());
    let config = config.with_safe_default_protocol_versions()?.with_no_client_auth();
    Ok(Arc::new(config.with_single_cert(vec![made.cert.into()], key)?))
}

/// An HTTP request.
#[derive(Debug)]
pub struct Request {
    /// The path from the request line.
    pub path: String,
    /// The headers, by lowercase name.
    pub headers: BTreeMap<String, String>,
    /// The parsed body, or null if it is not JSON.
    pub body: Value,
}

impl Request {
    /// Reads a request from `stream`.
    ///
    /// # Errors
    /// The stream fails, or the request is malformed.
    pub fn read(stream: &mut impl Read) -> io::Result<Request> {
        let mut stream = BufReader::new(stream);
        let mut lines = stream.by_ref().lines().map_while(io::Result::ok);
        let path = lines.next().and_then(|line| Some(line.split(' ').nth(1)?.to_owned()));
        let path = path.ok_or(io::ErrorKind::InvalidData)?;
        let header = |line: String| {
            line.split_once(": ").map(|(name, value)| (name.to_lowercase(), value.to_owned()))
        };
        let headers: BTreeMap<_, _> = lines.map_while(header).collect();
        let mut body =
            vec![0; headers.get("content-length").map_or(0, |len| len.parse().unwrap_or(0))];
        stream.read_exact(&mut body)?;
        Ok(Request { path, headers, body: serde_json::from_slice(&body).unwrap_or_default() })
    }
}

/// Encodes an HTTP response.
#[must_use]
pub fn answer(status: u16, body: &Value) -> Vec<u8> {
    let body = body.to_string();
    format!(
        "HTTP/1.1 {status} \r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )
    .into()
}

#[derive(Default)]
struct Transit {
    rotations: u64,
    version_min: u64,
    sealed: bool,
    /// The key version and the plaintext of each ciphertext.
    held: BTreeMap<String, (u64, Value)>,
}

impl Transit {
    fn serve(&mut self, mut stream: impl Read + Write) -> io::Result<()> {
        let answer = match self.decide(&Request::read(&mut stream)?) {
            Ok(data) => answer(200, &json!({ "data": data, "warnings": null })),
            Err((status, error)) => answer(status, &json!({ "errors": [error] })),
        };
        stream.write_all(&answer)
    }

    fn decide(&mut self, request: &Request) -> std::result::Result<Value, (u16, &'static str)> {
        let Request { path, headers, body } = request;
        match path.as_str() {
            _ if self.sealed => return Err((503, "Vault is sealed")),
            _ if headers.get("x-vault-token").is_none_or(|token| token != TOKEN) => {
                return Err((403, "permission denied"));
            }
            "/v1/transit/encrypt/holdfast" => {
                let version = self.rotations + 1;
                let ciphertext = format!("vault:v{version}:{:032x}", rand::random::<u128>());
                self.held.insert(ciphertext.clone(), (version, body["plaintext"].clone()));
                return Ok(json!({ "ciphertext": ciphertext, "key_version": version }));
            }
            "/v1/transit/decrypt/holdfast" => {
                return match body["ciphertext"].as_str().and_then(|text| self.held.get(text)) {
                    Some((version, _)) if *version < self.version_min => Err((
                        400,
                        "ciphertext or signature version is disallowed by policy (too old)",
                    )),
                    Some((_, plaintext)) => Ok(json!({ "plaintext": plaintext })),
                    None => Err((400, "cipher: message authentication failed")),
                };
            }
            "/v1/transit/keys/holdfast/rotate" => self.rotations += 1,
            "/v1/transit/keys/holdfast/config" => {
                self.version_min = body["min_decryption_version"].as_u64().unwrap_or(0);
            }
            "/v1/sys/seal" => self.sealed = true,
            _ => return Err((404, "no handler for route")),
        }
        Ok(Value::Null)
    }
}
