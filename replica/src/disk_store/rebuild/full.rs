//! Frees space on a sink whose catch-up does not fit its disk (ADRs 0014 and 0070).

use crate::disk_store::{
    api::FillError,
    rebuild::fill::FillHandler,
    rebuild::pass::drop_deleted,
    rebuild::plan::Planner,
    state::{
        replica::ReplicaNo,
        sink::{SinkPass, SinkTimes},
    },
};
use holdfast_types::Lsn;
use holdfast_wire::catchup::SourceState;

/// The pause after a rebuild has returned its space, as a multiple of the time that it had run. The
/// other volumes of the disk have that space in the meantime.
const PAUSE_PER_REBUILD: u64 = 10;
/// The longest such pause, which is how long a rebuild may take to notice that space was added.
const PAUSE_MS_MAX: u64 = 600_000;

/// What a sink is to free.
#[derive(Debug)]
pub(crate) enum Release {
    /// The snapshots that this source has deleted.
    Deleted(SourceState),
    /// The fetched data that is of no use unless the catch-up completes.
    Fetched,
}

impl FillHandler<'_> {
    /// Performs the waiting releases. No checkpoint may be running.
    pub(super) fn turn_releases(&mut self) {
        for (replica_no, release) in std::mem::take(&mut self.passes.releases) {
            match release {
                _ if self.health.has_failed() => {}
                Release::Deleted(opened) => self.release_deleted(replica_no, &opened),
                Release::Fetched => self.release_fetched(replica_no),
            }
        }
    }

    fn release_deleted(&mut self, replica_no: ReplicaNo, opened: &SourceState) {
        let (Some(replica), store) = (self.replicas.get(replica_no), &mut self.storage.store)
        else {
            return;
        };
        // A revert that may still arrive as a record could need one of the snapshots.
        if opened.maps.since <= replica.log.applied().max(replica.skips_to)
            && opened.maps.is_well_formed(opened.applied)
        {
            let bases = Planner::new(replica, opened, store).bases();
            drop_deleted(replica, opened, &bases, store);
        }
    }

    /// Discards the staging head. A replica without any record is also emptied, if it shares its
    /// disk, because a partial copy protects nothing and would keep the disk full.
    fn release_fetched(&mut self, replica_no: ReplicaNo) {
        let is_alone = self.replicas.iter().nth(1).is_none();
        let is_busy = self.fills.is_filling(replica_no) || self.jumps.is_jumping(replica_no);
        let (store, now_ms) = (&mut self.storage.store, self.clock.now_ms());
        let Some(replica) = self.replicas.get_mut(replica_no).filter(|it| !it.closing) else {
            return;
        };
        replica.abandon_pass(store);
        if replica.log.last() > Lsn::ZERO || is_alone || is_busy || !store.can_add_head() {
            return;
        }
        let Some((began_ms, _)) = replica.sink_times.fetched_ms else { return };
        for snapshot in store.snapshots(replica.stripe, Lsn::new(u64::MAX)) {
            store.delete_snapshot(replica.stripe, snapshot.id);
        }
        store.clear_head(replica.stripe);
        (replica.fetched, replica.fetched_stored, replica.skips_to) = Default::default();
        replica.pass = SinkPass::Ended;
        let pause_ms = (PAUSE_PER_REBUILD * now_ms.saturating_sub(began_ms)).min(PAUSE_MS_MAX);
        replica.sink_times =
            SinkTimes { paused_until_ms: now_ms + pause_ms, ..SinkTimes::default() };
        self.fills.note_unsaved();
        tracing::warn!(
            volume = %replica.stripe, replica = %replica.id, pause_ms,
            "the replica does not fit its disk, so its rebuild returns the space and starts again later"
        );
    }

    pub(super) fn check_not_paused(&self, replica_no: ReplicaNo) -> Result<(), FillError> {
        let until_ms = self.replicas.get(replica_no).map_or(0, |it| it.sink_times.paused_until_ms);
        if self.clock.now_ms() < until_ms { Err(FillError::Full) } else { Ok(()) }
    }

    /// Records that slots have arrived, unless the replica's rebuild is paused.
    pub(super) fn note_fetching(&mut self, replica_no: ReplicaNo) -> Result<(), FillError> {
        self.check_not_paused(replica_no)?;
        let now_ms = self.clock.now_ms();
        if let Some(replica) = self.replicas.get_mut(replica_no) {
            replica.sink_times.fetched_ms.get_or_insert((now_ms, now_ms)).1 = now_ms;
        }
        Ok(())
    }
}
