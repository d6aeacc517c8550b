//! Buffering for the handshake, and the driver that runs it over a stream.

use super::{
    Tls,
    handshake::{Contexts, ExportQuery, Handshake, HandshakeEnd, HandshakeStep, Mode},
};
use crate::{
    Exports,
    negotiation::{receive, receive_until},
};
use holdfast_block::{ArrivalOrder, Geometry};
use holdfast_io::net::Stream;
use rustls::ServerConfig;
use std::{sync::Arc, time::Duration};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};

/// The timeout for the whole handshake. It is long enough for an interactive client.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
/// The limit on options in one handshake. A typical client sends a dozen, but `nbdinfo --list`
/// sends a few for each export.
const OPTIONS_MAX: u32 = 4096;

/// The resource limits of one handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HandshakeLimits {
    /// The timeout for the whole handshake.
    pub handshake_timeout: Duration,
    /// The maximum number of options that the client may send.
    pub options_max: u32,
}

impl Default for HandshakeLimits {
    fn default() -> Self {
        Self { handshake_timeout: HANDSHAKE_TIMEOUT, options_max: OPTIONS_MAX }
    }
}

/// The server's settings for `NBD_OPT_STARTTLS`.
pub struct StartTls<'a> {
    /// From [`nbd_server_config`](holdfast_io::net::tls::nbd_server_config).
    pub config: Arc<ServerConfig>,
    /// Whether the server refuses to reveal anything before TLS is established.
    pub required: bool,
    /// Called after the TLS handshake and before the next option, so that access checks can use the
    /// client's certificate.
    pub upgraded: &'a (dyn Fn(&Stream) + Sync),
}

/// The result of a successful handshake. It can be sent to another thread.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Negotiated {
    /// Canonical name of the export: never the empty default name.
    pub export: String,
    /// The geometry that was advertised to the client.
    pub geometry: Geometry,
    /// Message format.
    pub mode: Mode,
    /// Metadata contexts that the client may ask for.
    pub contexts: Contexts,
    /// The client is another node, which relays the requests of its own clients.
    pub by_node: bool,
    /// The connection's position in arrival order, for fencing late writes.
    pub arrival: ArrivalOrder,
    /// Bytes that arrived after the handshake and belong to the transmission phase.
    pub leftover: Vec<u8>,
}

/// A handshake with its input and output buffers, without I/O. The driver repeatedly calls
/// [`Self::step`] and then sends [`Self::output`], whatever the step returned.
#[derive(Debug)]
pub struct Negotiation {
    arrival: ArrivalOrder,
    handshake: Handshake,
    input: Vec<u8>,
    output: Vec<u8>,
}

/// The driver's next action after it has sent the output.
#[derive(Debug)]
pub enum HandshakeProgress {
    /// Read more bytes from the client.
    NeedMore,
    /// Await this query.
    Undecided(ExportQuery),
    /// Perform a TLS handshake and continue over TLS. This occurs at most once, and only with
    /// [`Negotiation::with_tls`].
    StartTls,
    /// Start the transmission phase.
    Done(Negotiated),
    /// Close the connection.
    End(HandshakeEnd),
}

impl Negotiation {
    /// A negotiation that takes at most `options_max` options.
    #[must_use]
    pub fn new(options_max: u32) -> Self {
        Self::with_tls(options_max, Tls::Absent)
    }

    /// As [`Self::new`], where TLS is offered or required.
    #[must_use]
    pub fn with_tls(options_max: u32, tls: Tls) -> Self {
        let handshake = Handshake::with_tls(options_max, tls);
        let mut output = Vec::new();
        handshake.greet(&mut output);
        Self { arrival: ArrivalOrder::next(), handshake, input: Vec::new(), output }
    }

    /// Buffers bytes from the client.
    pub fn received(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
    }

    /// Returns the bytes to send to the client.
    #[must_use]
    pub fn output(&self) -> &[u8] {
        &self.output
    }

    /// Records that the entire output was sent.
    pub fn sent(&mut self) {
        self.output.clear();
    }

    /// Handles one buffered message. `None` means that the driver should send the output and call
    /// again.
    pub fn step(&mut self, exports: &dyn Exports) -> Option<HandshakeProgress> {
        let (used, step) = self.handshake.advance(&self.input, exports, &mut self.output);
        self.input.drain(..used);
        match step {
            HandshakeStep::Again => None,
            HandshakeStep::NeedMore => Some(HandshakeProgress::NeedMore),
            HandshakeStep::Undecided(question) => Some(HandshakeProgress::Undecided(question)),
            HandshakeStep::StartTls => Some(HandshakeProgress::StartTls),
            HandshakeStep::Chosen(chosen) => Some(HandshakeProgress::Done(Negotiated {
                export: chosen.export.name,
                geometry: chosen.export.geometry,
                mode: chosen.mode,
                contexts: chosen.contexts,
                by_node: false,
                arrival: self.arrival,
                leftover: std::mem::take(&mut self.input),
            })),
            HandshakeStep::End(end) => Some(HandshakeProgress::End(end)),
        }
    }
}

/// Performs the handshake. After a success, the client may already be sending requests, so pass the
/// stream and the result to [`serve`](super::serve()). After an error, drop the stream.
pub async fn negotiate<S>(
    stream: &mut S,
    exports: &dyn Exports,
    limits: &HandshakeLimits,
) -> Result<Negotiated, HandshakeEnd>
where
    S: AsyncRead + AsyncWrite + Unpin + Send,
{
    in_time(limits, conclude(stream, exports, &mut Negotiation::new(limits.options_max))).await
}

/// Like [`negotiate`], but lets the client upgrade to TLS if `tls` is given.
pub async fn negotiate_tls(
    stream: &mut Stream,
    exports: &dyn Exports,
    limits: &HandshakeLimits,
    tls: Option<StartTls<'_>>,
) -> Result<Negotiated, HandshakeEnd> {
    let Some(tls) = tls else { return negotiate(stream, exports, limits).await };
    let offer = if tls.required { Tls::Required } else { Tls::Offered };
    let mut negotiation = Negotiation::with_tls(limits.options_max, offer);
    in_time(limits, async {
        match run_negotiation(stream, exports, &mut negotiation).await {
            Ok(None) => {}
            Ok(Some(negotiated)) => return Ok(negotiated),
            // The client sent an option, was told to use TLS, and disconnected.
            Err(HandshakeEnd::Aborted | HandshakeEnd::Closed | HandshakeEnd::Io(_))
                if tls.required && negotiation.handshake.options_left() < limits.options_max =>
            {
                return Err(HandshakeEnd::TlsRequired);
            }
            Err(end) => return Err(end),
        }
        stream.accept_tls(tls.config).await.map_err(HandshakeEnd::Tls)?;
        (tls.upgraded)(stream);
        conclude(stream, exports, &mut negotiation).await
    })
    .await
}

async fn in_time(
    limits: &HandshakeLimits,
    handshake: impl Future<Output = Result<Negotiated, HandshakeEnd>>,
) -> Result<Negotiated, HandshakeEnd> {
    let ended = tokio::time::timeout(limits.handshake_timeout, handshake).await;
    ended.unwrap_or(Err(HandshakeEnd::TimedOut))
}

/// Finishes a negotiation in which TLS is either not offered or already established.
async fn conclude<S>(
    stream: &mut S,
    exports: &dyn Exports,
    negotiation: &mut Negotiation,
) -> Result<Negotiated, HandshakeEnd>
where
    S: AsyncRead + AsyncWrite + Unpin + Send,
{
    let negotiated = run_negotiation(stream, exports, negotiation).await?;
    Ok(negotiated.unwrap_or_else(|| unreachable!("TLS begins only where it is offered")))
}

/// Drives the negotiation. Returns `None` when the TLS handshake must start.
async fn run_negotiation<S>(
    stream: &mut S,
    exports: &dyn Exports,
    negotiation: &mut Negotiation,
) -> Result<Option<Negotiated>, HandshakeEnd>
where
    S: AsyncRead + AsyncWrite + Unpin + Send,
{
    loop {
        let progress = negotiation.step(exports);
        // Always send the reply first, even if the handshake has failed.
        stream.write_all(negotiation.output()).await?;
        stream.flush().await?;
        negotiation.sent();
        let (input, closed) = (&mut negotiation.input, || HandshakeEnd::Closed);
        match progress {
            None => {}
            Some(HandshakeProgress::NeedMore) => receive(stream, input, closed).await?,
            Some(HandshakeProgress::Undecided(question)) => {
                let answered = match &question {
                    ExportQuery::Refresh(name) => exports.refresh(name),
                    ExportQuery::Decide(export) => exports.decide(export),
                };
                receive_until(answered, stream, input, closed).await?;
            }
            Some(HandshakeProgress::StartTls) => return Ok(None),
            Some(HandshakeProgress::Done(negotiated)) => return Ok(Some(negotiated)),
            Some(HandshakeProgress::End(end)) => return Err(end),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::proto::{option, option_reply},
        *,
    };
    use crate::{ClientRefusal, Export};
    use holdfast_testkit::{device::geometry, nbd::option_bytes};
    use std::{
        collections::VecDeque,
        pin::Pin,
        sync::{
            Mutex,
            atomic::{AtomicBool, Ordering},
        },
    };
    use tokio::io::{AsyncReadExt as _, duplex};

    /// A directory of one export, with a scripted sequence of admission results.
    struct Guarded {
        answers: Mutex<VecDeque<Result<Export, ClientRefusal>>>,
        is_decided: AtomicBool,
    }

    fn export() -> Export {
        Export { name: "demo".into(), description: String::new(), geometry: geometry(1 << 20) }
    }

    impl Exports for Guarded {
        fn list(&self) -> Vec<Export> {
            vec![export()]
        }

        fn admit(&self, _: &Export) -> Option<Result<Export, ClientRefusal>> {
            let is_decided = self.is_decided.swap(false, Ordering::Relaxed);
            is_decided.then(|| self.answers.lock().unwrap().pop_front().unwrap())
        }

        fn decide<'a>(&'a self, _: &'a Export) -> Pin<Box<dyn Future<Output = ()> + Send + 'a>> {
            Box::pin(async { self.is_decided.store(true, Ordering::Relaxed) })
        }
    }

    fn go() -> Vec<u8> {
        option_bytes(option::GO, b"\0\0\0\x04demo\0\0")
    }

    #[tokio::test]
    async fn go_is_answered_only_after_the_admission_decision() {
        let answers = [Err(ClientRefusal("it is away".to_owned())), Ok(export())].into();
        let exports = Guarded { answers: Mutex::new(answers), is_decided: AtomicBool::new(false) };
        let (mut client, mut server) = duplex(4096);
        let asks = async {
            client.read_exact(&mut [0; 18]).await.unwrap();
            client.write_all(&[0, 0, 0, 3]).await.unwrap();
            client.write_all(&go()).await.unwrap();
            let mut reply = [0; 30];
            client.read_exact(&mut reply).await.unwrap();
            assert_eq!(reply[12..16], option_reply::ERR_POLICY.to_be_bytes());
            assert_eq!(&reply[20..], b"it is away");
            // The client may retry and get a different answer.
            client.write_all(&go()).await.unwrap();
        };
        let limits = HandshakeLimits::default();
        let (negotiated, ()) = tokio::join!(negotiate(&mut server, &exports, &limits), asks);
        assert_eq!(negotiated.unwrap().export, "demo");
    }

    /// A directory whose only export appears after a refresh.
    struct Late(AtomicBool);

    impl Exports for Late {
        fn list(&self) -> Vec<Export> {
            if self.0.load(Ordering::Relaxed) { vec![export()] } else { Vec::new() }
        }

        fn may_be_stale(&self, name: &str) -> bool {
            name == "demo" && !self.0.load(Ordering::Relaxed)
        }

        fn refresh<'a>(&'a self, _: &'a str) -> Pin<Box<dyn Future<Output = ()> + Send + 'a>> {
            Box::pin(async { self.0.store(true, Ordering::Relaxed) })
        }
    }

    #[tokio::test]
    async fn a_stale_export_list_is_refreshed_before_answering() {
        let (mut client, mut server) = duplex(4096);
        let mut contexts = option_bytes(option::STRUCTURED_REPLY, &[]);
        contexts.extend(option_bytes(option::SET_META_CONTEXT, b"\0\0\0\x04demo\0\0\0\0"));
        let asks = async {
            client.read_exact(&mut [0; 18]).await.unwrap();
            client.write_all(&[0, 0, 0, 3]).await.unwrap();
            client.write_all(&contexts).await.unwrap();
            let mut replies = [0; 40];
            client.read_exact(&mut replies).await.unwrap();
            assert_eq!(replies[32..36], option_reply::ACK.to_be_bytes());
            client.write_all(&go()).await.unwrap();
        };
        let (exports, limits) = (Late(AtomicBool::new(false)), HandshakeLimits::default());
        let (negotiated, ()) = tokio::join!(negotiate(&mut server, &exports, &limits), asks);
        assert_eq!(negotiated.unwrap().export, "demo");
    }
}
