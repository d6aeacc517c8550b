//! Tests of sharing and releasing volumes.

use super::*;

/// Applies a command twice, checks that it is idempotent, and returns the users' attachment
/// numbers.
fn twice(catalogue: &mut Catalogue, command: &Command) -> Vec<u64> {
    let held = volume(catalogue.apply(command));
    let once = catalogue.clone();
    catalogue.apply(command).unwrap();
    assert_eq!(*catalogue, once);
    catalogue.users(&held).values().map(|number| number.get()).collect()
}

#[test]
fn each_sharing_node_has_its_own_attachment_number_and_the_last_release_detaches() {
    let mut catalogue = sample();
    assert_eq!(twice(&mut catalogue, &attach_shared(1)), [2]);
    assert_eq!(twice(&mut catalogue, &attach_shared(2)), [2, 3]);
    assert_eq!(twice(&mut catalogue, &release(2)), [2]);
    assert_eq!(catalogue.relays(VOLUME).count(), 0);
    assert_eq!(
        twice(&mut catalogue, &attach_shared(2)),
        [2, 4],
        "attachment number 3 must not be reused"
    );
    assert_eq!(twice(&mut catalogue, &release(1)), [4]);
    let hand_over = Command::HandOver { volume: VOLUME, epoch: Epoch::ZERO, to: node_id(2) };
    assert_eq!(twice(&mut catalogue, &hand_over), [4]);
    assert_eq!(
        catalogue.relays(VOLUME).count(),
        0,
        "a node that has released the volume does not relay"
    );
    assert!(twice(&mut catalogue, &release(2)).is_empty());
    assert!(
        catalogue.volumes().all(|it| it.shared_attachments.is_empty() && !it.settings.keep_local)
            && !has_routes(&catalogue)
    );
}

#[test]
fn exclusive_and_shared_attachments_exclude_each_other() {
    let mut catalogue = sample();
    twice(&mut catalogue, &attach_shared(1));
    twice(&mut catalogue, &attach_shared(2));
    let taken = Rejected::Attached(node_id(1));
    let read = idempotent(attach_as(2, Access::Shared { read_only: true }));
    assert_eq!(reject(&mut catalogue, &read), taken);
    let remove = Command::RemoveNode { node: node_id(2), force: true };
    assert!(matches!(reject(&mut catalogue, &remove), Rejected::HoldsAttachment(_)));
    let alone = idempotent(attach_as(1, Access::Exclusive { read_only: false }));
    assert_eq!(twice(&mut catalogue, &alone), [4]);
    assert_eq!(reject(&mut catalogue, &attach_shared(1)), taken);
    assert_eq!(twice(&mut catalogue, &release(2)), [4], "a late release has no effect");
    assert!(twice(&mut catalogue, &release(1)).is_empty());
}
