//! The source side of a catch-up. A remote replica sends one request at a time, and the disk store
//! answers it.

use super::{
    AcceptedConn, ConnId, PendingCall, ReplicaServer, ServerOutput,
    replies::{AccountKey, ReplyCharge},
};
use crate::disk_store::{DiskStore, DiskStoreOptions, Event, FillPass};
use holdfast_types::{DiskId, Epoch, Lsn, NodeId, SLOT_BLOCKS, StripeId};
use holdfast_wire::{
    Refusal,
    catchup::{CatchUpRequest, CatchUpResponse, PARTIAL_SLOTS_SINCE},
    snapshot::REVERTS_SINCE,
};
use std::sync::Arc;

/// Maximum number of remote replicas that one disk serves at a time. Each reply holds up to 4 MiB.
pub(super) const SOURCES_MAX: usize = 16;
/// An upper bound on valid LSNs. At a million records per second, reaching it takes 292,000 years.
const LSN_MAX: Lsn = Lsn::new(u64::MAX / 2);

/// An inbound connection of a replica that catches up.
#[derive(Debug)]
pub(super) struct SourceConn {
    pub(super) stripe: StripeId,
    pub(super) disk: DiskId,
    from: NodeId,
    /// The protocol version that both nodes speak.
    protocol: u16,
    /// The LSN that the sink was told to reach.
    settle: Lsn,
    /// Whether a request is outstanding.
    asked: bool,
    /// That request, while it waits for memory.
    waiting: Option<CatchUpRequest>,
    pub(super) charge: ReplyCharge,
}

impl SourceConn {
    pub(super) fn new(stripe: StripeId, disk: DiskId, from: NodeId, protocol: u16) -> Self {
        let charge = ReplyCharge::new(AccountKey { peer: from, disk, is_catch_up: true });
        Self { stripe, disk, from, protocol, settle: LSN_MAX, asked: false, waiting: None, charge }
    }
}

impl ReplicaServer {
    /// Closes a node's existing catch-up connection for the volume, since it may have only one.
    pub(super) fn replace_source(&mut self, stripe: StripeId, from: NodeId) {
        let same = |conn: &AcceptedConn| matches!(conn, AcceptedConn::Source(source) if source.stripe == stripe && source.from == from);
        let older = self.conns.iter().find(|(_, conn)| same(conn)).map(|(id, _)| *id);
        if let Some(older) = older {
            self.remove(older);
            self.out.push(ServerOutput::Close(
                older,
                "a newer connection has replaced this one".into(),
            ));
        }
    }

    pub(super) fn may_be_source(&self, disk: DiskId) -> Result<(), Refusal> {
        let of_disk = |conn: &&AcceptedConn| matches!(conn, AcceptedConn::Source(source) if source.disk == disk);
        let open = self.conns.values().filter(of_disk).count();
        if open >= SOURCES_MAX { Err(Refusal::Full) } else { Ok(()) }
    }

    /// Handles a request on a catch-up connection.
    pub fn question(
        &mut self,
        conn: ConnId,
        question: CatchUpRequest,
        disk_store: &mut DiskStore,
        now_ms: u64,
    ) {
        let Some(AcceptedConn::Source(source)) = self.conns.get_mut(&conn) else { return };
        if let CatchUpRequest::Open { settle, .. } = question {
            source.settle = settle;
        }
        let SourceConn { stripe, protocol, settle, .. } = *source;
        // A legacy sink needs whole slots.
        let is_legacy = protocol < PARTIAL_SLOTS_SINCE;
        assert_eq!(source.disk, disk_store.disk_id(), "the connection belongs to another disk");
        if std::mem::replace(&mut source.asked, true) {
            return self.violation(
                conn,
                "a catch-up request before the previous one was answered",
                disk_store,
                now_ms,
            );
        }
        let report = disk_store.volume_report(stripe);
        let blocks = report.as_ref().map_or(0, |report| report.blocks);
        let is_in_range = match question {
            CatchUpRequest::Open { above, settle } => above <= LSN_MAX && settle <= LSN_MAX,
            CatchUpRequest::Slots { from, above }
            | CatchUpRequest::WholeSlots { from, above, .. }
            | CatchUpRequest::MapSlots { from, above, .. } => {
                above <= LSN_MAX && from.get() <= blocks.div_ceil(SLOT_BLOCKS as u64)
            }
            CatchUpRequest::Records { from } => from > Lsn::ZERO && from <= LSN_MAX,
        };
        if !is_in_range {
            return self.violation(
                conn,
                "a catch-up request with an invalid LSN or slot",
                disk_store,
                now_ms,
            );
        }
        // A legacy sink fetches until no record is left, so under constant writes it would never
        // finish. Send it an empty reply beyond `settle`. Its engine has those records once its
        // epoch has begun.
        if is_legacy
            && matches!(question, CatchUpRequest::Records { from } if from > settle)
            && let Some(report) = report
            && report
                .epochs
                .last()
                .is_some_and(|it| it.epoch == report.promised && it.first <= settle)
        {
            source.asked = false;
            let (records, prev_epoch, commit) = (Vec::new(), Epoch::ZERO, Lsn::ZERO);
            let none = CatchUpResponse::Records { records, prev_epoch, commit };
            return self.out.push(ServerOutput::Answer(conn, none));
        }
        source.waiting = Some(question);
        self.start_question(conn, disk_store);
    }

    /// Passes a connection's request to the disk store, if there is memory for the largest answer.
    pub(super) fn start_question(&mut self, conn: ConnId, disk_store: &mut DiskStore) {
        let Some(AcceptedConn::Source(source)) = self.conns.get_mut(&conn) else { return };
        let Some(question) = source.waiting.clone() else { return };
        let bytes = match question {
            CatchUpRequest::Open { .. } => 0,
            _ => DiskStoreOptions::SLOTS_BYTES as u64,
        };
        if !self.replies.start(conn, &mut source.charge, bytes) {
            return;
        }
        source.waiting = None;
        let (stripe, is_legacy) = (source.stripe, source.protocol < PARTIAL_SLOTS_SINCE);
        let charged = (source.charge.key, bytes);
        let tag = self.calls.add(PendingCall::Question { conn, charged });
        match question {
            CatchUpRequest::Open { above, settle } => {
                disk_store.source_open(tag, stripe, above, settle)
            }
            CatchUpRequest::Slots { from, above } if !is_legacy => {
                disk_store.source_changes(tag, stripe, None, from, above)
            }
            CatchUpRequest::MapSlots { map, from, above } if !is_legacy => {
                disk_store.source_changes(tag, stripe, Some(map), from, above)
            }
            CatchUpRequest::Slots { from, above }
            | CatchUpRequest::WholeSlots { map: None, from, above } => {
                disk_store.source_slots(tag, stripe, from, above)
            }
            CatchUpRequest::MapSlots { map, from, above }
            | CatchUpRequest::WholeSlots { map: Some(map), from, above } => {
                disk_store.source_map_slots(tag, stripe, FillPass { map, above }, from)
            }
            CatchUpRequest::Records { from } => disk_store.source_records(tag, stripe, from),
        }
    }

    /// Sends the disk store's answer to the requesting replica.
    pub(super) fn source_answers(&mut self, conn: ConnId, answer: Event) {
        let Some(AcceptedConn::Source(source)) = self.conns.get_mut(&conn) else { return };
        source.asked = false;
        let answer = match answer {
            Event::SourceOpened { result, .. } => result.map(|mut opened| {
                if source.protocol < REVERTS_SINCE {
                    Arc::make_mut(&mut opened.maps).reverts.clear();
                }
                CatchUpResponse::Opened(opened)
            }),
            Event::SourceSlots { result, .. } => {
                result.map(|(slots, next, applied)| CatchUpResponse::Slots { slots, next, applied })
            }
            Event::SourceRecords { result, .. } => result.map(|(records, prev_epoch, commit)| {
                CatchUpResponse::Records { records, prev_epoch, commit }
            }),
            other => unreachable!("a catch-up request was answered by {other:?}"),
        };
        let answer = answer.unwrap_or_else(|error| CatchUpResponse::Failed(error.to_string()));
        self.out.push(ServerOutput::Answer(conn, answer));
    }
}
