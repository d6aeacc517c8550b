//! What a restore costs the trash (ADR 0105).

use super::{Opened, conflict, stored::Stored};
use crate::backups::detached;
use futures_util::future::join_all;
use holdfast_api::types::{DisplacedVolume, ErrorBody, Reason, RestoreVolume};
use holdfast_backup::{Point, Timeline};
use holdfast_cluster::{
    Cluster, Scope,
    peer::{PeerQuery, PeerResponse, SpaceQuery, SpaceResponse},
};
use holdfast_local::space::by_drive;
use holdfast_meta::{Catalogue, ReplicaState, StripeRef, Volume};
use holdfast_replica::Deletion;
use holdfast_types::{ReplicaId, VolumeId, advice};
use holdfast_volumes::{
    creation,
    trash::forecast::{self, Displaced},
};
use std::{collections::BTreeSet, time::Duration};

/// How long a disk may take to find a volume's changes. It first applies its log, for up to 4 s.
const COMPARE_MAX: Duration = Duration::from_secs(8);

/// The effect of one restore on the trash.
#[derive(Default)]
pub(super) struct Cost {
    /// The volumes that may have to give way.
    pub(super) displaced: Vec<DisplacedVolume>,
    /// The volumes in the trash that the restore passes over, and that may have later changes.
    newer: BTreeSet<VolumeId>,
}

impl Cost {
    /// Plans the volume `new`, and fails if it could not be created. It changes nothing.
    /// `is_reserved` says whether the restore will go on to reserve its space.
    pub(super) async fn of(
        opened: &Opened<'_>,
        (stored, point): (&Stored, &Point),
        (request, is_reserved): (&RestoreVolume, bool),
        new: &creation::Request,
    ) -> Result<Self, ErrorBody> {
        let (cluster, security) = (opened.cluster, &opened.backups.targets.security);
        let replicas = match Box::pin(creation::rehearse(cluster, security, new)).await {
            // A concurrent request has taken the name, which the creation examines.
            Err(error) if error.reason == Reason::Exists => return Ok(Self::default()),
            planned => planned.map(|it| [vec![it.volume.members], it.further].concat())?,
        };
        let catalogue = cluster.catalogue();
        if catalogue.trash().next().is_none() {
            return Ok(Self::default());
        }
        let related: Vec<_> =
            catalogue.trash().filter(|it| is_passed_over(stored, request, it)).collect();
        let compared: Vec<_> =
            related.iter().map(|it| has_later_changes(opened, stored, it)).collect();
        let newer = related.iter().zip(join_all(compared).await).filter(|it| it.1);
        let newer: BTreeSet<_> = newer.map(|(it, _)| it.id).collect();

        let scope = Scope::everything(replicas.iter().flatten().map(|it| it.node));
        let spaces = by_drive(cluster.disk_space(&scope).await);
        let limits = cluster.rules.fill_limits;
        let silent = silent_voters(cluster, &related).await;
        let (all, stripes) = (replicas.concat(), replicas.len().max(1) as u64);
        let forecast = |bytes: u64| {
            forecast::displaced(&catalogue, (&all, bytes / stripes), &spaces, limits, &silent)
        };
        let reserved_bytes = is_reserved.then_some(new.create.size_bytes);
        Ok(Self {
            displaced: displaced(forecast, point.data_bytes(), reserved_bytes, &newer),
            newer,
        })
    }

    /// Refuses a restore that would cost the last copy of later changes, unless the request accepts
    /// that. The cost is only an estimate, so the restore must spare the returned volumes afterwards.
    pub(super) fn accept(
        &self,
        catalogue: &Catalogue,
        request: &RestoreVolume,
    ) -> Result<BTreeSet<VolumeId>, ErrorBody> {
        if request.accept_data_loss {
            return Ok(BTreeSet::new());
        }
        let Some(lost) = self.displaced.iter().rfind(|it| it.is_last_copy && it.has_later_changes)
        else {
            return Ok(self.newer.clone());
        };
        let message = format!(
            "the restore needs the space of the deleted volume {} ({}), whose last copy in the trash \
             may have changes that no backup has",
            lost.name, lost.id
        );
        let volume = catalogue.trash().find(|it| it.id.to_string() == lost.id);
        let stay = volume.and_then(Volume::stay_in_trash);
        let remedy = format!(
            "bring that volume back (`{}`), add space, or give its changes up with \
             --accept-data-loss or `{}`",
            advice::undelete(&lost.id),
            advice::purge(&lost.id, &stay)
        );
        Err(conflict(message, remedy).because(Reason::WouldLoseData))
    }
}

/// The volumes that give way to the data, and then to the reservation. The restored volume returns
/// thin if its reservation would cost the last copy of later changes.
fn displaced<'a>(
    forecast: impl Fn(u64) -> Vec<Displaced<'a>>,
    data_bytes: u64,
    reserved_bytes: Option<u64>,
    newer: &BTreeSet<VolumeId>,
) -> Vec<DisplacedVolume> {
    let mut all = forecast(data_bytes);
    if let Some(mut reserved) = reserved_bytes.map(forecast) {
        reserved.retain(|it| !(it.is_last_copy && newer.contains(&it.volume.id)));
        all.retain(|it| reserved.iter().all(|other| other.volume.id != it.volume.id));
        all.extend(reserved);
        all.sort_by_key(|it| it.volume.trash_entry().map(|entry| entry.number));
    }
    let describe = |Displaced { volume, is_last_copy }| DisplacedVolume {
        name: volume.name.to_string(),
        id: volume.id.to_string(),
        is_last_copy,
        has_later_changes: newer.contains(&volume.id),
    };
    all.into_iter().map(describe).collect()
}

/// The voters of `volumes` that do not answer, or are not intact.
async fn silent_voters(cluster: &Cluster, volumes: &[&Volume]) -> BTreeSet<ReplicaId> {
    let stripes = || volumes.iter().flat_map(|it| it.stripes());
    let asked: Vec<_> =
        stripes().map(|it| cluster.replica_states(it.id, it.set.members.clone())).collect();
    let states = join_all(asked).await.concat();
    let voters = stripes().flat_map(|it| &it.get().set.members).map(|it| it.replica);
    voters.filter(|id| !states.iter().any(|it| it.replica == *id && it.intact)).collect()
}

/// Whether the trash has a volume for whose sake [`Cost::accept`] may refuse the request.
pub(super) fn may_be_refused(
    catalogue: &Catalogue,
    stored: &Stored,
    asked: &RestoreVolume,
) -> bool {
    !asked.accept_data_loss && catalogue.trash().any(|it| is_passed_over(stored, asked, it))
}

fn is_passed_over(stored: &Stored, request: &RestoreVolume, volume: &Volume) -> bool {
    is_related(stored, volume)
        || request.name.as_deref() == Some(volume.name.as_str())
        || request.keep_deleted.contains(&volume.id.to_string())
}

/// Whether a volume in the trash is the source of `stored`, or has its name.
pub(super) fn is_related(stored: &Stored, volume: &Volume) -> bool {
    volume.name.as_str() == stored.name()
        || volume.repository(&stored.target) == stored.timeline.id()
}

/// Whether a volume in the trash may have data that its target lacks. Any doubt counts as a change.
async fn has_later_changes(opened: &Opened<'_>, stored: &Stored, volume: &Volume) -> bool {
    let (cluster, id) = (opened.cluster, volume.repository(&opened.name));
    let is_same = id == stored.timeline.id();
    let other = if is_same { None } else { opened.find(&id.to_string(), |_| true).await.ok() };
    let own = other.as_ref().or(is_same.then_some(stored)).map(|it| &it.timeline);
    if own.is_some_and(|it| detached::is_shipped(volume, it)) {
        return false;
    }
    let compared: Vec<_> = volume.stripes().map(|it| has_no_own_data(cluster, it)).collect();
    !has_stored_base(&cluster.catalogue(), volume, own) || join_all(compared).await.contains(&false)
}

/// Whether the volume's `own` stored volume has its newest snapshot. The volume's own data is what it
/// does not share with that snapshot.
fn has_stored_base(catalogue: &Catalogue, volume: &Volume, own: Option<&Timeline>) -> bool {
    let all = catalogue.snapshots_of(volume.id).map(|it| (it.lsn().is_none(), it.lsn(), it.id));
    let Some((.., newest)) = all.max() else { return volume.origin.is_none() };
    own.is_some_and(|Timeline { root, .. }| {
        root.listed().iter().any(|it| it.snapshot == newest && !root.is_damaged(it))
    })
}

/// Whether a majority of the voters has applied its whole log, and holds no data beyond its snapshots.
async fn has_no_own_data(cluster: &Cluster, stripe: StripeRef<'_>) -> bool {
    let states = cluster.replica_states(stripe.id, stripe.set.members.clone()).await;
    let ask = async |node, disk| {
        let deletion = Deletion { heads: vec![stripe.id], ..Deletion::default() };
        let query = PeerQuery::SharedSpace(SpaceQuery::Freed(disk, deletion));
        let answer = tokio::time::timeout(COMPARE_MAX, cluster.query(node, query, COMPARE_MAX));
        matches!(answer.await, Ok(Ok(PeerResponse::SharedSpace(SpaceResponse::Bytes(Some(0))))))
    };
    let settled = stripe.set.members.iter().filter(|it| is_settled(&states, it.replica));
    let asked: Vec<_> = settled.map(|it| ask(it.node, it.disk)).collect();
    is_unanimous_majority(&join_all(asked).await, stripe.set.members.len())
}

fn is_settled(states: &[ReplicaState], replica: ReplicaId) -> bool {
    states.iter().any(|it| it.replica == replica && it.intact && it.commit == it.last)
}

fn is_unanimous_majority(answers: &[bool], voters: usize) -> bool {
    2 * answers.len() > voters && !answers.contains(&false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_must_answer_and_nobody_may_disagree() {
        for (answers, voters, expected) in [
            (&[true, true][..], 3, true),
            (&[true, true, false], 3, false),
            (&[true], 2, false),
            (&[], 0, false),
        ] {
            assert_eq!(is_unanimous_majority(answers, voters), expected);
        }
    }
}
