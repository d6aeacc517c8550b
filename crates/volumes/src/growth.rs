//! Resizes a volume, and first moves its replicas off the disks on which it cannot grow (ADR 0128).

use crate::{
    creation::{both, check_size},
    moves::observe::serving_engine,
    overcommit, provisioning, settings,
    trash::room,
};
use holdfast_api::types::{ApiResult, ErrorBody, ErrorCode, Expect, Reason, ResizeVolume};
use holdfast_cluster::{
    Cluster, PendingGrowths, RoomFacts,
    api::{errors, preconditions},
    runner::Retry,
};
use holdfast_meta::{
    Catalogue, Command, MEMBERS_MAX, ProposeError, ReplicaMember, SettingsPatch, Volume,
    VolumeName,
    placement::{Fit, Need},
};
use holdfast_types::{ReplicaId, VolumeId};
use std::{pin::pin, time::Duration};
use tokio::{
    sync::{oneshot, watch},
    time::{Instant, timeout, timeout_at},
};

/// How long a request waits for moves. With its other steps, it stays within a client's timeout.
const REQUEST_MAX: Duration = Duration::from_secs(30);
/// How long its node goes on waiting. That is enough to copy a large replica.
const MOVES_MAX: Duration = Duration::from_secs(24 * 3600);
/// The timeout for the engine to apply a resize.
const RESIZE_MAX: Duration = Duration::from_secs(30);
const REPEAT: &str = "nothing else has changed; repeat the request when they have moved";
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A request that needs more room on the disks of a volume.
pub(crate) struct Growth {
    /// The volume as the request has found it.
    pub(crate) volume: Volume,
    pub(crate) expect: Expect,
    pub(crate) change: Change,
}

pub(crate) enum Change {
    Size(u64),
    /// A change of settings that reserves the volume's space.
    Settings(SettingsPatch),
}

/// Grows a volume. If it is attached, this waits for the engine to apply the new size.
pub async fn resize(
    cluster: &Cluster,
    name: &str,
    expect: &Expect,
    resize: ResizeVolume,
) -> ApiResult<Option<String>> {
    check_size(resize.size_bytes).map_err(|refusal| refusal.answer(cluster))?;
    let volume = preconditions::volume(cluster, name, expect).await?;
    let change = Change::Size(resize.size_bytes);
    let growth = Growth { volume: volume.clone(), expect: expect.clone(), change };
    Box::pin(growth.run(cluster)).await?;
    let overcommit = overcommit::overcommit_warning(cluster, volume.id, resize.size_bytes);
    Ok(both(overcommit, Some(wait_resized(cluster, &volume, resize.size_bytes).await.to_owned())))
}

/// Waits for the engine to apply the new size. Returns a notice of when clients will see it.
async fn wait_resized(cluster: &Cluster, volume: &Volume, size_bytes: u64) -> &'static str {
    let Some(attached) = volume.attached else {
        return "the new size takes effect when the volume is attached";
    };
    let mut retry = Retry::every(POLL_INTERVAL).within(RESIZE_MAX);
    while retry.next().await {
        let engine = serving_engine(cluster, attached.node, volume.id.first_stripe()).await;
        if engine.is_some_and(|it| it.size_bytes >= size_bytes) {
            return "NBD clients see the new size when they connect again";
        }
    }
    "the new size takes effect when the volume's engine is serving again"
}

impl Growth {
    /// Makes the change. If some of the volume's disks lack the room and others have it, the replicas
    /// move first. Nothing moves unless all of them then fit.
    ///
    /// A resize outlasts its request, because the planner may move the replicas of the smaller volume
    /// back. A change of settings does not, because it could undo a later request to another node.
    pub(crate) async fn run(self, cluster: &Cluster) -> ApiResult<()> {
        let refusal = match self.apply(cluster, &self.volume).await {
            Err(refusal) if refusal.reason == Reason::NoPlace => refusal,
            decided => return decided,
        };
        let (cluster, name) = (cluster.clone(), self.volume.name.clone());
        let Change::Size(size_bytes) = self.change else {
            // A task continues if the client disconnects, so that a failure releases its claims.
            let task = tokio::spawn(async move {
                self.move_and_apply(&cluster, refusal, REQUEST_MAX, std::future::pending()).await
            });
            return task.await.unwrap_or_else(|_| Err(moving(&name, REPEAT)));
        };
        // A resize that cannot fit must not replace the pending one.
        let (_, after) = self.outcome(&cluster.catalogue())?;
        let facts = Box::pin(room::observe(&cluster, &[], after.settings.reserve)).await;
        fit(&facts, &after).ok_or_else(|| refusal.clone())?;
        let turn = register(&mut cluster.growths.lock(), self.volume.id, size_bytes);
        let (mut own_turn, (mut answer, answered)) = (turn.clone(), oneshot::channel());
        tokio::spawn(async move {
            let dismissal = async {
                let _ = own_turn.changed().await;
                answer.closed().await;
            };
            let result = self.move_and_apply(&cluster, refusal, MOVES_MAX, dismissal).await;
            // Nobody waits for the answer any more, and no other resize has replaced this one.
            if let (Err(Err(error)), Ok(_)) = (answer.send(result), own_turn.has_changed()) {
                let name = &self.volume.name;
                cluster
                    .events
                    .record(format!("volume {name}: cannot be resized: {}", error.message));
            }
        });
        if let Ok(Ok(result)) = timeout(REQUEST_MAX, answered).await {
            return result;
        }
        let confirm =
            "the change takes effect when they have moved; repeat the request to confirm that";
        Err(moving(&name, if turn.has_changed().is_ok() { confirm } else { REPEAT }))
    }

    /// The volume in `catalogue`, and what the change would make of it. This fails if the change would
    /// undo a setting that has changed since the request.
    fn outcome(&self, catalogue: &Catalogue) -> ApiResult<(Volume, Volume)> {
        let Volume { id, name, settings, .. } = &self.volume;
        let now = catalogue.volume(*id).ok_or_else(|| errors::no_volume(name.as_str()))?;
        let mut after = now.clone();
        match &self.change {
            Change::Size(size_bytes) => after.size_bytes = *size_bytes,
            Change::Settings(patch) => patch.apply_to(&mut after.settings),
        }
        let mut with_later_changes = after.settings.clone();
        SettingsPatch::between(settings, &now.settings).apply_to(&mut with_later_changes);
        if with_later_changes != after.settings {
            let message = format!("a later request has changed the same settings of volume {name}");
            return Err(ErrorBody::new(ErrorCode::Conflict, message, "").because(Reason::Overtaken));
        }
        Ok((now.clone(), after))
    }

    async fn apply(&self, cluster: &Cluster, volume: &Volume) -> ApiResult<()> {
        let expect = &self.expect;
        let resize = match &self.change {
            Change::Size(size_bytes) => {
                Command::Resize { volume: volume.id, size_bytes: *size_bytes }
            }
            Change::Settings(patch) => {
                return settings::apply(cluster, volume, expect, patch.clone()).await;
            }
        };
        match volume.settings.reserve {
            true => provisioning::claim_and_propose(cluster, volume, expect, resize).await,
            false => preconditions::propose(cluster, volume, expect, resize).await.map(drop),
        }
    }

    /// The `dismissal` never interrupts the change itself, which must release its claims if it fails.
    async fn move_and_apply(
        &self,
        cluster: &Cluster,
        mut refusal: ErrorBody,
        limit: Duration,
        dismissal: impl Future<Output = ()>,
    ) -> ApiResult<()> {
        let (deadline, mut dismissal) = (Instant::now() + limit, pin!(dismissal));
        // Each round moves one replica of each stripe, and a cancelled move may need another.
        let mut rounds = Retry::every(POLL_INTERVAL).at_most(2 * MEMBERS_MAX);
        while rounds.next().await {
            let (_, after) = self.outcome(&cluster.catalogue())?;
            let has_moved = tokio::select! {
                biased;
                () = &mut dismissal => false,
                has_moved = move_replicas(cluster, &after, deadline) => has_moved?,
            };
            if !has_moved {
                break;
            }
            errors::catch_up(cluster).await?;
            let (now, _) = self.outcome(&cluster.catalogue())?;
            refusal = match self.apply(cluster, &now).await {
                Err(refusal) if refusal.reason == Reason::NoPlace => refusal,
                decided => return decided,
            };
        }
        Err(refusal)
    }
}

fn moving(name: &VolumeName, remedy: &str) -> ErrorBody {
    let message = format!("replicas of volume {name} are moving to disks that have the room");
    ErrorBody::new(ErrorCode::Conflict, message, remedy).because(Reason::InProgress)
}

/// Replaces a volume's pending resize, unless that leads to a larger size. The returned channel is open
/// for as long as this resize is the pending one. Any other lasts only as long as its request waits.
fn register(
    pending: &mut PendingGrowths,
    volume: VolumeId,
    size_bytes: u64,
) -> watch::Receiver<()> {
    let (sender, turn) = watch::channel(());
    pending.retain(|_, (_, sender)| !sender.is_closed());
    if pending.get(&volume).is_none_or(|(other, _)| *other <= size_bytes) {
        pending.insert(volume, (size_bytes, sender));
    }
    turn
}

/// Starts one round of moves, and waits for its end. Returns `false` if no move would help.
async fn move_replicas(cluster: &Cluster, after: &Volume, until: Instant) -> ApiResult<bool> {
    let facts = Box::pin(room::observe(cluster, &[], after.settings.reserve)).await;
    let Some(commands) = plan(&facts, after) else { return Ok(false) };
    for command in commands {
        match cluster.propose(command).await {
            // The set has changed, so the next round plans again.
            Ok(_) | Err(ProposeError::Rejected(_)) => {}
            Err(error) => return Err(errors::refused(cluster, error)),
        }
    }
    let mut catalogues = cluster.meta.catalogue();
    let moved = catalogues.wait_for(|now| !now.volume(after.id).is_some_and(is_moving));
    timeout_at(until, moved).await.map(|_| true).map_err(|_| moving(&after.name, REPEAT))
}

/// Whether a volume could become `after`, perhaps after moves or with the trash's space.
pub(crate) async fn could_reserve(cluster: &Cluster, after: &Volume) -> bool {
    let patience =
        |facts: &RoomFacts, most| if fit(facts, after).is_some() { Duration::ZERO } else { most };
    let facts = Box::pin(RoomFacts::settled(|| room::observe(cluster, &[], true), patience)).await;
    fit(&facts, after).is_some()
}

/// How the volume would become `after`. Both a claim and a move need a majority of each stripe's voters.
fn fit(facts: &RoomFacts, after: &Volume) -> Option<Fit> {
    let mut volume = facts.catalogue.volume(after.id)?.clone();
    volume.settings.rules.clone_from(&after.settings.rules);
    let has_majority = volume.stripes.iter().map(|it| &it.set.members).all(|voters| {
        2 * voters.iter().filter(|it| facts.observed.disks.contains_key(&it.disk)).count()
            > voters.len()
    });
    let (size_bytes, reserve) = (after.size_bytes, after.settings.reserve);
    let need = Need::Growth { volume: &volume, size_bytes, reserve };
    facts.room().fit(need).ok().filter(|_| has_majority)
}

fn is_moving(volume: &Volume) -> bool {
    volume.stripes.iter().any(|it| !it.replica_moves.is_empty())
}

/// The commands that start the first move of each stripe. There are none while earlier moves
/// last. It returns `None` if no move would help.
fn plan(facts: &RoomFacts, after: &Volume) -> Option<Vec<Command>> {
    let (catalogue, moves) = (&facts.catalogue, fit(facts, after)?.moves);
    let volume = catalogue.volume(after.id)?;
    if is_moving(volume) {
        return Some(Vec::new());
    }
    let commands = volume.stripes().filter_map(|record| {
        let &(stripe, from, to) = moves.iter().find(|it| it.0 == record.id)?;
        let (old, generation) =
            (record.set.members.iter().find(|it| it.disk == from)?, record.set.generation);
        let member = ReplicaMember { replica: ReplicaId::random(), disk: to, ready: false, ..*old };
        Some(match catalogue.part(to)?.drive.node == old.node {
            true => Command::MoveWithinNode { stripe, generation, member },
            false => Command::MoveReplica { stripe, generation, replica: old.replica, to },
        })
    });
    Some(Vec::from_iter(commands)).filter(|it| !it.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_fixtures::{VOLUME, after};

    fn growth(change: Change) -> Growth {
        Growth { volume: after(&[]).1, expect: Expect::default(), change }
    }

    fn patch(replicas: Option<u8>, keep_local: Option<bool>) -> SettingsPatch {
        let counts = replicas.map(|it| (it, Some(1)));
        SettingsPatch { counts, keep_local, ..SettingsPatch::default() }
    }

    #[test]
    fn a_newer_growth_replaces_an_older_one_unless_that_is_larger() {
        for (older, newer, is_replaced) in [(2, 2, true), (2, 3, true), (2, 1, false)] {
            let mut pending = PendingGrowths::new();
            let turns = [older, newer].map(|it| register(&mut pending, VOLUME, it));
            let are_pending = turns.map(|it| it.has_changed().is_ok());
            assert_eq!(are_pending, [!is_replaced, is_replaced], "{older}, then {newer}");
            let later = register(&mut pending, VOLUME, 1);
            assert!(later.has_changed().is_ok(), "a growth that has ended replaces nothing");
        }
    }

    #[test]
    fn a_late_growth_does_not_undo_a_later_change() {
        let two_replicas = || Change::Settings(patch(Some(2), None));
        for (change, later, goes_ahead) in [
            (two_replicas(), patch(None, None), true),
            (two_replicas(), patch(Some(2), None), true),
            (two_replicas(), patch(None, Some(true)), true),
            (two_replicas(), patch(Some(1), None), false),
            (Change::Size(1 << 31), patch(Some(1), None), true),
        ] {
            let later = Command::ChangeSettings { volume: VOLUME, patch: Box::new(later) };
            let (catalogue, _) = after(std::slice::from_ref(&later));
            assert_eq!(growth(change).outcome(&catalogue).is_ok(), goes_ahead, "{later:?}");
        }
    }
}
