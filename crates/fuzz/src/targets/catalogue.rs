//! Fuzzes the metadata group's commands, Raft snapshots and messages. The target checks that:
//!
//! - two nodes that apply the same log return the same results and reach the same state;
//! - a rejected command changes nothing;
//! - each epoch is granted once, and a replica set changes by at most one member at a time;
//! - a volume in the trash is detached, and only a command for the trash takes it out;
//! - snapshots and messages survive an encoding round trip;
//! - commands do not panic on the state loaded from a forged snapshot.

mod generate;

use crate::{Input, Labels, Target};
use generate::{KINDS, KnownIds, TRASH, command};
use holdfast_meta::{
    Catalogue, Command, CommandOutcome, Rejected, ReplicaMember, Volume,
    fuzzing::{FuzzStateMachine, ProposalResult, answer, request},
};
use holdfast_types::{NodeId, codec};

pub(super) const TARGET: Target = Target {
    name: "catalogue",
    about: "the metadata group: commands, snapshots, messages between its members",
    run,
    // This covers four decoded copies of a 64 KiB input: two state machines, the snapshot and its
    // copy.
    heap_bytes_max: 8 << 20,
    seeds,
};

/// The first byte of an input selects how the rest is interpreted.
mod mode {
    /// Commands over a small set of ids, so that they often affect the same objects.
    pub(super) const COMMANDS: u8 = 0;
    /// A snapshot body, to which the target adds a valid header.
    pub(super) const SNAPSHOT: u8 = 1;
    /// A snapshot including its header.
    pub(super) const RAW: u8 = 2;
    /// A request between members.
    pub(super) const REQUEST: u8 = 3;
    /// An answer between members.
    pub(super) const ANSWER: u8 = 4;
    /// A command as it is stored.
    pub(super) const STORED: u8 = 5;
    pub(super) const COUNT: u8 = 6;
}

/// The maximum number of commands in one input.
const COMMANDS_MAX: usize = 400;
/// Bytes before the body of a snapshot.
const HEADER_BYTES: usize = 20;
/// The snapshot versions as which a body is parsed: the first and last positional formats, and the
/// tagged format.
const BODY_VERSIONS: [u32; 3] = [2, 11, 12];
/// The log index of the first entry that is applied after loading a snapshot.
const INDEX: u64 = 1 << 40;
/// The limit on log entries between a proposal and its retry. It exceeds the window in which the
/// state machine keeps results for deduplication.
const LATE_MAX: u64 = 1100;

fn run(input: &[u8], labels: &mut Labels) {
    let mut input = Input::new(input);
    match input.u8() % mode::COUNT {
        mode::COMMANDS => commands(&mut input, FuzzStateMachine::default(), labels),
        mode::SNAPSHOT => {
            let body = input.rest();
            BODY_VERSIONS
                .iter()
                .for_each(|version| raft_snapshot(&with_header(*version, body), labels));
        }
        mode::RAW => raft_snapshot(input.rest(), labels),
        mode::REQUEST => {
            let message = versioned(input.rest());
            match request(&message) {
                Ok((name, bytes)) => {
                    labels.see(format_args!("request: {name}"));
                    assert_eq!(
                        request(&bytes),
                        Ok((name, bytes.clone())),
                        "the message does not round-trip"
                    );
                }
                Err(_) => labels.see(format_args!("request: refused")),
            }
        }
        mode::ANSWER => {
            let message = versioned(input.rest());
            match answer(&message) {
                Ok(bytes) => {
                    labels.see(format_args!("answer: taken"));
                    assert_eq!(
                        answer(&bytes),
                        Ok(bytes.clone()),
                        "the message does not round-trip"
                    );
                }
                Err(_) => labels.see(format_args!("answer: refused")),
            }
        }
        mode::STORED => stored(input.rest(), labels),
        _ => unreachable!("the mode is out of range"),
    }
}

/// Prefixes a message body with the supported version.
fn versioned(body: &[u8]) -> Vec<u8> {
    let mut message = vec![1];
    message.extend_from_slice(body);
    message
}

fn with_header(version: u32, body: &[u8]) -> Vec<u8> {
    let mut snapshot = b"HFcatlg\0".to_vec();
    snapshot.extend(version.to_le_bytes());
    snapshot.extend((body.len() as u32).to_le_bytes());
    snapshot.extend(crc32fast::hash(body).to_le_bytes());
    snapshot.extend_from_slice(body);
    snapshot
}

fn raft_snapshot(bytes: &[u8], labels: &mut Labels) {
    let machine = match FuzzStateMachine::load(bytes) {
        Ok(machine) => machine,
        Err(why) => {
            let why = why.to_string();
            let why = why.split([':', ';']).next().unwrap_or_default();
            return labels.see(format_args!("snapshot: {why}"));
        }
    };
    labels.see(format_args!("snapshot: taken"));
    let again = machine.raft_snapshot();
    let back = FuzzStateMachine::load(&again).map(|machine| machine.raft_snapshot());
    assert!(back.as_ref() == Ok(&again), "the snapshot does not round-trip");
    if again[8] == 12 {
        labels.see(format_args!("snapshot: tagged"));
        let back = FuzzStateMachine::load(&again);
        assert!(
            back.is_ok_and(|back| back.catalogue() == machine.catalogue()),
            "the tagged snapshot does not round-trip"
        );
    }
    // Exercise the loaded state with each basic kind of command, using ids from the snapshot.
    let known = KnownIds::of(machine.catalogue());
    let mut machine = machine;
    for kind in 0..KINDS {
        let front = [kind, 0, 0, 0, 0, 0, 0, 0];
        let command = command(&mut Input::new(&front), &known);
        machine.apply(INDEX + u64::from(kind), (1 << 100) + u128::from(kind), INDEX, command);
    }
    let _ = machine.raft_snapshot();
}

fn stored(bytes: &[u8], labels: &mut Labels) {
    let Ok(command) = codec::decode::<Command, { 1 << 20 }>(bytes) else {
        return labels.see(format_args!("command: refused"));
    };
    labels.see(format_args!("command: taken"));
    let again = codec::encode(&command);
    assert_eq!(codec::decode::<Command, { 1 << 20 }>(&again).as_ref(), Ok(&command));
    let mut catalogue = Catalogue::default();
    let (first, held) = (catalogue.apply(&command), catalogue.clone());
    if first.is_err() {
        assert_eq!(held, Catalogue::default(), "a rejected command changed the catalogue");
    }
}

/// Applies a log of proposals, including retries, to two state machines. The second one is
/// occasionally reloaded from its snapshot.
fn commands(input: &mut Input<'_>, mut first: FuzzStateMachine, labels: &mut Labels) {
    let known = KnownIds::few();
    let mut second = first.clone();
    let (mut index, mut number) = (0u64, 0u128);
    let mut last: Option<(u128, u64, Command)> = None;
    for _ in 0..COMMANDS_MAX {
        if input.is_empty() {
            break;
        }
        index += 1;
        let how = input.u8();
        let repeated = last.clone().filter(|_| how % 16 == 1);
        if repeated.is_some() && how > 200 {
            index += u64::from(input.u16()) % LATE_MAX;
        }
        let (request, since, command) = repeated.clone().unwrap_or_else(|| {
            number += 1;
            (number, index - 1, command(input, &known))
        });
        let before = first.catalogue().clone();
        let applied = first.apply(index, request, since, command.clone());
        assert_eq!(applied, second.apply(index, request, since, command.clone()), "nodes differ");
        assert!(first.catalogue() == second.catalogue(), "nodes hold different catalogues");
        match &applied {
            ProposalResult::Done(result) => {
                see(&command, result, labels);
                // A successful retry returns the cached result of an earlier change.
                if repeated.is_none() || result.is_err() {
                    check_transition(&before, &command, result, first.catalogue());
                }
            }
            ProposalResult::Expired => labels.see(format_args!("expired")),
        }
        if repeated.is_some() {
            assert!(before == *first.catalogue(), "a retried proposal changed the catalogue");
        }
        if how % 16 == 2 {
            let snapshot = second.raft_snapshot();
            assert_eq!(snapshot, first.raft_snapshot(), "snapshots differ");
            match FuzzStateMachine::load(&snapshot) {
                Ok(machine) => second = machine,
                Err(why) => panic!("the catalogue rejects its own snapshot: {why}"),
            }
        }
        last = Some((request, since, command));
    }
}

/// Asserts that one command made only legal changes to the catalogue.
fn check_transition(
    before: &Catalogue,
    command: &Command,
    result: &Result<CommandOutcome, Rejected>,
    after: &Catalogue,
) {
    if result.is_err() {
        assert!(before == after, "a rejected command changed the catalogue");
    }
    assert!(after.trash().all(|it| it.attached.is_none()), "a volume in the trash is attached");
    let stays = |old: &Volume| after.volume(old.id).is_some_and(Volume::is_in_trash);
    assert!(
        matches!(command, Command::Trash(_)) || before.trash().all(stays),
        "a volume has left the trash"
    );
    for new in after.volumes() {
        let Some(old) = before.volume(new.id) else { continue };
        let granted = matches!(command, Command::GrantEpoch { volume, .. } if *volume == new.id);
        let granted = granted && result.is_ok();
        let recovered = old.stripes[0].history != new.stripes[0].history;
        let asked =
            matches!(command, Command::RecoverVolume { stripe, .. } if stripe.volume() == new.id);
        assert!(asked || !recovered, "the history changed without a RecoverVolume command");
        // Moving a member to another node advances the epoch, which fences the engine that expects
        // it on the old node.
        let moved = |copy: &ReplicaMember| {
            new.stripes[0].set.all().any(|now| now.replica == copy.replica && now.node != copy.node)
        };
        let moved = old.phase == holdfast_meta::LifecyclePhase::Active
            && old.stripes[0].set.members.iter().any(moved);
        let brought = matches!(command, Command::MoveDisk { .. });
        assert!(brought || !moved, "a replica moved without a MoveDisk command");
        let later = u64::from(granted || recovered || moved);
        assert_eq!(
            new.epoch.get(),
            old.epoch.get() + later,
            "only a grant, a recovery or a disk move raises the epoch, and by one"
        );
        assert!(!on_distinct_nodes(old) || on_distinct_nodes(new), "two replicas now share a node");
        assert!(new.size_bytes >= old.size_bytes, "a volume shrank");
        let number = |catalogue: &Catalogue| catalogue.attachment_no(new.id);
        assert!(number(after) >= number(before), "the attachment number decreased");
        match recovered {
            true => assert_eq!(
                (new.stripes[0].set.members.len(), new.stripes[0].set.learners.len()),
                (1, 0)
            ),
            false => check_single_change(old, new),
        }
    }
}

/// Whether each replica is on a node of its own.
fn on_distinct_nodes(volume: &Volume) -> bool {
    let mut nodes: Vec<NodeId> = volume.stripes[0].set.all().map(|copy| copy.node).collect();
    nodes.sort_unstable();
    nodes.dedup();
    volume.phase != holdfast_meta::LifecyclePhase::Active
        || nodes.len() == volume.stripes[0].set.all().count()
}

/// Asserts that at most one member changed, so that every old majority intersects every new one.
fn check_single_change(old: &Volume, new: &Volume) {
    if old.phase != holdfast_meta::LifecyclePhase::Active || new.phase != old.phase {
        return;
    }
    let ids = |volume: &Volume| {
        volume.stripes[0].set.members.iter().map(|m| m.replica).collect::<Vec<_>>()
    };
    let (old_ids, new_ids) = (ids(old), ids(new));
    let gone = old_ids.iter().filter(|id| !new_ids.contains(id)).count();
    let came = new_ids.iter().filter(|id| !old_ids.contains(id)).count();
    assert!(gone + came <= 1, "one change removed {gone} members and added {came}");
    let step = new.stripes[0].set.generation.get() - old.stripes[0].set.generation.get();
    assert!(
        step <= 1 && (step == 1 || gone + came == 0),
        "a set change must add one to the generation"
    );
    let mut unique = new_ids.clone();
    unique.sort_unstable();
    unique.dedup();
    assert_eq!(unique.len(), new_ids.len(), "the replica set lists a member twice");
    assert!(!new_ids.is_empty(), "the replica set is empty");
}

fn see(command: &Command, result: &Result<CommandOutcome, Rejected>, labels: &mut Labels) {
    let name = |debug: String| debug.split([' ', '(', '{']).next().unwrap_or_default().to_owned();
    let asked = name(format!("{command:?}"));
    match result {
        Ok(_) => labels.see(format_args!("{asked}: done")),
        Err(rejected) => labels.see(format_args!("{asked}: {}", name(format!("{rejected:?}")))),
    }
}

/// Covers a cluster's life cycle, snapshots, stored commands and messages.
fn seeds() -> Vec<Vec<u8>> {
    let mut script = vec![mode::COMMANDS];
    let mut step = |bytes: &[u8]| {
        script.push(if script.len() % 5 == 0 { 2 } else { 0 });
        script.extend_from_slice(bytes);
    };
    step(&[0, 0, 0]);
    for node in 0..5 {
        step(&[1, 0, node, node]);
    }
    for disk in 0..8 {
        step(&[3, 0, disk, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1]);
    }
    step(&[5, 0, 2, 0, 10]);
    step(&[5, 1, 1, 3, 11]);
    step(&[5, 1, 1, 3, 247]);
    for replica in 0..6 {
        step(&[7, 0, replica]);
        step(&[7, 1, replica]);
    }
    step(&[9, 0, 1, 0]);
    step(&[11, 0, 1, 0]);
    step(&[11, 0, 1, 0]);
    step(&[12, 0, 1, 1, 3, 0]);
    step(&[12, 0, 1, 2, 7, 0]);
    // Add and drop a replica, attach a volume for maintenance, and change a node's scheduling
    // state.
    for generation in 2..5 {
        step(&[240, 0, generation, 7, 3, 0]);
        step(&[241, 0, generation, 7]);
        step(&[240, 1, generation - 1, 8, 4, 0]);
        step(&[241, 1, generation, 8]);
    }
    step(&[242, 1, 0, 0, 1, 1]);
    step(&[242, 1, 0, 0, 1, 0]);
    step(&[243, 0, 0, 0, 2, 1]);
    step(&[244, 0, 0, 0, 2, 1]);
    step(&[244, 0, 0, 0, 0, 1]);
    // Move an engine, and add and remove a relay.
    step(&[244, 0, 2, 0, 253, 3]);
    step(&[244, 0, 0, 0, 253, 2]);
    for at in 0..32 {
        step(&[244, 0, 1, 0, 253, at]);
    }
    step(&[244, 0, 3, 0, 253, 3]);
    // A reader is added, and from here on snapshots are tagged.
    step(&[244, 0, 0, 0, 251, 4]);
    step(&[244, 0, 0, 0, 251, 0]);
    // Move a disk between nodes several times, including requests that name a stale source node.
    for to in [4, 0, 4, 4] {
        step(&[244, 0, 1, 0, 254, to, 0]);
    }
    step(&[13, 0, 30]);
    // Recover a volume from data loss, first with a wrong epoch and then with the current one.
    step(&[244, 1, 3, 3, 255, 9]);
    for generation in 1..6 {
        step(&[244, 1, generation, 3, 255, 0]);
    }
    step(&[13, 0, 1]);
    step(&[2, 0, 1, 0]);
    step(&[4, 0, 1]);
    step(&[6, 1]);
    step(&[6, 0]);
    step(&[10, 0]);
    step(&[6, 0]);
    for replica in 0..8 {
        step(&[8, 0, replica]);
    }
    step(&[2, 0, 1, 1]);
    step(&[1, 0, 1, 1]);
    let mut seeds = vec![script, vec![mode::COMMANDS, 0, 0, 0, 0, 1, 255, 0, 0, 0, 1, 241, 255, 4]];

    let mut machine = FuzzStateMachine::default();
    let known = KnownIds::few();
    let mut index = 0;
    for front in [[0u8, 0, 0, 0], [1, 0, 0, 0], [1, 0, 1, 1], [3, 0, 0, 0], [3, 0, 1, 0]] {
        index += 1;
        machine.apply(index, u128::from(index), 0, command(&mut Input::new(&front), &known));
    }
    let bytes = machine.raft_snapshot();
    let mut body = vec![mode::SNAPSHOT];
    body.extend_from_slice(&bytes[HEADER_BYTES..]);
    let mut raw = vec![mode::RAW];
    raw.extend_from_slice(&bytes);
    for at in [0, 8, 12, 16, raw.len() - 2] {
        let mut damaged = raw.clone();
        damaged[1 + at] ^= 1;
        seeds.push(damaged);
    }
    let of_version = |version| {
        let mut other = raw.clone();
        other[9] = version;
        other
    };
    seeds.extend([of_version(1), of_version(u8::MAX), body, raw]);
    for kind in 0..KINDS {
        let command = command(&mut Input::new(&[kind]), &known);
        let mut seed = vec![mode::STORED];
        seed.extend(codec::encode(&command));
        seeds.push(seed);
    }
    for (line, bytes) in golden(include_str!("../../../meta/golden/messages-v1.hex")).enumerate() {
        let mut seed = vec![if line < REQUESTS { mode::REQUEST } else { mode::ANSWER }];
        // Strip the version byte, which `versioned` adds again.
        seed.extend_from_slice(&bytes[1..]);
        seeds.push(seed);
    }
    let body_of = |hex| {
        let body = golden(hex).flatten().skip(HEADER_BYTES);
        Vec::from_iter([mode::SNAPSHOT].into_iter().chain(body))
    };
    let tagged = body_of(include_str!("../../../meta/golden/catalogue-v12.hex"));
    let unknown_tag = [&tagged[..], &[99, 0, 0, 0, 0, 0]].concat();
    seeds.push(body_of(include_str!("../../../meta/golden/catalogue-v2.hex")));
    seeds.push(body_of(include_str!("../../../meta/golden/catalogue-v11.hex")));
    seeds.extend([tagged, unknown_tag, trash_seed()]);
    seeds
}

/// Takes a volume through two stays in the trash, and reloads the snapshot after each command.
fn trash_seed() -> Vec<u8> {
    let mut script = vec![mode::COMMANDS];
    // These create the cluster, a node, its disk, and a volume with one replica.
    script.extend([2, 0, 0, 0]);
    script.extend([2, 1, 0, 1, 1]);
    script.extend([2, 3, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1]);
    script.extend([2, 5, 0, 0, 0, 10]);
    for (kind, number) in
        [(4, 9), (0, 255), (0, 9), (3, 1), (1, 2), (2, 1), (0, 9), (5, 4), (2, 3), (1, 2)]
    {
        script.extend([2, 244, 0, number, 0, TRASH, kind]);
    }
    script
}

/// The number of requests at the start of the golden message file. The other lines are answers.
const REQUESTS: usize = 15;

/// Decodes each line of a golden hex file.
fn golden(hex: &str) -> impl Iterator<Item = Vec<u8>> {
    hex.lines().map(|line| {
        let digits = line.as_bytes().chunks_exact(2).map(|pair| std::str::from_utf8(pair).ok());
        digits.filter_map(|digits| u8::from_str_radix(digits?, 16).ok()).collect()
    })
}
