//! The last resort: a volume goes on from one replica, because a majority is lost for good.
//!
//! Everything that binds engines and replicas changes in one step: the history, the epoch, and the
//! generation of a set of that one member. Whatever was decided or granted before is void. What the volume
//! had beside it is given up like other dropped replicas: it is deleted when its node comes back, and until
//! then no engine asks it, and it would refuse the new history.

use super::{Catalogue, Dropped, ReplicaSet, limits::DROPPED_MAX, limits::check_room};
use crate::{Outcome, Rejected};
use holdfast_types::{
    Epoch, Generation, HistoryId, ReplicaId, VolumeId,
    mutant::{self, Mutant},
};

impl Catalogue {
    pub(super) fn recover_volume(
        &mut self,
        volume: VolumeId,
        epoch: Epoch,
        generation: Generation,
        replica: ReplicaId,
        history: HistoryId,
    ) -> Result<Outcome, Rejected> {
        let dropped = self.care.dropped().count();
        let held = self.active(volume)?;
        if held.history == history {
            // A repetition: ids of histories are drawn, and never come again.
            return Ok(Outcome::Volume(held.clone()));
        }
        if held.epoch != epoch {
            return Err(Rejected::EpochMoved { held: held.epoch, expected: epoch });
        }
        if held.set.generation != generation {
            let (held, expected) = (held.set.generation, generation);
            return Err(Rejected::GenerationMoved { held, expected });
        }
        let Some(kept) = held.set.all().find(|copy| copy.replica == replica).copied() else {
            return Err(Rejected::NoReplica { volume, replica });
        };
        if !kept.ready {
            let cause = "a replica that was not made yet holds nothing to go on from";
            return Err(Rejected::Members(cause.to_owned()));
        }
        let lost: Vec<_> = held.set.all().filter(|copy| copy.replica != replica).copied().collect();
        let room_for = (dropped + lost.len()).saturating_sub(1);
        check_room(room_for, DROPPED_MAX, "replicas that are not confirmed gone")?;
        held.history = history;
        // Nobody is granted this one: the replica promises it when it takes the history.
        held.epoch = epoch.next();
        let generation = generation.next();
        let (learners, lost) = match mutant::active(Mutant::OldHistoryLetIn) {
            true => (lost, Vec::new()),
            false => (Vec::new(), lost),
        };
        held.set = ReplicaSet { generation, members: vec![kept], learners };
        let now = held.clone();
        // People have decided.
        self.doubts.forget(volume);
        self.care.let_go(volume);
        self.places.stay(volume);
        // Whoever had the volume open knows data that is gone now.
        if let (Some(tenure), true) = (self.tenure(volume), now.attached.is_some()) {
            self.tenures.begin(volume, tenure.node, now.epoch);
            self.renumber_shares(volume);
        }
        self.care.drop_all(lost.into_iter().map(|copy| Dropped { volume, copy }));
        Ok(Outcome::Volume(now))
    }
}
