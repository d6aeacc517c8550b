//! Tests of crashed, partitioned, wiped and removed nodes.

use super::*;
use crate::store::{LogStore, MetaStore};
use holdfast_testkit::assert_matches;
use openraft::storage::RaftLogStorage as _;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_is_elected_after_the_leader_stops() {
    let (_world, mut hosts) = registered(3, 1).await;
    let leader = leader_of(&hosts.iter().collect::<Vec<_>>()).await.id;
    let at = hosts.iter().position(|host| host.id == leader).unwrap();
    let before = hosts[at].status().term;
    hosts[at].stop().await;
    let mut dead = hosts.remove(at);
    for (number, host) in (10..).zip(&hosts) {
        propose(host, mark(number)).await.unwrap();
    }
    assert!(hosts[0].status().term > before);
    dead.go(&[]).await;
    assert_eq!(dead.current_marks().await, [10, 11]);
}

/// The third voter refuses until its lease ends, so the successor needs the leader's own vote.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_hands_over_votes_during_its_lease() {
    let (_world, hosts) = registered(3, 1).await;
    let leader = leader_of(&hosts.iter().collect::<Vec<_>>()).await;
    let next = hosts.iter().find(|host| host.id != leader.id).unwrap();
    propose(leader, mark(1)).await.unwrap();
    leader.group().inner.is_handing_over.store(true, std::sync::atomic::Ordering::SeqCst);
    let metrics = leader.group().inner.metrics();
    let vote = crate::raft::Vote::new(metrics.current_term + 100, crate::raft::RaftId(next.id));
    // This log is at least as long as the leader's, even after another election.
    let last = crate::raft::LogId { leader_id: vote.leader_id, index: 1000 };
    let request = message::GroupRequest::Vote { vote: vote.into(), last: Some(last.into()) };
    let shared = &next.group().inner.shared;
    let answer = shared.ask(Some(leader.id), &leader.address, request, LONG).await;
    assert_matches!(answer, Ok(message::GroupResponse::Voted { granted: true, .. }));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_without_a_quorum_refuses_a_change_and_never_makes_it() {
    let (world, hosts) = registered(3, 1).await;
    let leader = leader_of(&hosts.iter().collect::<Vec<_>>()).await;
    // No other leader can be elected, so an appended entry would be committed later.
    for host in &hosts {
        host.group().inner.abstain(elections::Abstention::Resigned, true);
    }
    world.isolate(leader, &hosts.iter().filter(|host| host.id != leader.id).collect::<Vec<_>>());
    until("the lease to end", || leader.status().quorum_silent_ms > Some(1200)).await;
    let refused = leader.group().propose(mark(1), Duration::from_millis(300)).await;
    assert_matches!(refused, Err(ProposeError::Unavailable(_)));
    world.heal();
    propose(leader, mark(2)).await.unwrap();
    assert_eq!(leader.current_marks().await, [2]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn voters_with_slow_disks_elect_a_leader() {
    for slow in [1, 2] {
        let (_world, mut hosts) = registered(3, 1).await;
        let leader = leader_of(&hosts.iter().collect::<Vec<_>>()).await.id;
        let mut leader = hosts.remove(hosts.iter().position(|host| host.id == leader).unwrap());
        for host in &hosts[..slow] {
            host.group().inner.store.space_gate().delay_flushes(Duration::from_millis(250));
        }
        leader.stop().await;
        propose(&hosts[0], mark(10)).await.unwrap();
        assert_eq!(hosts[1].current_marks().await, [10]);
    }
}

/// The other voter cannot win, and its campaigns must not keep raising the term.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_voter_with_the_longer_log_is_elected_whichever_disks_are_slow() {
    for slow in [0..1, 1..2, 0..2] {
        let (world, mut hosts) = registered(3, 1).await;
        let leader = leader_of(&hosts.iter().collect::<Vec<_>>()).await.id;
        let mut leader = hosts.remove(hosts.iter().position(|host| host.id == leader).unwrap());
        world.isolate(&hosts[1], &[&leader, &hosts[0]]);
        propose(&hosts[0], mark(10)).await.unwrap();
        for host in &hosts[slow] {
            host.group().inner.store.space_gate().delay_flushes(Duration::from_millis(250));
        }
        leader.stop().await;
        world.heal();
        propose(&hosts[0], mark(11)).await.unwrap();
        assert_eq!(hosts[1].current_marks().await, [10, 11]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partitioned_node_catches_up_and_reads_nothing_stale() {
    let (world, hosts) = registered(3, 1).await;
    let all: Vec<&Host> = hosts.iter().collect();
    let leader = leader_of(&all).await;
    let others: Vec<&Host> = all.iter().copied().filter(|host| host.id != leader.id).collect();
    let (cut_off, witness) = (others[0], others[1]);
    world.isolate(cut_off, &[leader, witness]);
    propose(witness, mark(1)).await.unwrap();
    let short = Duration::from_millis(500);
    assert_matches!(cut_off.group().read_barrier(short).await, Err(ProposeError::Unavailable(_)));
    let unknown = cut_off.group().propose(mark(2), short).await;
    assert!(unknown.is_err(), "{unknown:?}");
    assert!(marks(cut_off.group()).is_empty());
    world.heal();
    assert!(cut_off.current_marks().await.contains(&1));

    // An isolated leader can neither commit nor serve a read barrier.
    let leader = leader_of(&all).await;
    let others: Vec<&Host> = all.iter().copied().filter(|host| host.id != leader.id).collect();
    world.isolate(leader, &others);
    propose(others[0], mark(3)).await.unwrap();
    assert_matches!(leader.group().read_barrier(short).await, Err(ProposeError::Unavailable(_)));
    let unknown = leader.group().propose(mark(4), short).await;
    assert!(unknown.is_err(), "{unknown:?}");
    world.heal();
    assert!(leader.current_marks().await.contains(&3));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_minority_cannot_commit() {
    let mut hosts = cluster(&Arc::default(), 3, 3).await;
    propose(&hosts[2], put_node(1)).await.unwrap();
    hosts[0].stop().await;
    hosts[1].stop().await;
    let none = hosts[2].group().propose(mark(1), Duration::from_secs(3)).await;
    assert_matches!(none, Err(ProposeError::Unknown | ProposeError::Unavailable(_)));
    assert!(marks(hosts[2].group()).is_empty());
    hosts[0].go(&[]).await;
    propose(&hosts[2], mark(2)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_commands_survive_a_restart_of_all_nodes() {
    let (_world, mut hosts) = registered(3, 1).await;
    for number in 1..=20 {
        propose(&hosts[number as usize % 3], mark(number)).await.unwrap();
    }
    let cluster = hosts[0].group().cluster();
    stop_all(&mut hosts).await;
    // Restart the nodes in reverse order and without seeds.
    for host in hosts.iter_mut().rev() {
        host.go(&[]).await;
    }
    for host in &hosts {
        part_of(host).await;
        assert_eq!(host.group().cluster(), cluster);
        assert_eq!(host.current_marks().await, (1..=20).collect::<Vec<_>>());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wiped_node_rejoins_as_a_learner_and_replaces_its_old_voter() {
    let mut hosts = cluster(&Arc::default(), 3, 3).await;
    let seeds = seeds(&hosts);
    for number in 1..=3 {
        propose(&hosts[0], put_node(number)).await.unwrap();
    }
    hosts[2].wipe(13).await;
    hosts[2].join(&seeds).await;
    all_see_voters(&hosts, &[1, 2, 13]).await;
    let old = hosts[2].group().catalogue().borrow().node_by_name("n3").unwrap().spec();
    propose(&hosts[2], Command::PutNode(NodeSpec { id: hosts[2].id, ..old })).await.unwrap();
    // The new node votes, so the group survives the loss of another.
    hosts[0].stop().await;
    propose(&hosts[2], mark(1)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removed_voter_is_replaced_and_cannot_rejoin() {
    let world = Arc::new(TestCluster::default());
    let mut hosts = cluster(&world, 3, 3).await;
    let mut spare = Host::new(&world, 4);
    spare.join(&seeds(&hosts)).await;
    for number in 1..=4 {
        propose(&hosts[0], put_node(number)).await.unwrap();
    }
    hosts[1].stop().await;
    hosts[0].group().remove_node(hosts[1].id, false, LONG).await.unwrap();
    until_voters(&hosts[0], &[1, 3, 4]).await;
    assert!(hosts[0].group().catalogue().borrow().node(hosts[1].id).is_none());
    // Removal is idempotent.
    hosts[0].group().remove_node(hosts[1].id, false, LONG).await.unwrap();

    hosts[1].go(&[]).await;
    until("the node to learn of its removal", || hosts[1].status().failed.is_some()).await;
    let failed = hosts[1].status().failed.unwrap();
    assert!(failed.contains("removed"), "{failed}");
    // The removed node can neither disrupt the group by campaigning nor rejoin.
    propose(&spare, mark(1)).await.unwrap();
    let vote = crate::raft::Vote::new(1_000_000, crate::raft::RaftId(hosts[1].id)).into();
    let join = message::GroupRequest::Join { address: hosts[1].address.clone() };
    for request in [message::GroupRequest::Vote { vote, last: None }, join] {
        let shared = &hosts[1].group().inner.shared;
        let answer = shared.ask(Some(spare.id), &spare.address, request, LONG).await;
        let error = answer.expect_err("a removed node must be refused").to_string();
        assert!(error.contains("removed"), "{error}");
    }
    assert!(spare.status().term < 1_000_000);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_absent_voter_is_replaced_and_returns_as_a_learner() {
    let mut hosts = new_hosts(&Arc::default(), 4);
    let first_three = seeds(&hosts[..3]);
    for host in &mut hosts {
        host.replace_after_ms = 3000;
        host.go(&first_three).await;
        if host.id == NodeId::from_u128(3) {
            part_of(host).await;
        }
    }
    for host in &hosts {
        part_of(host).await;
        until_voters(host, &[1, 2, 3]).await;
    }
    let leader = leader_of(&hosts.iter().collect::<Vec<_>>()).await.id;
    let at = (0..3).find(|at| hosts[*at].id != leader).unwrap();
    let mut gone = hosts.remove(at);
    gone.stop().await;
    let left: Vec<u128> = (1..=4).filter(|n| NodeId::from_u128(*n) != gone.id).collect();
    until_voters(&hosts[0], &left).await;
    gone.join(&[]).await;
    propose(&gone, put_node(1)).await.unwrap();
    until("a learner", || gone.status().learners.contains(&gone.id)).await;
    until_voters(&gone, &left).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_can_be_removed() {
    let (_world, hosts) = registered(3, 3).await;
    let all: Vec<&Host> = hosts.iter().collect();
    let leader = leader_of(&all).await;
    let others: Vec<&Host> = all.iter().copied().filter(|host| host.id != leader.id).collect();
    others[0].group().remove_node(leader.id, false, LONG).await.unwrap();
    let two = |status: MetaStatus| status.voters.len() == 2 && !status.changing;
    until("two voters", || others.iter().all(|host| two(host.status()))).await;
    let next = leader_of(&others).await;
    assert_ne!(next.id, leader.id);
    propose(others[1], put_node(9)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_voter_can_remove_itself() {
    for (count, leads) in [(2, false), (2, true), (3, false), (3, true)] {
        let world = Arc::default();
        let hosts = cluster(&world, count, 3).await;
        for number in 1..=count {
            propose(&hosts[0], put_node(number)).await.unwrap();
        }
        all_see_voters(&hosts, &Vec::from_iter(1..=count)).await;
        let leader = leader_of(&hosts.iter().collect::<Vec<_>>()).await.id;
        let host = hosts.iter().find(|host| (host.id == leader) == leads).unwrap();
        let removed = host.group().remove_node(host.id, false, LONG).await;
        assert_eq!(removed, Ok(()), "{count} voters, leader: {leads}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_node_cannot_be_removed() {
    let (_world, hosts) = registered(1, 1).await;
    let last = hosts[0].group().remove_node(hosts[0].id, true, LONG).await;
    assert_matches!(last, Err(ProposeError::Rejected(_)));
}

/// The leader's responses are lost for a while, so the proposer retries.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retried_proposal_is_applied_once_and_returns_the_first_result() {
    let (world, hosts) = registered(3, 1).await;
    let all: Vec<&Host> = hosts.iter().collect();
    let leader = leader_of(&all).await;
    let proposer = all.iter().copied().find(|host| host.id != leader.id).unwrap();
    world.deaf.lock().insert(proposer.address.clone());
    let group = proposer.group().clone();
    // A second execution would be rejected, because the id would be taken.
    let create = first_volume();
    propose(leader, mark(1)).await.unwrap();
    let asked = tokio::spawn(async move { group.propose(create, LONG).await });
    until("the proposal to be applied", || {
        leader.group().catalogue().borrow().volumes().count() == 1
    })
    .await;
    world.deaf.lock().clear();
    assert_matches!(asked.await.unwrap(), Ok(CommandOutcome::Volume(_)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_behind_the_purged_log_gets_a_snapshot_in_chunks() {
    let mut hosts = new_hosts(&Arc::default(), 3);
    let seeds = seeds(&hosts);
    for host in &mut hosts {
        host.tuning =
            Tuning { snapshot_logs: 20, keep_logs: 5, snapshot_chunk_bytes: 1000, ..host.tuning };
        host.go(&seeds).await;
    }
    for host in &hosts {
        part_of(host).await;
    }
    propose(&hosts[0], put_node(1)).await.unwrap();
    hosts[2].stop().await;
    for number in 1..=100 {
        propose(&hosts[0], mark(number)).await.unwrap();
    }
    // Every possible leader has purged the log entries that host 3 needs.
    let metrics = |host: &Host| host.group().inner.metrics();
    for host in &hosts[..2] {
        until("purged", || metrics(host).purged.is_some_and(|purged| purged.index > 50)).await;
    }
    hosts[2].go(&[]).await;
    assert_eq!(hosts[2].current_marks().await, (1..=100).collect::<Vec<_>>());
    until("snapshot", || metrics(&hosts[2]).snapshot.is_some_and(|at| at.index > 50)).await;
    // The installed snapshot survives a restart.
    hosts[2].stop().await;
    hosts[2].go(&[]).await;
    assert_eq!(hosts[2].current_marks().await.len(), 100);
}

/// An earlier release could purge the log up to a snapshot that it never stored.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_with_a_log_gap_fetches_a_snapshot() {
    let (_world, mut hosts) = registered(3, 1).await;
    for number in 1..=5 {
        propose(&hosts[2], mark(number)).await.unwrap();
    }
    hosts[2].stop().await;
    let store = MetaStore::open(&hosts[2].dir.path().join("meta"), hosts[2].id).unwrap();
    let mut log = LogStore::alone(store.clone());
    let last = log.get_log_state().await.unwrap().last_log_id.unwrap();
    log.purge(last).await.unwrap();
    store.close();
    propose(&hosts[0], mark(6)).await.unwrap();

    hosts[2].go(&[]).await;
    assert_eq!(hosts[2].current_marks().await, (1..=6).collect::<Vec<_>>());
    // The repaired node contributes to the quorum again.
    hosts[0].stop().await;
    propose(&hosts[2], mark(7)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_survives_a_failed_write_or_flush() {
    let mut host = Host::new(&Arc::new(TestCluster::default()), 1);
    host.join(&[]).await;
    propose(&host, put_node(1)).await.unwrap();
    for (number, faults) in (1..).zip([1, 2, 3, 4, 5, 6, 7]) {
        let inner = &host.group().inner;
        let proposal = crate::raft::Proposal::new(*inner.applied.borrow(), mark(number));
        inner.store.space_gate().fail(faults);
        // `propose` would rightly refuse if a write in the background met the fault first.
        let answer = inner.propose_here(proposal, LONG).await;
        assert_matches!(answer, message::GroupResponse::Proposed { .. });
    }
    assert_eq!(host.status().failed, None);
    host.restart().await;
    assert_eq!(host.current_marks().await, (1..=7).collect::<Vec<_>>());
}

/// A lasting device failure is reported, and the other members continue meanwhile.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_blocks_during_a_long_failure_and_then_resumes() {
    let (_world, hosts) = registered(3, 1).await;
    hosts[1].group().inner.store.space_gate().fail(u32::MAX);
    propose(&hosts[0], mark(1)).await.unwrap();
    until("the fault to be reported", || hosts[1].status().failed.is_some()).await;
    let failed = hosts[1].status().failed.unwrap();
    assert!(failed.contains("unwritable") && failed.contains("injected"), "{failed}");
    propose(&hosts[0], mark(2)).await.unwrap();
    hosts[1].group().inner.store.space_gate().fail(0);
    until("the store to recover", || hosts[1].status().failed.is_none()).await;
    assert_eq!(hosts[1].current_marks().await, [1, 2]);
}

/// Raft publishes its metrics several times per change, which must not deadlock with their readers.
#[test]
fn choosing_a_successor_does_not_deadlock_raft() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let (_world, hosts) = runtime.block_on(marked(3));
    let leader = runtime.block_on(leader_of(&hosts.iter().collect::<Vec<_>>())).group().clone();
    let looking = leader.clone();
    let changes = runtime.spawn(async move {
        for number in 2..100 {
            leader.propose(mark(number), LONG).await.unwrap();
        }
    });
    let (found, result) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let mut any = false;
        while !changes.is_finished() {
            any |= looking.inner.successor().is_some();
        }
        found.send(any)
    });
    let result = result.recv_timeout(LONG);
    // The runtime's threads may be deadlocked, so do not wait for them.
    runtime.shutdown_background();
    assert_eq!(result, Ok(true));
}
