//! Compute nodes copy the log without joining the group.

use super::*;
use crate::ComputeChange;

#[tokio::test]
async fn an_observer_passes_a_purged_log_and_follows_the_next_leader() {
    let world = Arc::new(TestCluster::default());
    let mut hosts = new_hosts(&world, 3);
    let seeds = seeds(&hosts);
    for host in &mut hosts {
        host.tuning = Tuning { snapshot_logs: 5, keep_logs: 0, ..host.tuning };
    }
    start_all(&mut hosts, &seeds).await;
    all_see_voters(&hosts, &[1, 2, 3]).await;
    propose(&hosts[0], put_node(1)).await.unwrap();
    for number in 1..=12 {
        propose(&hosts[0], mark(number)).await.unwrap();
    }
    until("purged logs", || hosts.iter().all(|it| it.group().inner.metrics().purged.is_some()))
        .await;

    let mut observer = Host { is_compute: true, ..Host::new(&world, 4) };
    observer.join(&seeds[..1]).await;
    assert_eq!(marks(observer.group()), Vec::from_iter(1..=12));
    let spec = NodeSpec { id: observer.id, peer: observer.address.clone(), ..fixtures::node(4) };
    propose(&observer, Command::Compute(ComputeChange::Register(spec, None))).await.unwrap();

    let leader = leader_of(&Vec::from_iter(&hosts)).await.id;
    hosts.iter_mut().find(|host| host.id == leader).unwrap().stop().await;
    propose(&observer, mark(13)).await.unwrap();
    observer.restart().await;
    assert_eq!(marks(observer.group()), Vec::from_iter(1..=13));
    assert_eq!(observer.status().addresses.len(), 3, "an observer must not become a member");

    stop_all(&mut hosts).await;
    until("the observer to miss its leader", || observer.status().leader.is_none()).await;
}

#[tokio::test]
async fn an_absent_compute_node_does_not_count_for_the_next_level() {
    let (_world, hosts) = marked(1).await;
    let node = fixtures::node(9);
    let attach = Command::attach(holdfast_types::VolumeId::from_u128(1), node.id);
    for command in [Command::Compute(ComputeChange::Register(node, None)), first_volume(), attach] {
        propose(&hosts[0], command).await.unwrap();
        assert_eq!(hosts[0].group().inner.blockers(FeatureLevel::NEWEST).await, []);
    }
}
