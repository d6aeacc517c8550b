//! The body of snapshot version 12: a sequence of [records](crate::record).

use super::{DecodeError, Position};
use crate::catalogue::{Cluster, DeletedStripe, NodeProgress, VolumeProgress};
use crate::raft::ReplicatedState;
use crate::raft::repr::{LogIdRepr, StoredMembershipRepr};
use crate::record::{self, Fields, Records, Stored};
use crate::{Catalogue, Drive, DroppedReplica, Node, Snapshot, Volume};
use std::sync::Arc;

const LAST_LOG_ID: u16 = 1;
const MEMBERSHIP: u16 = 2;
const ANSWERS: u16 = 3;
const CLUSTER: u16 = 4;
const LAST_ATTACHMENT_NO: u16 = 5;
const NODE: u16 = 6;
const DISK: u16 = 7;
const VOLUME: u16 = 8;
const DROPPED_REPLICA: u16 = 9;
const SNAPSHOT: u16 = 10;
const VOLUME_PROGRESS: u16 = 11;
const NODE_PROGRESS: u16 = 12;
const UNLISTED_REPLICAS: u16 = 13;
const DELETED_STRIPE: u16 = 14;

pub(super) fn encode(state: &ReplicatedState, out: &mut Vec<u8>) {
    let Catalogue {
        cluster,
        last_attachment_no,
        nodes,
        drives,
        volumes: _,
        dropped,
        snapshots,
        volume_progress,
        node_progress,
        unlisted_replicas,
        deleted_stripes,
    } = state.catalogue.as_ref();
    record::write_optional(out, LAST_LOG_ID, &state.last.map(LogIdRepr::from));
    record::write_value(out, MEMBERSHIP, &StoredMembershipRepr::from(&state.membership));
    record::write_optional(out, ANSWERS, &state.answers);
    record::write(out, CLUSTER, |out| cluster.write(out));
    record::write_optional(out, LAST_ATTACHMENT_NO, last_attachment_no);
    write_all(out, NODE, nodes.values());
    write_all(out, DISK, drives.values());
    write_all(out, VOLUME, state.catalogue.volumes());
    write_all(out, DROPPED_REPLICA, dropped.values());
    write_all(out, SNAPSHOT, snapshots.by_id().values());
    write_all(out, VOLUME_PROGRESS, volume_progress.values());
    write_all(out, NODE_PROGRESS, node_progress.values());
    record::write_optional(out, UNLISTED_REPLICAS, unlisted_replicas.as_ref());
    write_all(out, DELETED_STRIPE, deleted_stripes.iter());
}

fn write_all<'a, T: Stored + 'a>(out: &mut Vec<u8>, tag: u16, all: impl Iterator<Item = &'a T>) {
    all.for_each(|one| one.write_records(out, tag));
}

pub(super) fn position(records: &mut Records<'_>) -> Result<Position, DecodeError> {
    let last = records.optional::<Option<LogIdRepr>>(LAST_LOG_ID)?.map(Into::into);
    Ok((last, record::value::<StoredMembershipRepr>(records.one(MEMBERSHIP)?)?.into()))
}

pub(super) fn decode(body: &[u8]) -> Result<ReplicatedState, DecodeError> {
    let mut records = Records::parse(body)?;
    let mut catalogue = Catalogue {
        cluster: Arc::new(Cluster::read(records.one(CLUSTER)?)?),
        last_attachment_no: records.optional(LAST_ATTACHMENT_NO)?,
        unlisted_replicas: Arc::new(records.optional(UNLISTED_REPLICAS)?),
        ..Catalogue::default()
    };
    for payload in records.all(NODE) {
        let node = Node::read(payload)?;
        catalogue.nodes.put(node.id, node);
    }
    for payload in records.all(DISK) {
        catalogue.merge_drive(Drive::read(payload)?);
    }
    for payload in records.all(VOLUME) {
        catalogue.volumes.merge(Volume::read(payload)?);
    }
    for payload in records.all(DROPPED_REPLICA) {
        let dropped = DroppedReplica::read(payload)?;
        catalogue.dropped.put(dropped.copy.replica, dropped);
    }
    for payload in records.all(SNAPSHOT) {
        catalogue.snapshots.merge(Snapshot::read(payload)?);
    }
    for payload in records.all(VOLUME_PROGRESS) {
        let progress = VolumeProgress::read(payload)?;
        catalogue.volume_progress.put(progress.stripe, progress);
    }
    for payload in records.all(NODE_PROGRESS) {
        let progress = NodeProgress::read(payload)?;
        catalogue.node_progress.put(progress.node, progress);
    }
    for payload in records.all(DELETED_STRIPE) {
        Arc::make_mut(&mut catalogue.deleted_stripes).push_back(DeletedStripe::read(payload)?);
    }
    let (last, membership) = position(&mut records)?;
    let (catalogue, answers) = (Arc::new(catalogue), records.optional(ANSWERS)?);
    records.finish("snapshot").map(|()| ReplicatedState { last, membership, catalogue, answers })
}
