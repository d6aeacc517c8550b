//! A node's state for an engine outside the shard: its member streams and its desired state.

use super::{World, machine::Process};
use crate::net::{ConnId as NetConn, EndId};
use holdfast_engine::{
    core::{MemberId, StopReason},
    shard::AttachedVolumeNo,
};
use holdfast_meta::Volume;
use holdfast_reconcile::AttachMode;
use holdfast_types::{Epoch, ReplicaId, StripeId};

/// The connection state of a stream to a remote member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MemberStreamState {
    /// Disconnected, with the time of the next attempt.
    Not(u64),
    /// A connection is being made.
    Dialled(NetConn),
    /// Connected, and the engine has been notified.
    Open(NetConn),
}

/// The stream to a remote member.
#[derive(Clone, Copy, Debug)]
pub(super) struct MemberStream {
    pub(super) member: MemberId,
    pub(super) replica: ReplicaId,
    pub(super) node: usize,
    pub(super) link: MemberStreamState,
}

/// A simulated node's state for one engine outside the shard core, such as its member streams.
pub(super) struct EngineHost {
    pub(super) stripe: StripeId,
    pub(super) epoch: Epoch,
    pub(super) streams: Vec<MemberStream>,
    /// Members of the set in force.
    pub(super) voters: Vec<ReplicaId>,
    /// The volume as the grant returned it, and the mode that the engine was started in.
    pub(super) granted: Volume,
    pub(super) access: AttachMode,
    pub(super) detaching: bool,
    pub(super) blocks_asked: u64,
}

impl EngineHost {
    pub(super) fn stream(&mut self, member: MemberId) -> Option<&mut MemberStream> {
        self.streams.iter_mut().find(|stream| stream.member == member)
    }
}

impl Process {
    /// The connection to a member, if the stream is open.
    pub(super) fn conn_to(
        &mut self,
        attached_volume: AttachedVolumeNo,
        member: MemberId,
    ) -> Option<NetConn> {
        match self.hosts.get_mut(&attached_volume)?.stream(member)?.link {
            MemberStreamState::Open(conn) => Some(conn),
            MemberStreamState::Not(_) | MemberStreamState::Dialled(_) => None,
        }
    }
}

impl World {
    /// Closes the stream to a member that was dropped from its volume.
    pub(super) fn hang_up_on(
        &mut self,
        process: &mut Process,
        attached_volume: AttachedVolumeNo,
        member: MemberId,
    ) {
        let Some(host) = process.hosts.get_mut(&attached_volume) else { return };
        let gone = host.stream(member).map(|stream| stream.link);
        host.streams.retain(|stream| stream.member != member);
        if let Some(MemberStreamState::Dialled(conn) | MemberStreamState::Open(conn)) = gone {
            process.outbound.remove(&conn);
            self.close(EndId { conn, dialled: true });
        }
    }

    /// Removes stopped engines, and returns whether there were any. Their connections close, and
    /// pending requests stay unanswered unless the engine was asked to stop.
    pub(super) fn retire_stopped(&mut self, node: usize, process: &mut Process) -> bool {
        let stopped = std::mem::take(&mut process.stopped);
        for (attached_volume, reason) in &stopped {
            process.core.retire(*attached_volume);
            if let Some(host) = process.hosts.remove(attached_volume) {
                self.retire(node, process, &host, reason);
            }
        }
        !stopped.is_empty()
    }

    fn retire(
        &mut self,
        node: usize,
        process: &mut Process,
        host: &EngineHost,
        reason: &StopReason,
    ) {
        self.counters.engines_fenced += u64::from(matches!(reason, StopReason::Fenced { .. }));
        self.counters.engines_out_of_space += u64::from(*reason == StopReason::NoSpace);
        for stream in &host.streams {
            if let MemberStreamState::Dialled(conn) | MemberStreamState::Open(conn) = stream.link {
                process.outbound.remove(&conn);
                self.close(EndId { conn, dialled: true });
            }
        }
        process.pending.retain(|_, pending| pending.epoch() != Some((host.stripe, host.epoch)));
        self.watch_end(node, host.stripe, host.epoch);
        let is_current = self
            .metadata
            .catalogue()
            .stripe(host.stripe)
            .is_some_and(|it| it.volume.epoch == host.epoch);
        let checked =
            crate::invariants::i3_commit_is_forever::check_stop(host.stripe, is_current, reason);
        self.pending_violation = self.pending_violation.take().or(checked.err());
        let restart_delay_ns = self.restart_delay_ns(node, reason);
        process.retry_at_ns.insert(host.stripe, self.now_ns() + restart_delay_ns);
        self.trace.note(&[44, node as u64, host.epoch.get()], || {
            format!("{node}: engine {} of {} is gone", host.epoch, host.stripe)
        });
    }
}
