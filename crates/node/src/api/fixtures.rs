//! Catalogues for the tests of plans. The nodes n1, n2 and n3 hold the replicas of the volume `demo`.

pub(super) use crate::controllers::reconcile::tests::{VOLUME, copy, one_volume};
use holdfast_meta::{Catalogue, Command, Volume};
use holdfast_types::NodeId;

pub(super) fn node(n: u128) -> NodeId {
    copy(n).node
}

/// The catalogue and its volume after `commands`.
pub(super) fn after(commands: &[Command]) -> (Catalogue, Volume) {
    let mut catalogue = one_volume();
    for command in commands {
        catalogue.apply(command).unwrap();
    }
    let volume = catalogue.volume(VOLUME).unwrap().clone();
    (catalogue, volume)
}

pub(super) fn attached(n: u128) -> (Catalogue, Volume) {
    after(&[Command::attach(VOLUME, node(n))])
}
