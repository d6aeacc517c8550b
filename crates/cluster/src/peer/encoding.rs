//! Encodes the control plane's requests and responses. The first byte of a request states its kind.

use super::{PeerQuery, PeerResponse, QueryError, paths::ReturnPath};
use bytes::{Buf, Bytes};
use holdfast_meta::FeatureLevel;
use holdfast_types::{NodeId, codec};
use serde_bytes::ByteBuf;

/// The first byte of a message for the metadata group.
const META: u8 = 0;
/// The first byte of a [`PeerQuery`].
const QUERY: u8 = 1;
/// The first byte of a probe of the path, at feature level 8. Padding follows.
const ECHO: u8 = 2;
/// The first byte of a request that the receiver passes on to another node, at feature level 8.
const FORWARD: u8 = 3;
/// The first byte of a request that turns its connection into a tunnel, at feature level 8.
const TUNNEL: u8 = 4;
/// Like [`ECHO`], from a node whose control plane runs late.
const LATE_ECHO: u8 = 5;
/// The size limit for decoding a query.
const QUERY_BYTES_MAX: usize = 64 << 10;
/// The size limit for decoding a response, which fits a report on a few thousand volumes.
const RESPONSE_BYTES_MAX: usize = 32 << 20;

/// A decoded request.
pub(super) enum PeerRequest {
    Meta(Bytes),
    Query(PeerQuery),
    Echo { padding_bytes: usize, is_late: bool },
    Forward { to: NodeId, needs: FeatureLevel, request: Bytes },
    Tunnel { to: NodeId },
    Malformed(String),
}

pub(super) fn wrap_meta(request: Vec<u8>) -> impl Buf + Send {
    [META].as_slice().chain(Bytes::from(request))
}

pub(super) fn encode_query(question: &PeerQuery) -> impl Buf + Send + use<> {
    [QUERY].as_slice().chain(Bytes::from(codec::encode(question)))
}

pub(super) fn decode_request(request: Bytes) -> PeerRequest {
    match request.first() {
        Some(&META) => PeerRequest::Meta(request.slice(1..)),
        Some(&QUERY) => match codec::decode::<_, QUERY_BYTES_MAX>(&request[1..]) {
            Ok(question) => PeerRequest::Query(question),
            Err(error) => PeerRequest::Malformed(error.to_string()),
        },
        Some(&(ECHO | LATE_ECHO)) if request.len() <= QUERY_BYTES_MAX => {
            PeerRequest::Echo { padding_bytes: request.len() - 1, is_late: request[0] == LATE_ECHO }
        }
        Some(&TUNNEL) => match codec::decode::<NodeId, QUERY_BYTES_MAX>(&request[1..]) {
            Ok(to) => PeerRequest::Tunnel { to },
            Err(error) => PeerRequest::Malformed(error.to_string()),
        },
        Some(&FORWARD) => decode_forward(&request[1..]),
        first => PeerRequest::Malformed(format!("unexpected request that begins with {first:?}")),
    }
}

pub(super) fn encode_echo(padding_bytes: usize, is_late: bool) -> Bytes {
    Bytes::from(vec![if is_late { LATE_ECHO } else { ECHO }; 1 + padding_bytes])
}

pub(super) fn encode_echo_answer(path: ReturnPath, padding_bytes: usize) -> Vec<u8> {
    codec::encode(&(path, ByteBuf::from(vec![0_u8; padding_bytes])))
}

pub(super) fn decode_echo_answer(bytes: &[u8]) -> Option<ReturnPath> {
    codec::decode::<(ReturnPath, ByteBuf), QUERY_BYTES_MAX>(bytes).ok().map(|(path, _)| path)
}

pub(super) fn encode_forward(to: NodeId, needs: FeatureLevel, mut request: impl Buf) -> Bytes {
    let (request, mut bytes) = (request.copy_to_bytes(request.remaining()), vec![FORWARD]);
    codec::encode_into(&(to, needs.get(), serde_bytes::Bytes::new(&request)), &mut bytes);
    bytes.into()
}

pub(super) fn encode_tunnel(to: NodeId) -> Bytes {
    let mut bytes = vec![TUNNEL];
    codec::encode_into(&to, &mut bytes);
    bytes.into()
}

fn decode_forward(bytes: &[u8]) -> PeerRequest {
    match codec::decode::<(NodeId, u16, ByteBuf), RESPONSE_BYTES_MAX>(bytes) {
        Ok((_, _, request)) if matches!(request.first(), Some(&(FORWARD | TUNNEL))) => {
            PeerRequest::Malformed("a request may be forwarded only once".to_owned())
        }
        Ok((to, needs, request)) => PeerRequest::Forward {
            to,
            needs: FeatureLevel::new(needs),
            request: request.into_vec().into(),
        },
        Err(error) => PeerRequest::Malformed(error.to_string()),
    }
}

pub(super) fn encode_forwarded(answer: Result<Vec<u8>, QueryError>) -> Vec<u8> {
    codec::encode(&answer.map(ByteBuf::from).map_err(|error| error.to_string()))
}

pub(super) fn decode_forwarded(bytes: &[u8]) -> Result<Vec<u8>, QueryError> {
    match codec::decode::<Result<ByteBuf, String>, RESPONSE_BYTES_MAX>(bytes) {
        Ok(answer) => answer.map(ByteBuf::into_vec).map_err(QueryError::Connection),
        Err(error) => Err(QueryError::Malformed(error.to_string())),
    }
}

pub(super) fn encode_response(answer: &PeerResponse) -> Vec<u8> {
    codec::encode(answer)
}

pub(super) fn decode_response(bytes: &[u8]) -> Result<PeerResponse, QueryError> {
    match codec::decode::<_, RESPONSE_BYTES_MAX>(bytes) {
        Ok(PeerResponse::Failed(reason)) => Err(QueryError::Failed(reason)),
        Ok(answer) => Ok(answer),
        Err(error) => Err(QueryError::Malformed(error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn received(mut body: impl Buf) -> PeerRequest {
        decode_request(body.copy_to_bytes(body.remaining()))
    }

    #[test]
    fn requests_of_both_kinds_are_told_apart() {
        let meta = received(wrap_meta(vec![1, 2, 3]));
        assert!(matches!(meta, PeerRequest::Meta(bytes) if bytes[..] == [1, 2, 3]));
        let ask = received(encode_query(&PeerQuery::Report));
        assert!(matches!(ask, PeerRequest::Query(PeerQuery::Report)));
        let late = received(encode_echo(3, true));
        assert!(matches!(late, PeerRequest::Echo { padding_bytes: 3, is_late: true }));
        for bad in [vec![], vec![9], vec![QUERY], vec![QUERY, 77], vec![QUERY, 0, 0]] {
            assert!(matches!(received(&bad[..]), PeerRequest::Malformed(_)), "{bad:?}");
        }
        let answer = PeerResponse::Corrupt(7);
        assert_eq!(decode_response(&encode_response(&answer)), Ok(answer));
        let failed = encode_response(&PeerResponse::Failed("no".to_owned()));
        assert_eq!(decode_response(&failed), Err(QueryError::Failed("no".to_owned())));
        assert!(decode_response(&[200]).is_err());
    }

    #[test]
    fn a_request_is_forwarded_only_once() {
        let forward =
            |request: Bytes| encode_forward(NodeId::from_u128(2), FeatureLevel::V8, request);
        let once = forward(encode_echo(3, false));
        assert!(matches!(received(once.clone()), PeerRequest::Forward { .. }));
        assert!(matches!(received(forward(once)), PeerRequest::Malformed(_)));
    }
}
