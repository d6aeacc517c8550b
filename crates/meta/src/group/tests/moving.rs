//! Nodes that come back at other addresses, and nodes that run twice.

use super::*;

/// Stops all hosts, and assigns each a new address.
async fn move_all(hosts: &mut [Host], addresses: &[&str]) {
    for (host, address) in hosts.iter_mut().zip(addresses) {
        host.stop().await;
        host.address = (*address).to_owned();
    }
}

async fn until_listed(hosts: &[Host]) {
    for host in hosts {
        for other in hosts {
            let listed = || host.status().addresses.get(&other.id) == Some(&other.address);
            until(&format!("{} knows that {} is at {}", host.id, other.id, other.address), listed)
                .await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_nodes_restart_at_new_addresses_given_by_the_seeds() {
    let (_world, mut hosts) = marked(3).await;
    move_all(&mut hosts, &["x:1", "y:1", "z:1"]).await;
    let seeds = seeds(&hosts);
    start_all(&mut hosts, &seeds).await;
    for (number, host) in (2..).zip(&hosts) {
        part_of(host).await;
        propose(host, mark(number)).await.unwrap();
    }
    until_listed(&hosts).await;
    assert_eq!(hosts[2].current_marks().await, [1, 2, 3, 4]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_known_address_is_enough_to_rediscover_all_nodes() {
    let (_world, mut hosts) = marked(3).await;
    move_all(&mut hosts, &["x:1", "y:1", "z:1"]).await;
    start_all(&mut hosts, &["y:1".to_owned()]).await;
    until_listed(&hosts).await;
    propose(&hosts[0], mark(2)).await.unwrap();
}

/// A DHCP server may swap addresses, so that each node finds another at its own listed address.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_swapped_addresses_find_each_other_without_seeds() {
    let (_world, mut hosts) = marked(4).await;
    move_all(&mut hosts, &["h2:1", "h3:1", "h4:1", "h1:1"]).await;
    start_all(&mut hosts, &[]).await;
    until_listed(&hosts).await;
    all_see_voters(&hosts, &[1, 2, 3]).await;
    propose(&hosts[0], mark(2)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn correct_seeds_reunite_nodes_whose_old_addresses_were_reused() {
    let (world, mut hosts) = marked(3).await;
    move_all(&mut hosts, &["x:1", "y:1", "z:1"]).await;
    let mut stranger = Host::new(&world, 9);
    stranger.address = "h1:1".to_owned();
    stranger.join(&[]).await;
    let cluster = stranger.group().cluster();
    start_all(&mut hosts, &["h1:1".to_owned(), "h2:1".to_owned()]).await;
    until("the node to be without a leader", || !hosts[0].group().inner.is_active_member()).await;
    assert_eq!(stranger.group().cluster(), cluster);
    assert_eq!(stranger.status().addresses.len(), 1, "the two clusters must not merge");
    // Restarting one node with the current addresses is enough.
    hosts[1].stop().await;
    hosts[1].go(&["x:1".to_owned(), "z:1".to_owned()]).await;
    until_listed(&hosts).await;
    propose(&hosts[0], mark(2)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_of_a_running_node_does_not_start_or_disturb_the_group() {
    let (_world, mut hosts) = marked(3).await;
    hosts[1].stop().await;
    let mut copy = hosts[1].copy("copy:1");
    let mut same_address = hosts[1].copy("h2:1");
    hosts[1].join(&[]).await;
    let refused = copy.try_start().await.map(|_| ());
    let Err(MetaError::RunsTwice { node, address, .. }) = &refused else { panic!("{refused:?}") };
    assert_eq!((*node, address.as_str()), (hosts[1].id, "h2:1"));
    let refused = same_address.try_start().await.map(|_| ());
    assert!(matches!(refused, Err(MetaError::RunsTwice { .. })), "{refused:?}");
    assert_eq!(hosts[1].status().failed, None);
    propose(&hosts[1], mark(2)).await.unwrap();
    assert_eq!(hosts[0].status().addresses[&hosts[1].id], "h2:1");
    // The copy replaces the original only when the operator says so.
    propose(&hosts[1], mark(3)).await.unwrap();
    hosts[1].stop().await;
    let refused = copy.try_start().await.map(|_| ());
    let Err(MetaError::OutdatedCopy { marker, .. }) = &refused else { panic!("{refused:?}") };
    std::fs::remove_file(marker).unwrap();
    copy.join(&[]).await;
    propose(&copy, mark(4)).await.unwrap();
    let refused = hosts[1].try_start().await.map(|_| ());
    assert!(matches!(refused, Err(MetaError::OlderCopyRuns { .. })), "{refused:?}");
    copy.stop().await;
    hosts[1].join(&[]).await;
    propose(&hosts[1], mark(5)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_later_of_two_partitioned_duplicates_stops() {
    let (world, mut hosts) = marked(3).await;
    hosts[1].stop().await;
    let mut copy = hosts[1].copy("copy:1");
    hosts[1].join(&[]).await;
    world.isolate(&copy, &hosts.iter().collect::<Vec<_>>());
    let second = copy.start().await;
    world.heal();
    let ended = tokio::time::timeout(LONG, second.is_second())
        .await
        .expect("the duplicate did not stop in time");
    assert!(matches!(ended, MetaError::RunsTwice { .. }), "{ended}");
    assert!(copy.status().failed.unwrap().contains("is already running"));
    until("the original's address to be listed", || {
        hosts[0].status().addresses[&hosts[1].id] == "h2:1"
    })
    .await;
    assert_eq!(hosts[1].status().failed, None);
    propose(&hosts[1], mark(2)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_restarts_at_a_new_address_is_not_mistaken_for_a_duplicate() {
    let (_world, mut hosts) = marked(3).await;
    for address in ["a:1", "b:1", "c:1"] {
        hosts[1].stop().await;
        let mut moved = hosts[1].copy(address);
        moved.join(&[]).await;
        hosts[1] = moved;
        until_listed(&hosts).await;
    }
    assert_eq!(hosts[1].status().failed, None);
}

/// A machine that is restored from a snapshot loses entries that it has acknowledged.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_restored_from_an_old_image_catches_up_before_it_votes() {
    let (_world, mut hosts) = marked(3).await;
    let leader = leader_of(&hosts.iter().collect::<Vec<_>>()).await.id;
    let at = hosts.iter().position(|host| host.id != leader).unwrap();
    hosts[at].stop().await;
    let mut image = hosts[at].copy(&hosts[at].address);
    hosts[at].join(&[]).await;
    assert_eq!(
        hosts[at].group().inner.lost_log_id,
        None,
        "a normal restart loses no acknowledged entry"
    );
    for number in 2..=30 {
        propose(&hosts[at], mark(number)).await.unwrap();
    }
    let had = hosts[at].status().last_log;
    hosts[at].stop().await;
    image.go(&[]).await;
    let owed = image.group().inner.lost_log_id.expect("the rollback must be detected");
    assert!(owed.index >= had, "{owed} {had}");
    assert!(!image.group().inner.may_vote_for(None));
    part_of(&image).await;
    assert_eq!(image.current_marks().await, (1..=30).collect::<Vec<_>>());
    // The restored node contributes to the quorum again.
    hosts.remove(at);
    hosts[0].stop().await;
    propose(&image, mark(31)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_sole_voter_does_not_lead_without_the_entries_that_a_learner_has() {
    let mut hosts = new_hosts(&Arc::default(), 2);
    let seeds = seeds(&hosts[..1]);
    for host in &mut hosts {
        host.voters = Some(1);
        host.join(&seeds).await;
    }
    hosts[0].stop().await;
    let mut image = hosts[0].copy(&hosts[0].address);
    hosts[0].join(&[]).await;
    propose(&hosts[1], put_node(1)).await.unwrap();
    hosts[0].stop().await;
    let group = image.start().await;
    assert!(group.inner.lost_log_id.is_some());
    let read = group.read_barrier(Duration::from_secs(2)).await;
    assert!(matches!(read, Err(ProposeError::Unavailable(_))), "{read:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_lost_history_passes_no_read_barrier() {
    let (_world, mut hosts) = marked(3).await;
    stop_all(&mut hosts).await;
    let mut images = [0, 1].map(|at| hosts[at].copy(&hosts[at].address));
    start_all(&mut hosts, &[]).await;
    for number in 2..=20 {
        propose(&hosts[2], mark(number)).await.unwrap();
    }
    stop_all(&mut hosts).await;
    start_all(&mut images, &[]).await;
    propose(&images[0], mark(21)).await.unwrap();
    let leader = leader_of(&images.iter().collect::<Vec<_>>()).await;
    let vote = leader.group().inner.metrics().vote;
    let group = hosts[2].start().await;
    // A heartbeat names the leader, but no entry that would reveal the other history.
    let heartbeat = handle::append_request(vote.into(), None, Vec::new()).unwrap();
    let _ = group.inner.raft.append_entries(heartbeat).await;
    let read = group.read_barrier(Duration::from_secs(1)).await;
    assert!(matches!(read, Err(ProposeError::Unavailable(_))), "{read:?}");
}
