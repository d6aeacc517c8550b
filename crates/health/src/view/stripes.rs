//! Adds up the stripes of a volume, which users see as one.

use super::ClusterView;
use holdfast_api::types::{ReplicaStatus, VolumeState};
use holdfast_cluster::peer::IoCounters;
use holdfast_meta::{StripeRef, Volume};

/// The fields of a volume's status that its stripes determine.
pub(super) struct StripeSum {
    pub(super) state: VolumeState,
    pub(super) replicas: Vec<ReplicaStatus>,
    pub(super) generation: u64,
    pub(super) commit_lsn: u64,
    pub(super) applied_lsn: u64,
    pub(super) sessions: u64,
    pub(super) in_flight: u64,
    pub(super) counters: IoCounters,
}

impl ClusterView {
    pub(super) fn sum_stripes(&self, volume: &Volume) -> StripeSum {
        let engines = || volume.stripes().filter_map(|it| self.engine(it));
        let count = |field: fn(IoCounters) -> u64| engines().map(|it| field(it.counters)).sum();
        let mut states = volume.stripes().map(|it| self.state(it, self.engine(it)));
        let replicas = volume.stripes().flat_map(|stripe| {
            let (all, voters) = (stripe.get().set.all().enumerate(), stripe.set.members.len());
            all.map(move |(at, copy)| self.copy(stripe, copy, at < voters, self.engine(stripe)))
        });
        let set_changes = volume.stripes().map(|it| it.set.generation.get().saturating_sub(1));
        StripeSum {
            state: states.find(|it| *it != VolumeState::Serving).unwrap_or(VolumeState::Serving),
            replicas: replicas.collect(),
            generation: 1 + set_changes.sum::<u64>(),
            commit_lsn: engines().map(|it| it.commit.get()).sum(),
            applied_lsn: volume.stripes().map(|it| self.applied_lsn(it)).sum(),
            sessions: engines().map(|it| it.sessions).max().unwrap_or(0),
            in_flight: engines().map(|it| it.in_flight).sum(),
            counters: IoCounters {
                reads: count(|it| it.reads),
                read_bytes: count(|it| it.read_bytes),
                writes: count(|it| it.writes),
                write_bytes: count(|it| it.write_bytes),
                discards: count(|it| it.discards),
                flushes: count(|it| it.flushes),
                errors: count(|it| it.errors),
            },
        }
    }

    /// The applied LSN of the replica beside the engine, or else the highest.
    fn applied_lsn(&self, stripe: StripeRef<'_>) -> u64 {
        let engine = stripe.volume.attached.map(|it| it.node);
        let held = stripe.set.all().filter_map(|it| {
            Some((Some(it.node) == engine, self.replica(it.node, it.replica)?.applied))
        });
        held.max().map_or(0, |(_, applied)| applied.get())
    }
}
