use super::*;

const AT: Range<u64> = 0..1;

fn write(history: &mut History, op: u64) {
    history.begin_write(op, AT, Content::Written(op));
    history.end_write(op);
}

fn read(history: &mut History, found: SectorContent) -> bool {
    let issued = history.begin_read();
    history.end_read(issued, 0, &[found]).is_empty()
}

#[test]
fn the_last_acknowledged_value_is_the_only_one() {
    let mut history = History::new(1);
    assert!(read(&mut history, SectorContent::Zero));
    write(&mut history, 1);
    write(&mut history, 2);
    assert!(read(&mut history, SectorContent::Written(2)));
    for wrong in [
        SectorContent::Zero,
        SectorContent::Written(1),
        SectorContent::Written(3),
        SectorContent::Torn(2),
        SectorContent::Foreign,
    ] {
        assert!(!read(&mut history, wrong), "{wrong:?}");
    }
    assert!(!read(&mut history, SectorContent::Misplaced { op: 2, sector: 5 }));
}

#[test]
fn a_write_in_flight_may_be_read_and_is_then_final() {
    let mut history = History::new(1);
    write(&mut history, 1);
    history.begin_write(2, AT, Content::Written(2));
    assert!(read(&mut history, SectorContent::Written(1)));
    assert!(read(&mut history, SectorContent::Written(2)));
    assert!(!read(&mut history, SectorContent::Written(1)), "an overwritten value reappeared");
    history.end_write(2);
    assert!(read(&mut history, SectorContent::Written(2)));
}

#[test]
fn concurrent_writes_settle_with_the_first_read() {
    for first in [1, 2] {
        let mut history = History::new(1);
        history.begin_write(1, AT, Content::Written(1));
        history.begin_write(2, AT, Content::Written(2));
        history.end_write(2);
        history.end_write(1);
        assert!(!read(&mut history, SectorContent::Zero));
        assert!(read(&mut history, SectorContent::Written(first)));
        assert!(!read(&mut history, SectorContent::Written(3 - first)));
        assert!(read(&mut history, SectorContent::Written(first)));
    }
}

#[test]
fn a_read_that_began_before_the_acknowledgement_may_see_the_old_value() {
    let mut history = History::new(1);
    write(&mut history, 1);
    history.begin_write(2, AT, Content::Written(2));
    let early = history.begin_read();
    history.end_write(2);
    let late = history.begin_read();
    // Touching the sector again must not forget what the early read may see.
    history.begin_write(3, AT, Content::Written(3));
    assert!(!history.end_read(late, 0, &[SectorContent::Written(1)]).is_empty());
    assert!(history.end_read(early, 0, &[SectorContent::Written(1)]).is_empty());
}

#[test]
fn a_crash_settles_on_the_acknowledged_or_an_in_flight_write() {
    for survivor in [
        SectorContent::Written(1),
        SectorContent::Written(2),
        SectorContent::Written(3),
        SectorContent::Zero,
    ] {
        let mut history = History::new(1);
        write(&mut history, 1);
        history.begin_write(2, AT, Content::Written(2));
        history.begin_write(3, AT, Content::Written(3));
        history.begin_write(4, AT, Content::Zero);
        history.crashed();
        assert_eq!(history.open_writes(), 0);
        assert!(read(&mut history, survivor), "{survivor:?}");
        history.crashed();
        for other in [
            SectorContent::Written(1),
            SectorContent::Written(2),
            SectorContent::Written(3),
            SectorContent::Zero,
        ] {
            assert_eq!(
                read(&mut history, other),
                other == survivor,
                "{other:?} after {survivor:?}"
            );
        }
    }
}

#[test]
fn a_new_write_eliminates_writes_in_flight_at_a_crash() {
    let mut history = History::new(1);
    write(&mut history, 1);
    history.begin_write(2, AT, Content::Written(2));
    history.crashed();
    write(&mut history, 3);
    assert!(!read(&mut history, SectorContent::Written(2)));
    assert!(!read(&mut history, SectorContent::Written(1)));
    assert!(read(&mut history, SectorContent::Written(3)));
}

#[test]
fn an_unanswered_write_stays_possible_while_its_server_lives() {
    let mut history = History::new(1);
    history.begin_write(1, AT, Content::Written(1));
    write(&mut history, 2);
    assert!(read(&mut history, SectorContent::Written(2)));
    assert!(
        read(&mut history, SectorContent::Written(1)),
        "an unacknowledged write may take effect late"
    );
    assert!(!read(&mut history, SectorContent::Written(2)), "an overwritten value reappeared");
}

#[test]
fn a_read_of_zeroes_settles_a_write_only_if_it_is_the_only_candidate() {
    let mut history = History::new(1);
    history.begin_write(1, AT, Content::Written(1));
    history.begin_write(2, AT, Content::Zero);
    // The zeroes may be the initial content or the result of operation 2.
    assert!(read(&mut history, SectorContent::Zero));
    assert!(read(&mut history, SectorContent::Written(1)));
    assert!(read(&mut history, SectorContent::Zero));
    history.end_write(1);
    history.end_write(2);
    assert!(read(&mut history, SectorContent::Zero));
    assert!(!read(&mut history, SectorContent::Written(1)));
}

#[test]
fn values_that_no_read_can_return_are_dropped() {
    let mut history = History::new(1);
    for op in 1..1000 {
        write(&mut history, op);
    }
    assert!(history.sectors[0].len() <= 2, "{}", history.sectors[0].len());
}

/// Every schedule of a correct register passes: operations take effect at a
/// random instant between issue and answer, or never when the server dies first.
#[test]
fn a_correct_register_causes_no_violation() {
    use rand::{RngExt, SeedableRng};
    struct Pending {
        op: u64,
        content: Content,
        applied: bool,
    }
    let as_found = |content| match content {
        Content::Zero => SectorContent::Zero,
        Content::Written(op) => SectorContent::Written(op),
    };
    let mut reads_checked = 0;
    for seed in 0..200 {
        let mut rng = rand_chacha::ChaCha8Rng::seed_from_u64(seed);
        let mut history = History::new(1);
        let mut register = Content::Zero;
        let mut writes: Vec<Pending> = Vec::new();
        let mut reads: Vec<(Tick, Option<Content>)> = Vec::new();
        for op in 1..2000 {
            match rng.random_range(0..9) {
                0 | 1 if writes.len() < 4 => {
                    let content =
                        if rng.random_bool(0.3) { Content::Zero } else { Content::Written(op) };
                    history.begin_write(op, AT, content);
                    writes.push(Pending { op, content, applied: false });
                }
                2 | 3 if !writes.is_empty() => {
                    let index = rng.random_range(0..writes.len());
                    let write = &mut writes[index];
                    if !write.applied {
                        write.applied = true;
                        register = write.content;
                    }
                }
                4 if !writes.is_empty() => {
                    let index = rng.random_range(0..writes.len());
                    if writes[index].applied {
                        history.end_write(writes.swap_remove(index).op);
                    }
                }
                5 if reads.len() < 4 => reads.push((history.begin_read(), None)),
                6 if !reads.is_empty() => {
                    let index = rng.random_range(0..reads.len());
                    reads[index].1.get_or_insert(register);
                }
                7 if !reads.is_empty() => {
                    let index = rng.random_range(0..reads.len());
                    if let (issued, Some(content)) = reads[index] {
                        reads.swap_remove(index);
                        let violations = history.end_read(issued, 0, &[as_found(content)]);
                        assert_eq!(violations, [], "seed {seed} op {op}");
                        reads_checked += 1;
                    }
                }
                8 if rng.random_bool(0.02) => {
                    writes.clear();
                    for (issued, _) in reads.drain(..) {
                        assert_eq!(history.end_read(issued, 0, &[]), []);
                    }
                    history.crashed();
                }
                _ => {}
            }
        }
    }
    assert!(reads_checked > 10_000, "{reads_checked}");
}

#[test]
fn a_lost_write_may_still_happen_until_a_later_connection_wrote() {
    for settle in [false, true] {
        let mut history = History::new(2);
        write(&mut history, 1);
        history.begin_write(2, AT, Content::Written(2));
        history.lost(2, 0);
        let early = history.connecting();
        history.begin_write(3, 1..2, Content::Written(3));
        history.end_write(3);
        if settle {
            history.settled(early, 0);
        }
        assert!(read(&mut history, SectorContent::Written(1)), "the write may still take effect");
        assert_eq!(read(&mut history, SectorContent::Written(2)), !settle, "{settle}");
    }
}

#[test]
fn a_write_on_an_older_connection_settles_nothing() {
    let mut history = History::new(1);
    let early = history.connecting();
    history.begin_write(1, AT, Content::Written(1));
    history.lost(1, 0);
    history.settled(early, 0);
    assert!(read(&mut history, SectorContent::Zero));
    assert!(read(&mut history, SectorContent::Written(1)));
}

#[test]
fn a_refused_write_has_happened_by_then_or_never_will() {
    for happened in [false, true] {
        let mut history = History::new(1);
        write(&mut history, 1);
        history.begin_write(2, AT, Content::Written(2));
        history.refused(2);
        let (found, other) = if happened { (2, 1) } else { (1, 2) };
        assert!(read(&mut history, SectorContent::Written(found)));
        assert!(
            !read(&mut history, SectorContent::Written(other)),
            "the content changed after the write was refused"
        );
        assert!(read(&mut history, SectorContent::Written(found)));
        assert_eq!(history.open_writes(), 0);
    }
}
