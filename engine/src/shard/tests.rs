//! Tests of a shard without disks, whose engine has only remote members.

mod copies;

use super::*;
use crate::core::{EngineCore, MemberId, StateName, StopReason};
use holdfast_block::{BlockDevice as _, Context, Op, Request, Session};
use holdfast_io::{Disk, DiskError};
use holdfast_replica::{ConnId, PullId, ReadError, Tag};
use holdfast_types::{BlockNo, DiskId, Epoch, Generation, HistoryId, NodeId, ReplicaId, StripeId};
use holdfast_wire::{
    FromReplica, Record, StreamTag, ToReplica,
    catchup::{CatchUpRequest, CatchUpResponse, CatchUpSource},
    peer::LeaseGrant,
};

const VOLUME: StripeId = StripeId::from_u128(7);
const ME: NodeId = NodeId::from_u128(1);
const LEASE_MS: u64 = 1000;

fn node(n: u128) -> NodeId {
    NodeId::from_u128(10 + n)
}

/// A `ShardIo` that records the calls that these tests check.
#[derive(Default)]
struct RecordingIo {
    sent: Vec<(MemberId, ToReplica)>,
    cut: Vec<(MemberId, String)>,
    stopped: Vec<StopReason>,
    proposed: Vec<Vec<ReplicaId>>,
    /// The disk backends, indexed by `DiskIndex`.
    disks: Vec<Box<dyn Disk>>,
    called: Vec<Tag>,
}

impl ShardObserver for RecordingIo {}

impl ShardIo for RecordingIo {
    fn submit(&mut self, disk_index: DiskIndex, queue: &mut IoQueue) {
        self.disks[disk_index.0].submit(queue);
    }
    fn dropped(&mut self, _: AttachedVolumeNo, _: MemberId) {}
    fn forged(&mut self, _: StripeId, _: Option<MemberSpec>, _: holdfast_types::BlockNo) {}
    fn repairing(&mut self, _: AttachedVolumeNo, _: BlockNo) {}
    fn in_flight(&mut self, disk_index: DiskIndex) -> usize {
        self.disks[disk_index.0].in_flight()
    }
    fn free_space(&mut self, _: DiskIndex) -> Option<u64> {
        None
    }
    fn send_to_member(
        &mut self,
        _: AttachedVolumeNo,
        to: MemberId,
        what: ToReplica,
    ) -> Option<Vec<Record>> {
        self.sent.push((to, what));
        None
    }
    fn close_member_stream(&mut self, _: AttachedVolumeNo, member: MemberId, why: String) {
        self.cut.push((member, why));
    }
    fn send_to_engine(&mut self, _: ConnId, _: FromReplica) {}
    fn send_catch_up_answer(&mut self, _: ConnId, _: CatchUpResponse) {}
    fn close(&mut self, _: ConnId, _: String) {}
    fn recycle(&mut self, _: ConnId, _: Vec<Record>) {}
    fn connect(&mut self, _: PullId, _: StripeId, _: CatchUpSource) {}
    fn send_to_source(&mut self, _: PullId, _: CatchUpRequest) {}
    fn disconnect_source(&mut self, _: PullId) {}
    fn propose_set(&mut self, _: AttachedVolumeNo, _: Generation, members: Vec<ReplicaId>) {
        self.proposed.push(members);
    }
    fn serving(&mut self, _: AttachedVolumeNo, _: &EngineCore) {}
    fn resized(&mut self, _: AttachedVolumeNo) {}
    fn stopped(&mut self, _: AttachedVolumeNo, _: &EngineCore, reason: StopReason) {
        self.stopped.push(reason);
    }
    fn call_completed(&mut self, tag: Tag, _: replica::Event) {
        self.called.push(tag);
    }
    fn snapshot_done(
        &mut self,
        _: Tag,
        _: Result<crate::core::SnapshotPoint, crate::core::SnapshotError>,
    ) {
    }

    fn disk_failed(&mut self, _: DiskIndex, _: &DiskError) {}
    fn read_failed(&mut self, _: DiskIndex, _: StripeId, _: &ReadError) {}
}

fn shard(siblings: usize, granter: SharedGranter) -> ShardCore {
    let (pool, lease_ms) = (BufPool::new(1 << 20), LEASE_MS);
    ShardCore::new(ShardConfig {
        node: ME,
        lease_ms,
        shrink_after_ms: 5000,
        pool,
        siblings,
        granter,
    })
}

struct TestShard {
    core: ShardCore,
    io: RecordingIo,
    attached_volume: AttachedVolumeNo,
    start: Instant,
}

impl TestShard {
    fn new() -> Self {
        Self::among(0, SharedGranter::new(ME, LEASE_MS, 0))
    }

    fn among(siblings: usize, granter: SharedGranter) -> Self {
        let mut core = shard(siblings, granter);
        let member = |n| MemberSpec {
            replica: ReplicaId::from_u128(n),
            node: node(n),
            disk: DiskId::from_u128(n),
            voter: true,
            leaving: false,
        };
        let attach = AttachVolume {
            stripe: VOLUME,
            history: HistoryId::from_u128(2),
            epoch: Epoch::new(3),
            size_blocks: 64,
            logical_block_bytes: 4096,
            encryption: crate::Encryption::Plain,
            read_only: false,
            bounds: holdfast_types::ProgressBounds::NONE,
            replicas: ReplicaList {
                generation: Generation::new(1),
                members: (1..4).map(member).collect(),
                wanted: 7,
                least: 1,
            },
        };
        let start = Instant::now();
        let now = TurnTime { instant: start, boot_ms: 0 };
        let attached_volume =
            core.attach(attach, crate::cipher::Salt([0; 12]), now, &mut NoopObserver).unwrap();
        Self { core, io: RecordingIo::default(), attached_volume, start }
    }

    fn turn(&mut self, now_ms: u64) -> TurnEnd {
        let instant = self.start + std::time::Duration::from_millis(now_ms);
        self.core.turn(TurnTime { instant, boot_ms: now_ms }, &mut self.io)
    }

    fn request_queue(&self) -> Rc<RequestQueue> {
        self.core.request_queue(self.attached_volume).unwrap().clone()
    }

    fn ask(&self, session: &Rc<Session>, tag: u64) {
        let context = Context::new(self.start, None);
        let op = Op::Read { offset: 0, len: 4096 };
        self.request_queue().submit(session, Request { tag, context, op });
    }

    fn state(&self) -> StateName {
        self.core.engine(self.attached_volume).unwrap().state()
    }
}

#[test]
fn a_fenced_engine_stops_before_the_next_renewal_confirms_it() {
    let mut rig = TestShard::new();
    let session = rig.request_queue().open();
    rig.turn(1);
    assert_eq!(rig.state(), StateName::Fencing);
    let renewal = rig.core.renewal(2, node(1));
    let fenced = vec![(VOLUME, Epoch::new(4))];
    let grant = LeaseGrant { seq: renewal.seq, lease_ms: LEASE_MS, fenced: fenced.clone() };
    assert!(rig.core.granted(3, node(1), &grant, &mut NoopObserver).is_none());
    assert_eq!(rig.state(), StateName::Stopped);
    assert_eq!(rig.core.renewal(4, node(1)).confirmed, fenced);
    // A request that arrives before the turn must not keep the stop from being reported.
    rig.ask(&session, 1);
    assert_eq!(rig.turn(5), TurnEnd::Quiet);
    assert!(matches!(rig.io.stopped[..], [StopReason::Fenced { .. }]));
    assert!(session.is_closed() && rig.request_queue().open().is_closed());
}

#[test]
fn a_fence_is_confirmed_only_when_the_engine_on_another_shard_has_stopped() {
    let granter = SharedGranter::new(ME, LEASE_MS, 0);
    let (mut first, mut other) = (shard(1, granter.clone()), TestShard::among(1, granter));
    let fenced = vec![(VOLUME, Epoch::new(4))];
    let mut exchange = |now_ms| {
        let renewal = first.renewal(now_ms, node(1));
        let grant = LeaseGrant { seq: renewal.seq, lease_ms: LEASE_MS, fenced: fenced.clone() };
        (renewal.confirmed, first.granted(now_ms, node(1), &grant, &mut NoopObserver).unwrap())
    };
    let _lost = exchange(1);
    let (confirmed, update) = exchange(2);
    assert_eq!((confirmed, other.core.lease_ms(node(1), 2)), (vec![], 0));
    other.core.follow_lease(&update, &mut NoopObserver);
    assert_eq!(other.state(), StateName::Stopped);
    assert_eq!(other.core.lease_ms(node(1), 2), crate::lease::held_ms(LEASE_MS));
    assert_eq!(exchange(3).0, fenced);
}

#[test]
fn an_engine_is_not_fenced_by_its_own_epoch() {
    let mut rig = TestShard::new();
    let renewal = rig.core.renewal(2, node(1));
    let grant =
        LeaseGrant { seq: renewal.seq, lease_ms: LEASE_MS, fenced: vec![(VOLUME, Epoch::new(3))] };
    assert!(rig.core.granted(3, node(1), &grant, &mut NoopObserver).is_none());
    rig.turn(4);
    assert_eq!((rig.state(), rig.io.stopped.len()), (StateName::Fencing, 0));
}

#[test]
fn a_stream_is_cut_when_its_node_is_silent_or_answers_no_fence() {
    let mut rig = TestShard::new();
    for member in [0, 1] {
        rig.core.member_up(rig.attached_volume, MemberId(member), 100);
    }
    rig.turn(100);
    let fences = rig.io.sent.iter().filter(|(_, sent)| matches!(sent, ToReplica::Fence(..)));
    assert_eq!(fences.count(), 2);
    // One node keeps granting leases, and the other is silent.
    for now_ms in (200..20_000).step_by(500) {
        let renewal = rig.core.renewal(now_ms, node(1));
        let grant = LeaseGrant { seq: renewal.seq, lease_ms: LEASE_MS, fenced: Vec::new() };
        assert!(rig.core.granted(now_ms, node(1), &grant, &mut NoopObserver).is_none());
        rig.core.tick(now_ms, &mut rig.io);
        for (member, why) in std::mem::take(&mut rig.io.cut) {
            rig.core.member_down(rig.attached_volume, member);
            rig.io.cut.push((member, why));
        }
        if rig.io.cut.len() == 2 {
            break;
        }
        if let [(member, why)] = &rig.io.cut[..] {
            assert!(*member == MemberId(1) && why.contains("node has not responded"), "{why}");
        }
    }
    let [.., (member, why)] = &rig.io.cut[..] else { panic!("no stream was closed") };
    assert!(*member == MemberId(0) && why.contains("did not answer a fence"), "{member} {why}");
}

#[test]
fn a_pause_of_the_shard_cuts_no_stream() {
    let mut rig = TestShard::new();
    rig.core.member_up(rig.attached_volume, MemberId(0), 100);
    rig.turn(100);
    for now_ms in [200, 30_000, 30_400, 30_800] {
        rig.core.tick(now_ms, &mut rig.io);
    }
    assert!(rig.io.cut.is_empty());
    rig.core.tick(31_100, &mut rig.io);
    assert_eq!(rig.io.cut.len(), 1, "the node has stayed silent since the pause");
}

#[test]
fn an_unsolicited_reply_from_a_member_is_rejected() {
    let mut rig = TestShard::new();
    rig.core.member_up(rig.attached_volume, MemberId(0), 0);
    let answer = FromReplica::ReadDone { tag: StreamTag(5), result: Ok(Default::default()) };
    assert!(rig.core.deliver_member_message(rig.attached_volume, MemberId(0), answer).is_err());
}

#[test]
fn an_unrequested_set_with_an_unknown_replica_is_ignored() {
    let mut rig = TestShard::new();
    let members = vec![ReplicaId::from_u128(1), ReplicaId::from_u128(99)];
    let answer = SetAnswer::InForce { generation: Generation::new(2), members };
    rig.core.set_answered(rig.attached_volume, &answer, &mut NoopObserver);
    rig.turn(1);
    assert_eq!(rig.state(), StateName::Fencing, "a decision without a proposal is ignored");
    let fenced = SetAnswer::Fenced { epoch: Epoch::new(9) };
    rig.core.set_answered(rig.attached_volume, &fenced, &mut NoopObserver);
    assert_eq!(rig.state(), StateName::Stopped);
}

#[test]
fn a_retired_volume_accepts_no_requests() {
    let mut rig = TestShard::new();
    let (request_queue, session) = (rig.request_queue(), rig.request_queue().open());
    rig.ask(&session, 1);
    rig.core.retire(rig.attached_volume);
    assert!(session.is_closed() && request_queue.waiting() == 0);
    assert_eq!((rig.turn(1), rig.core.attached_volume_of(VOLUME)), (TurnEnd::Quiet, None));
    let late = Rc::new(Session::new(session.id()));
    let context = Context::new(rig.start, None);
    request_queue.submit(&late, Request { tag: 2, context, op: Op::Flush });
    assert!(late.is_closed() && request_queue.waiting() == 0);
}

#[test]
fn a_replica_whose_disk_moved_to_another_node_becomes_a_new_member() {
    let mut rig = TestShard::new();
    let mut now = 0;
    let mut news = |rig: &mut TestShard, generation, at| {
        let copy = |n: u128, at, voter| MemberSpec {
            replica: ReplicaId::from_u128(n),
            node: node(at),
            disk: DiskId::from_u128(n),
            voter,
            leaving: false,
        };
        let members = (1..4).map(|n| copy(n, n, true)).chain([copy(4, at, false)]).collect();
        let generation = Generation::new(generation);
        let replicas = ReplicaList { generation, members, wanted: 3, least: 1 };
        let joined = rig.core.set_replicas(rig.attached_volume, &replicas);
        now += 1;
        rig.turn(now);
        joined.into_iter().map(|(_, spec)| spec.node).collect::<Vec<_>>()
    };
    assert_eq!(news(&mut rig, 2, 4), [node(4)]);
    assert_eq!(news(&mut rig, 3, 5), [], "the old member must be dropped first");
    assert_eq!(news(&mut rig, 3, 5), [node(5)]);
    assert_eq!(news(&mut rig, 3, 5), [], "the new member is added only once");
}
