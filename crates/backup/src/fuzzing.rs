//! Entry points for fuzzing the parsers behind the encryption, which random bytes never pass.

use crate::{Key, log, repository, tree::Node};

/// Decodes `bytes` as each kind of plaintext and as an envelope. Returns how many of them succeed.
///
/// # Panics
/// A decoded value does not encode to bytes that decode to the same value.
#[must_use]
pub fn decode_all(bytes: &[u8]) -> usize {
    let node = Node::decode(bytes).inspect(|node| assert_eq!(node.encode(), bytes));
    let index = log::Summary::decode(bytes).and_then(|summary| {
        let encoded = summary.encode();
        assert_eq!(log::Summary::decode(&encoded), Ok(summary));
        log::decode_index(&summary, &bytes[encoded.len()..])
    });
    let mut frame = Vec::new();
    crate::crypto::compress(bytes, &mut frame);
    let roots = [repository::decode(bytes), repository::decode(&frame)];
    let envelope = Key::new(&[1; 32]).open("object", bytes);
    let others = [node.is_ok(), index.is_ok(), envelope.is_ok()];
    others.into_iter().chain(roots.map(|root| root.is_ok())).filter(|is_ok| *is_ok).count()
}
