//! Requests to a node's API socket, which cost far less than a process of the command line.

use super::Cluster;
use serde_json::Value;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

/// The request timeout, which equals the command line's timeout for a change.
const REQUEST_MAX: Duration = Duration::from_secs(90);

/// A request that did not succeed.
#[derive(Debug, thiserror::Error)]
#[error("{request}: {status} {body}")]
pub struct ApiError {
    request: String,
    /// The HTTP status, or 0 without a response.
    pub status: u16,
    pub(crate) body: Value,
}

impl ApiError {
    /// The cause, for people.
    pub(crate) fn message(&self) -> &str {
        self.body["message"].as_str().unwrap_or_default()
    }

    /// The cause and the remedy.
    pub(crate) fn explanation(&self) -> String {
        format!("{}; {}", self.message(), self.body["remedy"].as_str().unwrap_or_default())
    }

    /// Whether the response has this machine-readable reason.
    pub fn is(&self, reason: &str) -> bool {
        self.body["reason"] == reason
    }
}

impl Cluster {
    /// Sends a request to a node. A response that is not JSON becomes a string.
    pub async fn request(
        &self,
        index: usize,
        method: &str,
        path: &str,
        body: &Value,
    ) -> Result<Value, ApiError> {
        let request = format!("{method} {path}");
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let exchange = async {
            let mut stream =
                UnixStream::connect(self.dir(index).join(holdfast_api::SOCKET_NAME)).await?;
            // A response in HTTP/1.0 has no chunks, and ends with the connection.
            let headers = "host: localhost\r\ncontent-type: application/json\r\ncontent-length";
            let message = format!("{request} HTTP/1.0\r\n{headers}: {}\r\n\r\n{body}", body.len());
            stream.write_all(message.as_bytes()).await?;
            let mut response = String::new();
            stream.read_to_string(&mut response).await?;
            let (head, text) =
                response.split_once("\r\n\r\n").ok_or(std::io::ErrorKind::UnexpectedEof)?;
            let status = head.split(' ').nth(1).and_then(|it| it.parse().ok()).unwrap_or(0);
            let is_json = head.contains("application/json");
            std::io::Result::Ok((
                status,
                if is_json { serde_json::from_str(text)? } else { text.into() },
            ))
        };
        match tokio::time::timeout(REQUEST_MAX, exchange).await.unwrap_or_else(|it| Err(it.into()))
        {
            Ok((200..300, body)) => Ok(body),
            Ok((status, body)) => Err(ApiError { request, status, body }),
            Err(error) => Err(ApiError { request, status: 0, body: error.to_string().into() }),
        }
    }
}
