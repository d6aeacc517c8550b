//! What is said between the handshake of TLS and the greeting: `length u32 | body`, little-endian, the body serde's
//! through [`holdfast_types::codec`]. Variants are appended.

use holdfast_trust::{PrivateKey, Token, TrustStore};
use holdfast_types::{ClusterId, NodeId, codec};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// All that a stranger can have this node read.
const OPENING_BYTES_MAX: usize = 2048;
/// Several times what the roll of the largest cluster takes.
const REPLY_BYTES_MAX: usize = 1 << 20;

/// From the one who connects.
#[derive(Debug, Serialize, Deserialize)]
pub enum AdmissionRequest {
    /// It is this node, and wants to greet.
    Node(NodeId),
    /// Why it does not take the other's certificate.
    Refusal(String),
    /// It wants the cluster's keys: to join, or as a node that is listed.
    Application(Option<Box<Applicant>>),
}

/// A node that wants to join.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Applicant {
    /// Why it may.
    pub token: Token,
    /// The cluster that it is bound to, if any.
    pub cluster: Option<ClusterId>,
    /// Its id.
    pub node: NodeId,
    /// Its name.
    pub name: String,
    /// Where other nodes reach it.
    pub address: String,
}

/// The answer.
#[derive(Debug, Serialize, Deserialize)]
pub enum AdmissionReply {
    /// Go on with the greeting.
    Yes,
    /// Cause and remedy.
    No(String),
    /// Why the application has to be made again.
    Later(String),
    /// The roll, and the keys of its authorities.
    Keys(Box<TrustStore>, Vec<PrivateKey>),
}

/// Sends either.
///
/// # Errors
/// Those of the stream.
pub async fn send(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &impl Serialize,
) -> io::Result<()> {
    let body = codec::encode(message);
    stream.write_all(&[&(body.len() as u32).to_le_bytes(), &body[..]].concat()).await
}

/// Receives an opening.
///
/// # Errors
///
/// Fails on an I/O error, or if the message is too long or is not an opening.
pub async fn opening(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<AdmissionRequest> {
    receive::<_, OPENING_BYTES_MAX>(stream).await
}

/// Receives a reply.
///
/// # Errors
///
/// Fails on an I/O error, or if the message is too long or is not a reply.
pub async fn reply(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<AdmissionReply> {
    receive::<_, REPLY_BYTES_MAX>(stream).await
}

async fn receive<T: DeserializeOwned, const MAX: usize>(
    stream: &mut (impl AsyncRead + Unpin),
) -> io::Result<T> {
    let bytes = stream.read_u32_le().await? as usize;
    if bytes > MAX {
        return Err(io::Error::other(format!(
            "a message of {bytes} bytes exceeds the limit of {MAX}"
        )));
    }
    let mut body = vec![0; bytes];
    stream.read_exact(&mut body).await?;
    codec::decode::<_, MAX>(&body).map_err(io::Error::other)
}
