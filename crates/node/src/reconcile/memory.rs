//! Replicas remember what the catalogue says of their volume, for the day on which it is lost; and they remind
//! one that was brought back and may be older than they are.

use super::Reconciler;
use holdfast_engine::runtime::{DiskStatus, ShardStatus};
use holdfast_meta::{Catalogue, Command, Disk, Lineage, Memo, Phase, Reminder, Volume};
use holdfast_replica::VolumeReport;
use holdfast_types::{Generation, HistoryId, NodeId, ReplicaId};
use std::collections::BTreeMap;

/// Of which state of their volumes replicas have said already what they remember: it is said once.
pub(super) type Reminded = BTreeMap<ReplicaId, State>;

/// The set that a volume has in the catalogue, and the node that the replica's disk belongs to there.
type State = (Lineage, Generation, HistoryId, Option<NodeId>);

/// What a replica says of itself.
pub(crate) fn reminder(held: &VolumeReport) -> Reminder {
    Reminder {
        volume: held.volume,
        replica: held.replica,
        history: held.history,
        promised: held.promised,
        blocks: held.blocks,
        memo: Memo::from_bytes(&held.memo),
    }
}

/// What is to be kept with a replica, unless it has that already. One of a later time is left alone: after a
/// start this node's catalogue may be behind.
fn due(
    catalogue: &Catalogue,
    volume: &Volume,
    held: &VolumeReport,
    lineage: Lineage,
) -> Option<Vec<u8>> {
    let memo = Memo::of(catalogue, volume, lineage)?;
    let bytes = memo.to_bytes();
    if *held.memo == *bytes {
        return None;
    }
    let later = Memo::from_bytes(&held.memo).is_some_and(|known| known.rank() > memo.rank());
    (!later).then_some(bytes)
}

impl Reconciler {
    /// Whether the metadata group answered, or was not needed.
    pub(super) async fn remember(&mut self, catalogue: &Catalogue, status: &ShardStatus) -> bool {
        let lineage = self.member.meta.status().lineage;
        for disk in status.disks.iter().filter(|disk| disk.failure.is_none()) {
            let mut reminders = Vec::new();
            for held in &disk.replicas {
                let Some(volume) = catalogue.volume(held.volume) else { continue };
                if volume.phase != Phase::Active {
                    continue;
                }
                if let Some(doubt) = catalogue.doubt(volume.id) {
                    let owner = catalogue.disk(disk.disk).map(|known| known.node);
                    let state = (doubt.lineage, volume.set.generation, volume.history, owner);
                    if !doubt.heard.contains(&held.replica)
                        && self.reminded.get(&held.replica) != Some(&state)
                    {
                        reminders.push((reminder(held), state));
                    }
                    continue;
                }
                let is_it = volume.set.all().any(|copy| copy.replica == held.replica);
                if let Some(memo) = due(catalogue, volume, held, lineage).filter(|_| is_it) {
                    let copy = (held.volume, held.replica);
                    if let Err(error) =
                        self.member.shard.set_memo(disk.disk, copy, memo.into()).await
                    {
                        tracing::debug!(volume = %held.volume, %error, "cannot write the replica's label yet");
                    }
                }
            }
            if !reminders.is_empty() && !self.remind(disk, reminders).await {
                return false;
            }
        }
        true
    }

    async fn remind(&mut self, disk: &DiskStatus, reminders: Vec<(Reminder, State)>) -> bool {
        let known = Disk {
            id: disk.disk,
            node: self.member.me.id,
            path: disk.label.clone(),
            capacity_bytes: self.member.disks.facts(disk.disk).map_or(0, |(capacity, _)| capacity),
        };
        let said = reminders.iter().map(|(said, state)| (said.replica, *state)).collect::<Vec<_>>();
        let replicas = reminders.into_iter().map(|(said, _)| said).collect();
        let answered = self.tell(Command::Remind { disk: known, replicas }).await;
        if answered {
            self.reminded.extend(said);
        }
        answered
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{VOLUME, alone, copy};
    use super::*;
    use holdfast_types::{ClusterId, Epoch, Lsn};
    use std::sync::Arc;

    fn report(volume: &Volume) -> VolumeReport {
        VolumeReport {
            volume: VOLUME,
            replica: copy(1).replica,
            history: volume.history,
            blocks: 1,
            promised: Epoch::ZERO,
            last_lsn: Lsn::ZERO,
            durable_lsn: Lsn::ZERO,
            commit_lsn: Lsn::ZERO,
            applied_lsn: Lsn::ZERO,
            fetched_lsn: Lsn::ZERO,
            epochs: Vec::new(),
            suspect: false,
            map_lost: false,
            floored: true,
            heard: Epoch::ZERO,
            memo: Arc::default(),
            encrypted: false,
        }
    }

    #[test]
    fn a_replica_is_told_what_is_new_and_nothing_of_the_past() {
        let mut catalogue = alone();
        catalogue.apply(&Command::InitCluster { cluster: ClusterId::from_u128(1) }).unwrap();
        let volume = catalogue.volume(VOLUME).unwrap();
        let mut held = report(volume);
        let first = due(&catalogue, volume, &held, Lineage::FIRST).unwrap();
        let memo = Memo::from_bytes(&first).unwrap();
        assert_eq!(memo.set.members[0], copy(1));
        held.memo = first.into();
        assert_eq!(due(&catalogue, volume, &held, Lineage::FIRST), None, "it knows");
        assert_eq!(reminder(&held).memo, Some(memo.clone()));
        // Of a set that this node has not heard of yet, or of a later group.
        let generation = memo.set.generation.next();
        let mut ahead = memo.clone();
        ahead.set.generation = generation;
        held.memo = ahead.to_bytes().into();
        assert_eq!(due(&catalogue, volume, &held, Lineage::FIRST), None);
        assert!(due(&catalogue, volume, &held, Lineage(1)).is_some());
    }
}
