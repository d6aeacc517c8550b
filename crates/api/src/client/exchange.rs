//! One HTTP/1.1 request with a bounded response, on a connection that the caller has opened.

use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{Request, Response, body::Bytes, client::conn::http1};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

/// A transport or protocol error, or a response that is too large.
pub(super) type Error = Box<dyn std::error::Error + Send + Sync>;

/// Sends `request` on `stream`, and returns the complete response.
///
/// # Errors
/// The connection fails, the response is not HTTP, or its body exceeds `body_bytes_max`.
pub(super) async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    request: Request<Bytes>,
    body_bytes_max: usize,
) -> Result<Response<Bytes>, Error> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let response = async {
        let response = sender.send_request(request.map(Full::new)).await?;
        let (head, body) = response.into_parts();
        let body = Limited::new(body, body_bytes_max).collect().await?;
        Ok(Response::from_parts(head, body.to_bytes()))
    };
    // The connection makes progress only while it is polled. If it fails, so does the response.
    let driver = async {
        let _ = connection.await;
        std::future::pending().await
    };
    tokio::select! {
        response = response => response,
        never = driver => never,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hyper::StatusCode;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    /// Exchanges one request with a server that sends `response` and closes the connection.
    async fn receive(response: &str) -> Result<Response<Bytes>, Error> {
        let (client, mut server) = duplex(1024);
        let serve = async move {
            assert_eq!(server.read_u8().await.unwrap(), b'G');
            server.write_all(response.as_bytes()).await.unwrap();
        };
        tokio::join!(exchange(client, Request::new(Bytes::new()), 4), serve).0
    }

    #[tokio::test]
    async fn only_a_complete_response_within_the_limit_is_returned() {
        let full = receive("HTTP/1.1 409 \r\ncontent-length: 4\r\n\r\nabcd").await.unwrap();
        assert_eq!((full.status(), full.into_body()), (StatusCode::CONFLICT, "abcd".into()));
        for bad in [
            "HTTP/1.1 200 \r\ncontent-length: 5\r\n\r\nabcde",
            "HTTP/1.1 200 \r\ncontent-length: 4\r\n\r\nab",
            "NBDMAGIC\r\n\r\n",
            "",
        ] {
            assert!(receive(bad).await.is_err(), "{bad:?}");
        }
    }
}
