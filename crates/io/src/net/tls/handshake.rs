//! Carries rustls's handshake over a stream. Reads record by record, so that what follows the
//! handshake is still in the socket when it ends.

use super::{
    invalid,
    keys::{KeySchedule, TrafficKeys},
    record::HEADER_BYTES,
    session::{TlsSession, discard_unread},
};
use crate::net::{ShutdownHandle, Stream};
use rustls::{
    ClientConfig, Error, InvalidMessage, ServerConfig,
    client::{ClientConnectionData, UnbufferedClientConnection},
    pki_types::ServerName,
    server::{ServerConnectionData, UnbufferedServerConnection},
    unbuffered::{
        ConnectionState, EncodeError, EncodeTlsData, UnbufferedConnectionCommon, UnbufferedStatus,
    },
};
use std::{io, ops::Deref, sync::Arc};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// What a peer may send before it has proven who it is. A real one needs a tenth.
const HEARD_BYTES_MAX: usize = 64 << 10;

pub(in crate::net) async fn connect(
    stream: &mut Stream,
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
) -> io::Result<TlsSession> {
    shake(stream, UnbufferedClientConnection::new(config, name).map(Box::new)).await
}

pub(in crate::net) async fn accept(
    stream: &mut Stream,
    config: Arc<ServerConfig>,
) -> io::Result<TlsSession> {
    shake(stream, UnbufferedServerConnection::new(config).map(Box::new)).await
}

/// The keys of a client and a server with nothing between them.
pub(super) fn face_to_face(
    client: Arc<ClientConfig>,
    name: ServerName<'static>,
    server: Arc<ServerConfig>,
) -> Result<[TrafficKeys; 2], Error> {
    let mut client = UnbufferedClientConnection::new(client, name)?;
    let mut server = UnbufferedServerConnection::new(server)?;
    let (mut of_client, mut of_server) = (HandshakeBuffers::default(), HandshakeBuffers::default());
    loop {
        of_client.decide(&mut client)?;
        if of_client.output.is_empty() {
            return Ok([client.into_keys()?, server.into_keys()?]);
        }
        of_server.input.append(&mut of_client.output);
        of_server.decide(&mut server)?;
        of_client.input.append(&mut of_server.output);
    }
}

/// What rustls has twice, for clients and for servers.
trait HandshakeSide<Data>: Deref<Target = UnbufferedConnectionCommon<Data>> {
    fn process<'c, 'i>(&'c mut self, input: &'i mut [u8]) -> UnbufferedStatus<'c, 'i, Data>;
    fn into_keys(self) -> Result<TrafficKeys, Error>;
}

impl HandshakeSide<ClientConnectionData> for UnbufferedClientConnection {
    fn process<'c, 'i>(
        &'c mut self,
        input: &'i mut [u8],
    ) -> UnbufferedStatus<'c, 'i, ClientConnectionData> {
        self.process_tls_records(input)
    }

    fn into_keys(self) -> Result<TrafficKeys, Error> {
        let (secrets, schedule) = self.dangerous_into_kernel_connection()?;
        TrafficKeys::new(secrets, KeySchedule::Client(schedule))
    }
}

impl HandshakeSide<ServerConnectionData> for UnbufferedServerConnection {
    fn process<'c, 'i>(
        &'c mut self,
        input: &'i mut [u8],
    ) -> UnbufferedStatus<'c, 'i, ServerConnectionData> {
        self.process_tls_records(input)
    }

    fn into_keys(self) -> Result<TrafficKeys, Error> {
        let (secrets, schedule) = self.dangerous_into_kernel_connection()?;
        TrafficKeys::new(secrets, KeySchedule::Server(schedule))
    }
}

/// Cuts a stream whose handshake failed or was given up: nobody can go on in the clear.
struct HandshakeGuard(Option<ShutdownHandle>);

impl Drop for HandshakeGuard {
    fn drop(&mut self) {
        if let Some(cutter) = &self.0 {
            cutter.cut();
        }
    }
}

async fn shake<Data, S: HandshakeSide<Data>>(
    stream: &mut Stream,
    side: Result<Box<S>, Error>,
) -> io::Result<TlsSession> {
    assert!(!stream.is_tls(), "a stream has one handshake");
    let mut unfinished = HandshakeGuard(Some(stream.cutter()));
    let mut side = side.map_err(invalid)?;
    let mut exchange = HandshakeBuffers::default();
    loop {
        let decided = exchange.decide(&mut *side);
        let said = stream.write_all(&exchange.output).await;
        exchange.output.clear();
        decided.inspect_err(|_| discard_unread(stream.socket())).map_err(invalid)?;
        said?;
        if !side.is_handshaking() {
            break;
        }
        exchange.hear(stream).await?;
    }
    let certificates = side.peer_certificates().unwrap_or_default().to_vec();
    let keys = side.into_keys().map_err(invalid)?;
    unfinished.0.take();
    Ok(TlsSession::new(stream.socket().clone(), certificates, keys))
}

#[derive(Default)]
struct HandshakeBuffers {
    input: Vec<u8>,
    output: Vec<u8>,
    /// The length of the body whose header has been read.
    body_bytes: Option<usize>,
    heard_bytes: usize,
}

impl HandshakeBuffers {
    /// Goes on as far as the input allows. On an error, the output ends with the alert.
    fn decide<Data>(&mut self, side: &mut impl HandshakeSide<Data>) -> Result<(), Error> {
        loop {
            match self.step(side) {
                Ok(true) => {}
                Ok(false) => return Ok(()),
                Err(error) => {
                    while side.wants_write() && self.step(side).is_ok() {}
                    return Err(error);
                }
            }
        }
    }

    /// Whether there is another step to take.
    fn step<Data>(&mut self, side: &mut impl HandshakeSide<Data>) -> Result<bool, Error> {
        let UnbufferedStatus { discard, state } = side.process(&mut self.input);
        let outcome = state.and_then(|state| match state {
            ConnectionState::EncodeTlsData(data) => encode(data, &mut self.output).map(|()| true),
            ConnectionState::TransmitTlsData(data) => {
                data.done();
                Ok(true)
            }
            ConnectionState::BlockedHandshake | ConnectionState::WriteTraffic(_) => Ok(false),
            _ => Err(Error::HandshakeNotComplete),
        });
        self.input.drain(..discard);
        outcome
    }

    /// Reads a header or a body. rustls sees the header first, and refuses what is not TLS
    /// before its "length" is waited for.
    async fn hear(&mut self, stream: &mut Stream) -> io::Result<()> {
        let (at, len) = (self.input.len(), self.body_bytes.unwrap_or(HEADER_BYTES));
        self.heard_bytes += len;
        if self.heard_bytes > HEARD_BYTES_MAX {
            return Err(invalid(InvalidMessage::HandshakePayloadTooLarge.into()));
        }
        self.input.resize(at + len, 0);
        let heard = &mut self.input[at..];
        stream.read_exact(heard).await.map_err(|error| match error.kind() {
            kind @ io::ErrorKind::UnexpectedEof => {
                io::Error::new(kind, "the other side closed the connection in the TLS handshake")
            }
            _ => error,
        })?;
        self.body_bytes = match self.body_bytes {
            None => Some(u16::from_be_bytes([heard[3], heard[4]]).into()),
            Some(_) => None,
        };
        Ok(())
    }
}

fn encode<Data>(mut data: EncodeTlsData<'_, Data>, output: &mut Vec<u8>) -> Result<(), Error> {
    let at = output.len();
    loop {
        match data.encode(&mut output[at..]) {
            Ok(_) => return Ok(()),
            Err(EncodeError::InsufficientSize(size)) => output.resize(at + size.required_size, 0),
            Err(error) => return Err(Error::General(error.to_string())),
        }
    }
}
