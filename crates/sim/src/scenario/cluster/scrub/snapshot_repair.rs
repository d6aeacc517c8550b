//! Repairs a block of a snapshot as a node's scrub does: it reads every copy, and rewrites the
//! corrupt ones with an intact one.

use super::{CallId, READ_MAX_NS, ScrubRun, World};
use holdfast_meta::{ReplicaMember, StripeRef};
use holdfast_replica::ReadError;
use holdfast_types::{BlockNo, SnapshotId};
use holdfast_wire::snapshot::{SnapshotReply, SnapshotRequest};
use std::collections::BTreeMap;

/// The repair of one block.
pub(super) struct BlockRepair {
    snapshot: SnapshotId,
    block: BlockNo,
    awaited: BTreeMap<CallId, ReplicaMember>,
    intact: Option<Vec<u8>>,
    corrupt: Vec<ReplicaMember>,
    until_ns: u64,
}

impl World {
    pub(super) fn begin_repair(
        &mut self,
        node: usize,
        stripe: StripeRef<'_>,
        snapshot: SnapshotId,
        block: BlockNo,
    ) -> BlockRepair {
        let read = SnapshotRequest::ReadBlock { snapshot, block };
        let awaited = self.ask_replicas(node, stripe, &stripe.set.members, &read);
        let until_ns = self.now_ns() + READ_MAX_NS;
        BlockRepair { snapshot, block, awaited, intact: None, corrupt: Vec::new(), until_ns }
    }

    /// Rewrites the blocks whose copies were all read, and removes the repairs that have ended.
    pub(super) fn continue_repairs(&mut self, run: &mut ScrubRun, stripe: StripeRef<'_>) {
        run.repairs.retain_mut(|repair| {
            if let Some(data) = repair.intact.take_if(|_| repair.awaited.is_empty()) {
                let BlockRepair { snapshot, block, .. } = *repair;
                let rewrite = SnapshotRequest::RepairBlock { snapshot, block, data };
                repair.awaited = self.ask_replicas(run.node, stripe, &repair.corrupt, &rewrite);
            }
            !repair.awaited.is_empty() && self.now_ns() < repair.until_ns
        });
    }

    fn ask_replicas(
        &mut self,
        node: usize,
        stripe: StripeRef<'_>,
        members: &[ReplicaMember],
        request: &SnapshotRequest,
    ) -> BTreeMap<CallId, ReplicaMember> {
        let ask = |member: &ReplicaMember| {
            let to = self.node_of(member.node)?;
            let tag = self.reach(node, to)?.call(member.disk, |core| {
                core.snapshot_request(member.disk, stripe.id, request.clone())
            });
            Some((self.call_id(to, tag.ok()?), *member))
        };
        members.iter().filter_map(ask).collect()
    }

    /// Handles a replica's answer to a read or a rewrite.
    pub(in super::super) fn repair_answered(
        &mut self,
        call: CallId,
        result: Result<SnapshotReply, ReadError>,
    ) {
        let mut repairs = self.scrubs.runs.values_mut().flat_map(|run| &mut run.repairs);
        let found = repairs.find_map(|repair| Some((repair.awaited.remove(&call)?, repair)));
        let Some((member, repair)) = found else { return };
        match result {
            Ok(SnapshotReply::Block(data)) => repair.intact = Some(data),
            Ok(SnapshotReply::Repaired) => self.counters.snapshot_blocks_repaired += 1,
            Err(ReadError::Corrupt { .. }) => repair.corrupt.push(member),
            Ok(_) | Err(_) => {}
        }
    }
}
