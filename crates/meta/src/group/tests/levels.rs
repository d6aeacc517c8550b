//! Feature levels in groups whose hosts answer as earlier releases do.

use super::*;
use crate::group::message::{self, Envelope, GroupRequest, GroupResponse, RefusalReason};
use crate::{BlockReason, SchedulingState};
use FeatureLevel as Level;

/// The answer of a release of `level` to a request that it cannot decode.
pub(super) fn rejection(level: Level, request: &[u8]) -> Option<Vec<u8>> {
    let envelope: Envelope = message::decode(Incarnation::strip_from(request).ok()?.1).ok()?;
    let needed = match envelope.request {
        GroupRequest::Support => Level::V3,
        other => other.minimum_level(),
    };
    let malformed = RefusalReason::Malformed("unknown variant".to_owned());
    (needed > level).then(|| message::encode(&GroupResponse::Refused(malformed)))
}

impl Host {
    fn runs(&self, level: Level) {
        self.world.releases.lock().insert(self.address.clone(), level);
    }

    fn level(&self) -> Level {
        self.group().catalogue().borrow().feature_level()
    }
}

/// Three registered nodes, of which the third runs a release of `level`. The first one leads.
async fn mixed(level: Level, policy: LevelPolicy) -> Vec<Host> {
    let mut hosts = new_hosts(&Arc::default(), 3);
    hosts[2].runs(level);
    let first = [hosts[0].address.clone()];
    for host in &mut hosts {
        (host.voters, host.level_policy) = (Some(1), policy);
    }
    // Imitate a cluster that an earlier release formed.
    hosts[0].tuning.raises_at_formation = false;
    hosts[0].level_policy = LevelPolicy::Manual;
    for (number, host) in (1..).zip(&mut hosts) {
        host.join(&first).await;
        propose(host, put_node(number)).await.unwrap();
    }
    hosts[0].level_policy = policy;
    restart(&mut hosts[0]).await;
    propose(&hosts[0], mark(1)).await.unwrap();
    hosts
}

async fn restart(host: &mut Host) {
    host.stop().await;
    host.start().await;
    part_of(host).await;
}

fn cordon() -> Command {
    Command::SetSchedulingState { node: NodeId::from_u128(2), state: SchedulingState::Draining }
}

fn drain() -> Command {
    Command::DrainDisk { drive: DiskId::from_u128(1).drive(), draining: true }
}

#[track_caller]
fn blockers<T: std::fmt::Debug>(result: Result<T, ProposeError>) -> Vec<(String, BlockReason)> {
    let Err(ProposeError::Level(blocked)) = result else { panic!("{result:?}") };
    blocked.blockers.into_iter().map(|blocker| (blocker.name, blocker.reason)).collect()
}

fn n3(reason: BlockReason) -> [(String, BlockReason); 1] {
    [("n3".to_owned(), reason)]
}

async fn raise(host: &Host, without: &[u128]) -> Result<(), ProposeError> {
    host.group().raise_level(without.iter().copied().map(NodeId::from_u128).collect(), LONG).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_cluster_has_the_newest_level_when_it_is_formed_even_with_the_manual_policy() {
    let mut hosts = new_hosts(&Arc::default(), 3);
    let seeds = seeds(&hosts);
    for host in &mut hosts {
        host.level_policy = LevelPolicy::Manual;
        host.go(&seeds).await;
    }
    for host in &hosts {
        part_of(host).await;
        assert_eq!(host.level(), Level::NEWEST);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_node_blocks_new_commands_whether_it_is_up_or_down() {
    let mut hosts = mixed(Level::V1, LevelPolicy::Auto).await;
    assert_eq!(blockers(propose(&hosts[1], cordon()).await), n3(BlockReason::Older(Level::V1)));
    hosts[2].stop().await;
    assert_eq!(blockers(propose(&hosts[1], cordon()).await), n3(BlockReason::Unreachable));
    propose(&hosts[1], mark(2)).await.unwrap();
    assert_eq!(hosts[0].level(), Level::V1);

    hosts[2].runs(Level::NEWEST);
    hosts[2].start().await;
    propose(&hosts[1], drain()).await.unwrap();
    until("the newest level on every node", || hosts.iter().all(|it| it.level() == Level::NEWEST))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn level_2_outlasts_a_node_that_is_down_and_a_restart() {
    let mut hosts = mixed(Level::V2, LevelPolicy::Auto).await;
    hosts[1].group().require_level(Level::V2, LONG).await.unwrap();
    assert_eq!(blockers(propose(&hosts[1], drain()).await), n3(BlockReason::Older(Level::V2)));
    hosts[2].stop().await;
    // The level follows first from the remembered report, and then from the catalogue's contents.
    propose(&hosts[1], cordon()).await.unwrap();
    restart(&mut hosts[1]).await;
    propose(&hosts[1], cordon()).await.unwrap();
    assert_eq!(blockers(propose(&hosts[1], drain()).await), n3(BlockReason::Unreachable));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_manual_policy_waits_for_the_command_and_allows_a_downgrade_until_then() {
    let hosts = mixed(Level::NEWEST, LevelPolicy::Manual).await;
    let manual = blockers(propose(&hosts[1], drain()).await);
    assert_eq!(manual.iter().filter(|(_, reason)| *reason == BlockReason::Manual).count(), 3);
    let timer = hosts[0].group().inner.raise_level_here(level::Trigger::Timer).await;
    assert!(matches!(timer, GroupResponse::LevelBlocked(_)), "{timer:?}");
    let smuggled = Command::RaiseFeatureLevel { level: Level::V3 };
    assert_eq!(blockers(propose(&hosts[1], smuggled).await), manual);

    // Node 3 is downgraded after reporting the newest level. It cannot be waived while it responds.
    hosts[2].runs(Level::V2);
    assert_eq!(blockers(raise(&hosts[1], &[3]).await), n3(BlockReason::Older(Level::V2)));
    hosts[2].runs(Level::NEWEST);
    raise(&hosts[1], &[]).await.unwrap();
    assert_eq!(hosts[1].level(), Level::NEWEST);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_has_not_registered_counts_until_the_operator_waives_it() {
    let hosts = mixed(Level::NEWEST, LevelPolicy::Manual).await;
    let mut late = Host::new(&hosts[0].world, 4);
    late.runs(Level::V2);
    late.join(&[hosts[0].address.clone()]).await;
    let named = |reason| [(late.id.to_string(), reason)];
    let (older, unreachable) =
        (named(BlockReason::Older(Level::V2)), named(BlockReason::Unreachable));
    assert_eq!(blockers(raise(&hosts[1], &[]).await), older);
    late.stop().await;
    assert_eq!(blockers(raise(&hosts[1], &[3]).await), unreachable);
    raise(&hosts[1], &[4]).await.unwrap();
    assert_eq!(hosts[0].level(), Level::NEWEST);
}

/// What the leader answers to a node of `level` that asks to join.
async fn join(leader: &Host, number: u128, level: Level) -> GroupResponse {
    let mut host = Host::new(&leader.world, number);
    host.runs(level);
    host.start().await;
    let request = GroupRequest::Join { address: host.address.clone() };
    let envelope = Envelope { from: host.id, cluster: leader.group().cluster(), request };
    let answer = leader.group().handle(level.max(Level::V2), message::encode(&envelope)).await;
    host.stop().await;
    message::decode(&answer).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_below_the_level_is_refused_with_the_reason() {
    let is_refused = |answer: &GroupResponse, level: &str| matches!(answer, GroupResponse::Refused(RefusalReason::Stopped(reason)) if reason.contains(level));
    let hosts = mixed(Level::NEWEST, LevelPolicy::Manual).await;
    propose(&hosts[0], cordon()).await.unwrap();
    let answer = join(&hosts[0], 4, Level::V1).await;
    assert!(is_refused(&answer, "feature level 2"), "{answer:?}");
    raise(&hosts[0], &[]).await.unwrap();
    let answer = join(&hosts[0], 5, Level::V2).await;
    assert!(is_refused(&answer, &format!("feature level {}", Level::NEWEST)), "{answer:?}");
    assert_eq!(hosts[0].status().addresses.len(), 3);
    assert_eq!(join(&hosts[0], 6, Level::NEWEST).await, GroupResponse::Joined);
}

#[test]
fn a_catalogue_of_a_later_release_is_not_supported() {
    let mut catalogue = Catalogue::default();
    let level = Level::new(Level::NEWEST.get() + 1);
    catalogue.apply(&Command::RaiseFeatureLevel { level }).unwrap();
    catalogue.apply(&Command::RaiseFeatureLevel { level: Level::V3 }).unwrap();
    assert_eq!(level::check_supported(&catalogue), Err(MetaError::LevelUnsupported(level)));
}
