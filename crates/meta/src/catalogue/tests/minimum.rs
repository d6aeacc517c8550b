//! Tests of the default minimum.

use super::{VOLUME, change, in_first_epoch, replica};
use crate::{Catalogue, Command, FeatureLevel};
use holdfast_types::{ClusterId, Epoch, Generation, HistoryId};

fn minimum_after(catalogue: &mut Catalogue, command: &Command) -> u8 {
    catalogue.apply(command).unwrap();
    catalogue.volume(VOLUME).unwrap().stripes[0].min_replicas
}

fn by_default(replicas: u8) -> Command {
    Command::SetReplicasWithDefaultMinimum { volume: VOLUME, replicas }
}

#[test]
fn only_a_cluster_that_is_formed_at_level_7_defaults_to_two_copies() {
    let init = Command::InitCluster { cluster: ClusterId::from_u128(1) };
    let raise = |level| Command::RaiseFeatureLevel { level };
    for (level, expected) in [(FeatureLevel::V6, false), (FeatureLevel::V7, true)] {
        let mut catalogue = Catalogue::default();
        for command in [&raise(level), &init, &raise(FeatureLevel::V7), &init] {
            catalogue.apply(command).unwrap();
        }
        assert_eq!(catalogue.defaults_to_two_copies(), expected);
    }
}

#[test]
fn a_default_minimum_follows_the_count_and_rises_with_the_second_voter() {
    let catalogue = &mut in_first_epoch();
    assert_eq!(minimum_after(catalogue, &by_default(3)), 2);
    assert_eq!(minimum_after(catalogue, &change(1, 1, &[1])), 2, "a failure lowers nothing");
    assert_eq!(minimum_after(catalogue, &by_default(4)), 2);
    assert_eq!(minimum_after(catalogue, &by_default(2)), 1);
    assert_eq!(minimum_after(catalogue, &by_default(3)), 1, "writes would wait for the rebuild");
    assert_eq!(minimum_after(catalogue, &change(1, 2, &[1, 2])), 2);
}

#[test]
fn an_explicit_minimum_stays() {
    let catalogue = &mut in_first_epoch();
    catalogue.apply(&by_default(3)).unwrap();
    let explicit = Command::SetReplicas { volume: VOLUME, replicas: 3, min_replicas: 1 };
    assert_eq!(minimum_after(catalogue, &explicit), 1);
    assert_eq!(minimum_after(catalogue, &change(1, 1, &[1, 2])), 1);
}

#[test]
fn a_recovery_from_one_replica_lowers_only_a_default_minimum() {
    let explicit = Command::SetReplicas { volume: VOLUME, replicas: 3, min_replicas: 2 };
    let recover = Command::RecoverVolume {
        stripe: super::STRIPE,
        epoch: Epoch::new(1),
        generation: Generation::new(1),
        replica: replica(1),
        history: HistoryId::from_u128(77),
    };
    for (setting, expected) in [(by_default(3), 1), (explicit, 2)] {
        let catalogue = &mut in_first_epoch();
        catalogue.apply(&setting).unwrap();
        assert_eq!(minimum_after(catalogue, &recover), expected);
    }
}
