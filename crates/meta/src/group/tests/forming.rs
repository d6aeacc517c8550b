//! Tests of forming and joining clusters.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_node_is_a_cluster() {
    let mut host = Host::new(&Arc::default(), 1);
    let group = host.start().await;
    assert_eq!(group.cluster(), None);
    group.form_or_join(vec![]).await.unwrap();
    let cluster = group.cluster().unwrap();
    assert_eq!(group.catalogue().borrow().cluster(), Some(cluster));
    let node = propose(&host, put_node(1)).await.unwrap();
    assert!(matches!(node, CommandOutcome::Node(_)));
    let again = propose(&host, Command::InitCluster { cluster: ClusterId::from_u128(9) }).await;
    assert_eq!(again, Err(ProposeError::Rejected(Rejected::Cluster(cluster))));
    host.stop().await;

    let group = host.start().await;
    assert_eq!(group.cluster(), Some(cluster));
    group.form_or_join(vec!["elsewhere:1".to_owned()]).await.unwrap();
    group.read_barrier(LONG).await.unwrap();
    assert!(group.catalogue().borrow().node(host.id).is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_that_start_together_form_one_cluster_and_serve_on_each() {
    let hosts = cluster(&Arc::default(), 3, 3).await;
    for host in &hosts {
        assert_eq!(host.group().cluster(), hosts[0].group().cluster());
        until_voters(host, &[1, 2, 3]).await;
    }
    for (number, host) in (1..).zip(&hosts) {
        propose(host, put_node(number)).await.unwrap();
        let seen = host.group().catalogue().borrow().node(host.id).is_some();
        assert!(seen, "the proposer must read its own write");
    }
    for host in &hosts {
        host.group().read_barrier(LONG).await.unwrap();
        assert_eq!(host.group().catalogue().borrow().nodes().count(), 3);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_form_a_cluster_of_five_voters() {
    let hosts = cluster(&Arc::default(), 5, 5).await;
    all_see_voters(&hosts, &[1, 2, 3, 4, 5]).await;
    propose(&hosts[4], put_node(1)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_nodes_have_five_voters_by_default() {
    let mut hosts = new_hosts(&Arc::default(), 5);
    let first_three = seeds(&hosts[..3]);
    for host in &mut hosts {
        host.voters = None;
    }
    start_all(&mut hosts[..4], &first_three).await;
    for host in &hosts[..4] {
        part_of(host).await;
        until_voters(host, &[1, 2, 3]).await;
    }
    hosts[4].join(&first_three).await;
    until_voters(&hosts[4], &[1, 2, 3, 4, 5]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_seed_of_three_forms_nothing_and_a_late_third_joins() {
    let mut hosts = new_hosts(&Arc::default(), 3);
    let seeds = seeds(&hosts);
    hosts[2].go(&seeds).await;
    // Wait longer than a proposer waits for all seeds before it accepts a majority.
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(hosts[2].group().cluster(), None);
    let unavailable = hosts[2].group().propose(put_node(1), Duration::from_millis(100)).await;
    assert!(matches!(unavailable, Err(ProposeError::Unavailable(_))), "{unavailable:?}");

    hosts[1].join(&seeds).await;
    part_of(&hosts[2]).await;
    propose(&hosts[1], put_node(1)).await.unwrap();

    hosts[0].join(&seeds).await;
    assert_eq!(hosts[0].group().cluster(), hosts[2].group().cluster());
    all_see_voters(&hosts, &[1, 2, 3]).await;
    propose(&hosts[0], mark(1)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_whose_seeds_list_only_the_others_form_one_cluster() {
    let world = Arc::new(TestCluster::default());
    let mut hosts: Vec<Host> = (1..=3).map(|number| Host::new(&world, number)).collect();
    let all = seeds(&hosts);
    // A fourth node, which is in no seed list, starts before the cluster exists.
    hosts.push(Host::new(&world, 4));
    for host in &mut hosts {
        let others: Vec<_> = all.iter().filter(|at| **at != host.address).cloned().collect();
        host.go(&others).await;
    }
    for host in &hosts {
        part_of(host).await;
        assert_eq!(host.group().cluster(), hosts[0].group().cluster());
        until_voters(host, &[1, 2, 3]).await;
    }
    propose(&hosts[3], put_node(1)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_beyond_the_seeds_join_through_any_member_as_learners() {
    let (world, hosts) = registered(3, 1).await;
    for (number, through) in [(4, 0), (5, 2)] {
        let mut host = Host::new(&world, number);
        host.join(&[hosts[through].address.clone()]).await;
        propose(&host, mark(number)).await.unwrap();
        assert!(marks(host.group()).contains(&number));
        let status = host.status();
        assert!(status.learners.contains(&host.id), "{status:?}");
        assert_eq!(status.voters.len(), 3);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_learner_votes_only_once_it_has_registered() {
    let mut hosts = new_hosts(&Arc::default(), 3);
    let first = seeds(&hosts[..1]);
    for host in &mut hosts {
        host.tuning = Tuning::default();
        host.join(&first).await;
    }
    // Host 2 has joined earlier and has the lower id, so it would otherwise be promoted first.
    propose(&hosts[2], put_node(3)).await.unwrap();
    until_voters(&hosts[0], &[1, 3]).await;
    propose(&hosts[1], put_node(2)).await.unwrap();
    until_voters(&hosts[0], &[1, 2, 3]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_one_grows_to_three_voters() {
    let world = Arc::new(TestCluster::default());
    let mut first = Host::new(&world, 1);
    first.join(&[]).await;
    let mut others = vec![Host::new(&world, 2), Host::new(&world, 3)];
    for host in &mut others {
        host.join(&[first.address.clone()]).await;
    }
    until_voters(&first, &[1, 2, 3]).await;
    first.stop().await;
    propose(&others[0], put_node(1)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_moved_is_found_at_its_new_address() {
    let mut hosts = cluster(&Arc::default(), 3, 3).await;
    hosts[1].stop().await;
    hosts[1].address = "moved:1".to_owned();
    hosts[1].join(&[]).await;
    until("the new address", || {
        hosts[0].status().addresses[&hosts[1].id] == "moved:1"
            && hosts[0].status().voters.len() == 3
    })
    .await;
    // A single node can move too. As the leader, it updates its own address.
    let mut lone = Host::new(&Arc::new(TestCluster::default()), 7);
    lone.join(&[]).await;
    lone.stop().await;
    lone.address = "other:1".to_owned();
    lone.join(&[]).await;
    assert_eq!(lone.status().addresses[&lone.id], "other:1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clusters_do_not_mix() {
    let world = Arc::new(TestCluster::default());
    let hosts = cluster(&world, 1, 1).await;
    let mut stranger = Host::new(&world, 2);
    stranger.join(&[]).await;
    assert_ne!(stranger.group().cluster(), hosts[0].group().cluster());
    for request in [
        message::GroupRequest::ReadPoint,
        message::GroupRequest::Join { address: "x:1".to_owned() },
    ] {
        let shared = &stranger.group().inner.shared;
        let answer = shared.ask(Some(hosts[0].id), "h1:1", request, LONG).await;
        let error = answer.expect_err("a node of another cluster must be refused").to_string();
        assert!(error.contains("another cluster"), "{error}");
    }
    for garbage in [vec![], vec![1], vec![9, 9, 9], vec![1; 100]] {
        let answer = hosts[0].group().handle(FeatureLevel::NEWEST, garbage).await;
        let answer: message::GroupResponse = message::decode(&answer).unwrap();
        assert!(matches!(answer, message::GroupResponse::Refused(_)), "{answer:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_lost_its_store_cannot_rejoin_under_its_old_id() {
    let mut hosts = cluster(&Arc::default(), 3, 3).await;
    let seeds = seeds(&hosts);
    hosts[0].stop().await;
    hosts[0].dir = tempfile::tempdir().unwrap();
    let group = hosts[0].start().await;
    let lost = tokio::time::timeout(LONG, group.form_or_join(seeds))
        .await
        .expect("form_or_join timed out");
    assert!(matches!(lost, Err(MetaError::LostState { .. })), "{lost:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_founder_votes_for_one_with_a_lower_id() {
    use crate::raft::{LeaderId, LogId, RaftId, Vote};
    let mut host = Host::new(&Arc::default(), 2);
    let group = host.start().await;
    let (lower, cluster) = (RaftId::from(1), Some(ClusterId::from_u128(1)));
    let founders = [lower, RaftId(host.id)].map(|id| (id, openraft::BasicNode::new("h9:1")));
    group.inner.shared.cluster.send_replace(cluster);
    group.inner.raft.initialize(BTreeMap::from(founders)).await.unwrap();
    let first = LogId { leader_id: LeaderId { term: 0, node_id: lower }, index: 0 };
    let (vote, last) = (Vote::new(1000, lower).into(), Some(first.into()));
    let request = message::GroupRequest::Vote { vote, last };
    let answer = group.inner.shared.ask(None, &host.address, request, LONG).await;
    assert!(
        matches!(answer, Ok(message::GroupResponse::Voted { granted: true, .. })),
        "{answer:?}"
    );
}
