//! The admission messages between the TLS handshake and the greeting. Each is a little-endian `u32`
//! length and a body encoded with [`holdfast_types::codec`]. New variants must be appended.

use holdfast_trust::{PrivateKey, Token, TrustStore};
use holdfast_types::{ClusterId, NodeId, codec};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// The limit on a request, which an unauthenticated peer may send.
const REQUEST_BYTES_MAX: usize = 2048;
/// The limit on a reply, several times the trust store of the largest cluster.
const REPLY_BYTES_MAX: usize = 1 << 20;
/// The limit on a reply to a restricted node, which can describe thousands of volumes.
const RESTRICTED_REPLY_BYTES_MAX: usize = 64 << 20;

/// The first message from the dialling side.
#[derive(Debug, Serialize, Deserialize)]
pub enum AdmissionRequest {
    /// The sender claims this node id, and wants to proceed to the greeting.
    Node(NodeId),
    /// The sender rejects the receiver's certificate for this reason.
    Refusal(String),
    /// The sender requests the cluster's keys, in order to join or as an enrolled node.
    Application(Option<Box<Applicant>>),
    /// The sender wants to join as a compute node.
    ComputeApplication(Box<Applicant>),
    /// A request of a restricted node, in JSON. The connection never proceeds to the greeting.
    Restricted(Vec<u8>),
}

/// A node that wants to join.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Applicant {
    /// The join token that authorises the request.
    pub token: Token,
    /// The cluster that the joining node is bound to, if any.
    pub cluster: Option<ClusterId>,
    /// The id of the joining node.
    pub node: NodeId,
    /// The name of the joining node.
    pub name: String,
    /// The address at which other nodes reach the joining node.
    pub address: String,
    /// Whether the applicant is a compute node. On the wire, the request's variant encodes this.
    #[serde(skip)]
    pub is_compute: bool,
}

/// The reply to an admission request.
#[derive(Debug, Serialize, Deserialize)]
pub enum AdmissionReply {
    /// The peer may proceed to the greeting.
    Yes,
    /// The request is refused. The text gives the cause and the remedy.
    No(String),
    /// The applicant should retry later, for this reason.
    Later(String),
    /// The trust store and the private keys of its authorities.
    Keys(Box<TrustStore>, Vec<PrivateKey>),
}

/// Sends an admission request or reply.
///
/// # Errors
/// Writing to the stream failed.
pub async fn send(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &impl Serialize,
) -> io::Result<()> {
    let body = codec::encode(message);
    stream.write_all(&[&(body.len() as u32).to_le_bytes(), &body[..]].concat()).await
}

/// Receives an admission request.
///
/// # Errors
///
/// Fails on an I/O error, or if the message is too long or is not a request.
pub async fn opening(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<AdmissionRequest> {
    receive::<_, REQUEST_BYTES_MAX>(stream).await
}

/// Receives a reply.
///
/// # Errors
///
/// Fails on an I/O error, or if the message is too long or is not a reply.
pub async fn reply(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<AdmissionReply> {
    receive::<_, REPLY_BYTES_MAX>(stream).await
}

/// Receives the reply to an [`AdmissionRequest::Restricted`], in JSON.
///
/// # Errors
///
/// Fails on an I/O error, or if the message is too long.
pub async fn restricted_reply(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    receive::<_, RESTRICTED_REPLY_BYTES_MAX>(stream).await
}

async fn receive<T: DeserializeOwned, const MAX: usize>(
    stream: &mut (impl AsyncRead + Unpin),
) -> io::Result<T> {
    let length = stream.read_u32_le().await?;
    // The API has the node's certificate too, so the handshake with its port succeeds.
    if length.to_le_bytes() == *b"HTTP" {
        return Err(io::Error::other(
            "this is the port of an API; use that of the node's --listen",
        ));
    }
    let bytes = length as usize;
    if bytes > MAX {
        return Err(io::Error::other(format!(
            "a message of {bytes} bytes exceeds the limit of {MAX}"
        )));
    }
    let mut body = vec![0; bytes];
    stream.read_exact(&mut body).await?;
    codec::decode::<_, MAX>(&body).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    #[tokio::test]
    async fn a_reply_from_the_api_names_the_wrong_port() {
        let mut response = b"HTTP/1.1 400 Bad Request".as_slice();
        let error = super::reply(&mut response).await.unwrap_err();
        assert!(error.to_string().contains("--listen"), "{error}");
    }
}
