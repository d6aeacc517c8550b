//! Connects the NBD clients of a restricted node to their engines.
//!
//! The node answers a client's options until one names an export. It then repeats the agreed
//! options to that volume's engine, and from there on only copies bytes.

use crate::uplink::Uplink;
use holdfast_api::types::{ErrorBody, ErrorCode, Reason};
use holdfast_cluster::peer::{restricted::Engine, splice};
use holdfast_frontend::nbd::{
    named,
    proto::{INIT_MAGIC, OPTION_MAGIC, OPTION_REPLY_MAGIC, handshake_flag, option, option_reply},
};
use holdfast_io::net::{Listener, Stream};
use holdfast_serving::export_name::ExportSelector;
use holdfast_types::AttachmentNo;
use std::{io, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    time::{sleep, timeout},
};

/// Pause after a failed accept (out of descriptors, usually), so that it does not spin.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// The time for a client to name its export, and for the engine's node to take over the handshake.
const HANDSHAKE_MAX: Duration = Duration::from_secs(30);
/// The limit on an option's data, which has room for a name and many metadata contexts.
const OPTION_BYTES_MAX: usize = 64 << 10;

pub(crate) async fn accept(listener: Listener, uplink: Arc<Uplink>) -> ! {
    loop {
        match listener.accept().await {
            Ok((client, _)) => drop(tokio::spawn(serve(client, uplink.clone()))),
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

/// A connection to the engine of a volume.
struct Upstream {
    stream: Stream,
    volume: String,
    engine: Engine,
}

async fn serve(mut client: Stream, uplink: Arc<Uplink>) {
    let routed = timeout(HANDSHAKE_MAX, route(&mut client, &uplink)).await;
    let Upstream { stream, volume, engine } = match routed.map_err(io::Error::from).flatten() {
        Ok(upstream) => upstream,
        Err(error) => return tracing::debug!(%error, "NBD handshake ended without an export"),
    };
    let far = stream.cutter();
    // A machine that has lost power closes no connection.
    let moved = async {
        tokio::select! {
            () = uplink.moved(&volume, &engine) => {}
            () = uplink.found_duplicate() => {}
        }
        far.reset();
    };
    tokio::select! {
        () = splice(client, stream) => {}
        () = moved => {}
    }
}

async fn route(client: &mut Stream, uplink: &Uplink) -> io::Result<Upstream> {
    let flags = handshake_flag::FIXED_NEWSTYLE | handshake_flag::NO_ZEROES;
    // What the client has agreed to, and the replies that the engine's node must give too.
    let mut replies =
        [&INIT_MAGIC.to_be_bytes()[..], &OPTION_MAGIC.to_be_bytes(), &flags.to_be_bytes()].concat();
    client.write_all(&replies).await?;
    let mut requests = client.read_u32().await?.to_be_bytes().to_vec();
    let mut mode = None;
    // A refusal is final, so that no client gets an export without the contexts that it asked for.
    let mut refusal: Option<ErrorBody> = None;
    loop {
        let (magic, code) = (client.read_u64().await?, client.read_u32().await?);
        let bytes = client.read_u32().await?;
        if magic != OPTION_MAGIC || bytes as usize > OPTION_BYTES_MAX {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut data = vec![0; bytes as usize];
        client.read_exact(&mut data).await?;
        let request =
            [&magic.to_be_bytes()[..], &code.to_be_bytes(), &bytes.to_be_bytes(), &data].concat();
        let export = named(code, &data);
        if let Some(export) = export.filter(|_| refusal.is_none()) {
            match open(uplink, export).await {
                Ok(mut upstream) => {
                    requests.extend(request);
                    upstream.stream.write_all(&requests).await?;
                    let mut given = vec![0; replies.len()];
                    upstream.stream.read_exact(&mut given).await?;
                    let differs = || io::Error::other("the engine's node negotiates differently");
                    return (given == replies).then_some(upstream).ok_or_else(differs);
                }
                Err(error) => refusal = Some(error),
            }
        }
        let is_agreed = raises_mode(mode, code) && data.is_empty();
        let answer = answer(code, export.and(refusal.as_ref()), is_agreed)?;
        if is_agreed {
            mode = Some(code);
            requests.extend(request);
            replies.extend_from_slice(&answer);
        }
        client.write_all(&answer).await?;
    }
}

/// Whether the option `code` asks for a richer form of replies than the agreed `mode`.
fn raises_mode(mode: Option<u32>, code: u32) -> bool {
    match mode {
        None => matches!(code, option::STRUCTURED_REPLY | option::EXTENDED_HEADERS),
        Some(mode) => (mode, code) == (option::STRUCTURED_REPLY, option::EXTENDED_HEADERS),
    }
}

/// The reply to an option that does not reach an engine. An error ends the connection.
fn answer(code: u32, refusal: Option<&ErrorBody>, is_agreed: bool) -> io::Result<Vec<u8>> {
    Ok(match refusal {
        // These options have no error reply.
        _ if matches!(code, option::ABORT | option::EXPORT_NAME) => {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        // A device gives up only after this type of reply.
        Some(error) if error.reason == Reason::OtherAttachment => {
            reply(code, option_reply::ERR_UNKNOWN, &error.to_string())
        }
        Some(error) => reply(code, option_reply::ERR_POLICY, &error.to_string()),
        None if is_agreed => reply(code, option_reply::ACK, ""),
        None => reply(code, option_reply::ERR_UNSUP, "a restricted node lacks this option"),
    })
}

async fn open(uplink: &Uplink, export: &str) -> Result<Upstream, ErrorBody> {
    let unnamed = || ErrorBody::new(ErrorCode::Invalid, "the export must name a volume", "");
    let asked = ExportSelector::parse(export).ok_or_else(unnamed)?;
    let volume = asked.name.to_string();
    let (stream, engine) = uplink.open(&volume, asked.attachment.map(AttachmentNo::get)).await?;
    Ok(Upstream { stream, volume, engine })
}

fn reply(option: u32, kind: u32, text: &str) -> Vec<u8> {
    let fields = [option, kind, text.len() as u32].map(u32::to_be_bytes);
    [&OPTION_REPLY_MAGIC.to_be_bytes()[..], fields.as_flattened(), text.as_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_has_the_reply_type_of_its_reason() {
        let refused = ErrorBody::new(ErrorCode::Conflict, "refused", "");
        let replaced = refused.clone().because(Reason::OtherAttachment);
        for (code, refusal, is_agreed, kind) in [
            (option::GO, Some(&replaced), false, Some(option_reply::ERR_UNKNOWN)),
            (option::GO, Some(&refused), false, Some(option_reply::ERR_POLICY)),
            (option::EXPORT_NAME, Some(&refused), false, None),
            (option::STRUCTURED_REPLY, None, true, Some(option_reply::ACK)),
            (option::STRUCTURED_REPLY, None, false, Some(option_reply::ERR_UNSUP)),
        ] {
            let given = answer(code, refusal, is_agreed).ok().map(|it| it[12..16].to_vec());
            assert_eq!(given, kind.map(|it| it.to_be_bytes().to_vec()), "option {code}");
        }
    }
}
