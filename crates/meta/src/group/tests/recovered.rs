//! Tests of recovery after a permanent loss of quorum, and of old members that return.

use super::*;
use crate::{CatalogueExport, recover};
use holdfast_types::{Epoch, VolumeId};

const SOME_TIME: Duration = Duration::from_secs(1_800_000_000);

fn meta_dir(host: &Host) -> std::path::PathBuf {
    host.dir.path().join("meta")
}

/// Recovers the group from a stopped node's own store.
fn recover_from_its_store(host: &Host) -> Incarnation {
    let remains = recover::load(&meta_dir(host), host.id).unwrap().unwrap();
    recover::rebuild(&meta_dir(host), host.id, &remains.export, SOME_TIME).unwrap()
}

/// Starts the node, and restarts it if its group is superseded, as the daemon does.
async fn go_on(host: &mut Host) {
    host.go(&[]).await;
    if tokio::time::timeout(Duration::from_secs(3), host.group().is_superseded()).await.is_ok() {
        host.stop().await;
        host.go(&[]).await;
    }
    part_of(host).await;
}

async fn create_volume(host: &Host) -> Epoch {
    let id = VolumeId::from_u128(1);
    let node = NodeId::from_u128(1);
    propose(host, first_volume()).await.unwrap();
    propose(host, Command::attach(id, node)).await.unwrap();
    let grant = Command::GrantEpoch { volume: id, node, expected: Epoch::ZERO };
    let CommandOutcome::Volume(volume) = propose(host, grant).await.unwrap() else { panic!() };
    volume.epoch
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_survivor_is_recovered_and_the_other_nodes_join_it() {
    let (_world, mut hosts) = marked(3).await;
    let epoch = create_volume(&hosts[0]).await;
    hosts[0].group().read_barrier(LONG).await.unwrap();
    let cluster = hosts[0].group().cluster();
    stop_all(&mut hosts).await;
    let incarnation = recover_from_its_store(&hosts[0]);
    hosts[0].join(&[]).await;
    propose(&hosts[0], mark(2)).await.unwrap();
    let status = hosts[0].status();
    assert_eq!((status.cluster, status.incarnation), (cluster, incarnation));
    assert_eq!(marks(hosts[0].group()), [1, 2]);
    let volume = hosts[0].group().catalogue().borrow().volumes().next().unwrap().clone();
    assert!(volume.epoch.get() > epoch.get() + 1_000_000, "{volume:?}");

    // Start both at once, because together they are a majority of the old group.
    hosts[1].go(&[]).await;
    hosts[2].go(&[]).await;
    for host in &mut hosts[1..] {
        host.stop().await;
        go_on(host).await;
    }
    for host in &hosts {
        until_voters(host, &[1, 2, 3]).await;
        assert_eq!(host.current_marks().await, [1, 2]);
        assert_eq!(host.status().incarnation, incarnation);
    }
    hosts[0].stop().await;
    propose(&hosts[2], mark(3)).await.unwrap();
}

/// A learner never campaigns, so without discovery it would wait for its last leader indefinitely.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_running_learner_finds_the_recovered_group() {
    let (_world, mut hosts) = marked(3).await;
    let mut learner = Host::new(&hosts[0].world, 4);
    learner.join(&seeds(&hosts)).await;
    let leader = leader_of(&hosts.iter().collect::<Vec<_>>()).await.id;
    let at = hosts.iter().position(|host| host.id != leader).unwrap();
    stop_all(&mut hosts).await;
    recover_from_its_store(&hosts[at]);
    hosts[at].join(&[]).await;
    tokio::time::timeout(LONG, learner.group().is_superseded())
        .await
        .expect("the learner did not find the recovered group");
    learner.restart().await;
    propose(&learner, mark(2)).await.unwrap();
}

/// The old majority kept running and committing while the recovered node was partitioned.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_returning_old_majority_yields_to_the_recovered_group() {
    let (world, mut hosts) = marked(3).await;
    hosts[0].stop().await;
    let incarnation = recover_from_its_store(&hosts[0]);
    propose(&hosts[1], mark(2)).await.unwrap();
    world.isolate(&hosts[0], &[&hosts[1], &hosts[2]]);
    hosts[0].join(&[]).await;
    propose(&hosts[0], mark(3)).await.unwrap();
    propose(&hosts[1], mark(4)).await.unwrap();
    world.heal();
    for host in &mut hosts[1..] {
        let ended = tokio::time::timeout(LONG, host.group().is_superseded()).await;
        assert_eq!(ended.expect("the old group was not superseded in time"), MetaError::Superseded);
        assert!(host.status().failed.unwrap().contains("recovered"));
        host.restart().await;
        assert_eq!(host.status().incarnation, incarnation);
    }
    for host in &hosts {
        assert_eq!(host.current_marks().await, [1, 3]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_is_recovered_from_an_export_alone_and_admits_new_nodes() {
    let (world, mut hosts) = marked(3).await;
    let text = hosts[2].group().export("2026-12-22T21:50:43Z".to_owned()).unwrap().to_text();
    let export = CatalogueExport::from_text(&text).unwrap();
    assert_eq!(export.voters().len(), 3);
    stop_all(&mut hosts).await;
    hosts[0].dir = tempfile::tempdir().unwrap();
    assert!(recover::load(&meta_dir(&hosts[0]), hosts[0].id).unwrap().is_none());
    recover::rebuild(&meta_dir(&hosts[0]), hosts[0].id, &export, SOME_TIME).unwrap();
    hosts[0].join(&[]).await;
    let mut new = Host::new(&world, 9);
    new.join(&[hosts[0].address.clone()]).await;
    propose(&new, mark(2)).await.unwrap();
    assert_eq!(marks(new.group()), [1, 2]);
    // The node remembers its incarnation across a restart.
    new.restart().await;
    assert_eq!(new.status().incarnation, hosts[0].status().incarnation);
}

/// An operator may recover two nodes separately by mistake.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_higher_of_two_recovered_incarnations_wins() {
    let (_world, mut hosts) = marked(3).await;
    stop_all(&mut hosts).await;
    let first = recover_from_its_store(&hosts[0]);
    let second = recover_from_its_store(&hosts[1]);
    assert_ne!(first, second);
    for host in &mut hosts {
        // Recovered nodes can find each other only through their configured seeds.
        host.seeds = vec!["h1:1".to_owned(), "h2:1".to_owned()];
        host.go(&[]).await;
    }
    let later = first.max(second);
    for host in &mut hosts {
        if host.status().incarnation != later {
            tokio::time::timeout(LONG, host.group().is_superseded())
                .await
                .expect("the lower incarnation was not superseded in time");
            host.stop().await;
            host.go(&[]).await;
        }
        part_of(host).await;
    }
    for host in &hosts {
        until_voters(host, &[1, 2, 3]).await;
        assert_eq!(host.status().incarnation, later);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_voters_are_detected_before_a_recovery() {
    let (world, mut hosts) = marked(3).await;
    hosts[0].stop().await;
    let remains = recover::load(&meta_dir(&hosts[0]), hosts[0].id).unwrap().unwrap();
    let link: Arc<dyn Transport> =
        Arc::new(Link { world: world.clone(), address: hosts[0].address.clone() });
    let works =
        |answer: BTreeMap<NodeId, bool>| answer.into_values().filter(|works| *works).count();
    let answer = recover::probe_voters(link.clone(), hosts[0].id, &remains.export).await;
    assert_eq!((answer.len(), works(answer)), (2, 2), "the other two voters still have a quorum");
    hosts[1].stop().await;
    let leads_nobody = async || {
        let answer = recover::probe_voters(link.clone(), hosts[0].id, &remains.export).await;
        assert_eq!(answer.len(), 1);
        (works(answer) == 0).then_some(()).ok_or("it still works")
    };
    Wait::new(LONG, 0).until_ok("a lone voter", leads_nobody).await;
}

/// An operator tests the recovery of a backup on the same network.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovered_copy_does_not_disturb_a_working_group() {
    let (_world, mut hosts) = marked(3).await;
    hosts[0].stop().await;
    let mut copy = hosts[0].copy("copy:1");
    hosts[0].join(&[]).await;
    recover_from_its_store(&copy);
    copy.seeds = seeds(&hosts);
    let refused = copy.try_start().await.map(|_| ());
    assert!(matches!(refused, Err(MetaError::RunsTwice { .. })), "{refused:?}");
    propose(&hosts[1], mark(2)).await.unwrap();
    for host in &hosts {
        assert_eq!((host.status().incarnation, host.status().failed), (Incarnation::FIRST, None));
    }
}

/// A member of the old group, unaware of the recovery, sends a very high term.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn raft_messages_of_the_old_group_are_refused() {
    let (_world, mut hosts) = marked(1).await;
    let cluster = hosts[0].group().cluster();
    hosts[0].stop().await;
    let incarnation = recover_from_its_store(&hosts[0]);
    hosts[0].join(&[]).await;
    let from = NodeId::from_u128(2);
    let vote = crate::raft::Vote::new_committed(1_000_000, crate::raft::RaftId(from)).into();
    for request in [
        message::GroupRequest::Vote { vote, last: None },
        message::GroupRequest::Append { vote, prev: None, entries: vec![], commit: None },
        message::GroupRequest::Join { address: "h2:1".to_owned() },
    ] {
        let envelope = message::Envelope { from, cluster, request };
        let answer =
            hosts[0].group().handle(FeatureLevel::NEWEST, message::encode(&envelope)).await;
        let (said, answer) = Incarnation::strip_from(&answer).unwrap();
        let answer: message::GroupResponse = message::decode(answer).unwrap();
        assert_eq!(answer, message::GroupResponse::Refused(message::RefusalReason::Superseded));
        assert_eq!(said, incarnation);
    }
    assert!(hosts[0].status().term < 1_000_000);
}
