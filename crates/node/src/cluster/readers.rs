//! Readers: nodes that serve a volume read-only while another node holds its attachment.
//!
//! A reader is a relay whose node carries the reserved tag `holdfast.reader.N`, where `N` is the attachment number
//! (ADR 0043). Attachment numbers are never reused, so a tag loses its effect when the attachment ends.

use holdfast_meta::{Catalogue, Tag, TagOwner, Tags, Volume};
use holdfast_types::{AttachmentNo, NodeId};

pub(crate) use holdfast_meta::READER_TAG_PREFIX as TAG_PREFIX;

/// The tag that restricts a node's clients to reads for the duration of an attachment.
pub(crate) fn tag(attachment: AttachmentNo) -> Tag {
    let Ok(tag) = format!("{TAG_PREFIX}{}", attachment.get()).parse() else {
        unreachable!("the prefix and a number are a valid tag")
    };
    tag
}

/// Whether `node` carries the tag for the volume's current attachment.
pub(crate) fn is_tagged(catalogue: &Catalogue, volume: &Volume, node: NodeId) -> bool {
    let (_, given) = catalogue.tags(TagOwner::Node(node));
    !given.is_empty() && given.contains(&tag(catalogue.attachment_no(volume.id)))
}

/// The nodes that accept clients of a volume, the engine's node first.
pub(crate) fn serving(catalogue: &Catalogue, volume: &Volume) -> Vec<NodeId> {
    let engine = volume.attached.map(|attached| attached.node);
    engine.into_iter().chain(catalogue.relays(volume.id)).collect()
}

/// Whether `node` is a reader. It remains one when a failover moves the engine there.
pub(crate) fn is_reader(catalogue: &Catalogue, volume: &Volume, node: NodeId) -> bool {
    is_tagged(catalogue, volume, node)
        && serving(catalogue, volume).contains(&node)
        && !catalogue.users(volume).contains_key(&node)
}

/// The node's reader tags whose attachments have ended.
pub(crate) fn expired_tags(catalogue: &Catalogue, node: NodeId) -> Tags {
    let has_ended = |number: AttachmentNo| {
        let holds = |it: &Volume| it.attached.is_some() && catalogue.attachment_no(it.id) == number;
        !catalogue.volumes().any(holds)
    };
    let (_, mut given) = catalogue.tags(TagOwner::Node(node));
    given.retain(|tag| {
        let number = tag.as_str().strip_prefix(TAG_PREFIX).and_then(|it| it.parse().ok());
        number.map(AttachmentNo::new).is_some_and(has_ended)
    });
    given
}
