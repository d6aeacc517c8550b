//! Decides which node forms the cluster, and whether that cluster is secure. This module does no I/O.
//!
//! Pods start one by one, so their seed lists differ and cannot vote. Instead, one node writes its
//! *lot*, a random text that is stored with its data, into a ConfigMap and forms the cluster alone.
//! A reinstallation starts with an empty ConfigMap although a cluster exists, so no node writes its
//! lot before every node has reported there that it has no data.

use std::collections::BTreeMap;

/// The key whose value is the founder's lot.
const FOUNDER: &str = "founder";
/// The key that exists if new nodes need a join token. Earlier releases never wrote it.
const SECURE: &str = "secure";
/// The key that exists if the cluster starts with a trash. Earlier releases never wrote it.
pub(crate) const TRASH: &str = "trash";
/// The prefix of the keys with which machines report that they have no data.
const EMPTY: &str = "empty.";
/// The value of `FOUNDER` if the cluster is older than the ConfigMap.
const EXISTING: &str = "the cluster already exists";

/// The ConfigMap's data.
pub(crate) type Record = BTreeMap<String, String>;

/// The node that is about to start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Candidate<'a> {
    pub(crate) name: &'a str,
    pub(crate) lot: &'a str,
    /// The node's data belongs to a cluster.
    pub(crate) is_member: bool,
    /// For a member, whether its cluster is secure. For a new node, whether it would form a secure
    /// cluster.
    pub(crate) secure: bool,
    /// The node has the devices that it needs.
    pub(crate) can_start: bool,
}

/// The node pods, as listed before the ConfigMap was read.
#[derive(Clone, Debug, Default)]
pub(crate) struct Peers<'a> {
    /// The Kubernetes nodes of the pods.
    pub(crate) nodes: Vec<&'a str>,
    /// How many pods the DaemonSet needs.
    pub(crate) expected: usize,
    /// At least one pod has already passed the founder decision and started.
    pub(crate) any_started: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    Form {
        secure: bool,
    },
    Join {
        secure: bool,
    },
    /// Store this record unless the ConfigMap has changed, and decide again.
    Write(Record),
    Wait(String),
}

/// A compute node waits until the storage nodes have decided.
pub(crate) fn decide_for_compute(record: &Record, peers: &Peers<'_>) -> Decision {
    match record.contains_key(FOUNDER) || peers.any_started {
        true => Decision::Join { secure: record.contains_key(SECURE) },
        false => Decision::Wait(
            "waiting for a storage node; check that node.selector matches a machine".to_owned(),
        ),
    }
}

pub(crate) fn decide(record: &Record, me: Candidate<'_>, peers: &Peers<'_>) -> Decision {
    let secure = record.contains_key(SECURE);
    match record.get(FOUNDER) {
        Some(lot) if lot == me.lot => return Decision::Form { secure },
        Some(_) => return Decision::Join { secure },
        None => {}
    }
    let founded = |lot: &str| {
        let entries = [(FOUNDER, lot)].into_iter().chain(me.secure.then_some((SECURE, "true")));
        let entries = entries.chain((!me.is_member).then_some((TRASH, "true")));
        let mut record = record.clone();
        record.retain(|key, _| !key.starts_with(EMPTY));
        record.extend(entries.map(|(key, value)| (key.to_owned(), value.to_owned())));
        Decision::Write(record)
    };
    if me.is_member {
        return founded(EXISTING);
    }
    // A node has started but no founder is recorded, so the ConfigMap was emptied under a running
    // cluster. Join that cluster.
    if peers.any_started {
        return Decision::Join { secure };
    }
    let report = |node: &str| format!("{EMPTY}{node}");
    if !record.contains_key(&report(me.name)) {
        let mut record = record.clone();
        record.insert(report(me.name), "true".to_owned());
        return Decision::Write(record);
    }
    if !me.can_start {
        return Decision::Join { secure };
    }
    let mut silent = peers.nodes.clone();
    silent.retain(|node| !record.contains_key(&report(node)));
    let waits_for = match silent.is_empty() {
        true if peers.nodes.len() >= peers.expected => return founded(me.lot),
        true => "pods that are not scheduled yet".to_owned(),
        false => format!("the node pods on {}", silent.join(", ")),
    };
    Decision::Wait(format!(
        "a new cluster forms only when no machine has the data of an earlier one; waiting for \
         {waits_for}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn empty(name: &str) -> Candidate<'_> {
        Candidate { name, lot: name, is_member: false, secure: true, can_start: true }
    }

    /// Runs one node until it has nothing more to write.
    fn run(record: &mut Record, me: Candidate<'_>, peers: &Peers<'_>) -> Decision {
        loop {
            match decide(record, me, peers) {
                Decision::Write(next) => *record = next,
                decided => return decided,
            }
        }
    }

    fn peers<'a>(nodes: &[&'a str], expected: usize) -> Peers<'a> {
        Peers { nodes: nodes.to_vec(), expected, any_started: false }
    }

    #[test]
    fn one_node_forms_a_secure_cluster_after_all_have_reported() {
        let (mut record, both) = (Record::new(), peers(&["a", "b"], 2));
        assert!(matches!(run(&mut record, empty("a"), &peers(&["a"], 2)), Decision::Wait(_)));
        assert!(matches!(run(&mut record, empty("a"), &both), Decision::Wait(_)));
        assert_eq!(run(&mut record, empty("b"), &both), Decision::Form { secure: true });
        assert_eq!(run(&mut record, empty("a"), &both), Decision::Join { secure: true });
        assert!(record.contains_key(TRASH));
        let wiped = Candidate { lot: "another", ..empty("b") };
        assert_eq!(run(&mut record, wiped, &both), Decision::Join { secure: true });
        let alone = run(&mut Record::new(), empty("a"), &peers(&["a"], 1));
        assert_eq!(alone, Decision::Form { secure: true });
    }

    #[test]
    fn a_machine_without_its_devices_neither_forms_nor_blocks_the_cluster() {
        let (mut record, both) = (Record::new(), peers(&["a", "b"], 2));
        run(&mut record, empty("a"), &both);
        run(&mut record, Candidate { can_start: false, ..empty("b") }, &both);
        assert_eq!(run(&mut record, empty("a"), &both), Decision::Form { secure: true });
    }

    #[test]
    fn a_reinstallation_resumes_the_cluster_even_if_a_new_machine_starts_first() {
        for secure in [false, true] {
            let (mut record, both) = (Record::new(), peers(&["new", "old"], 2));
            let old = Candidate { is_member: true, secure, ..empty("old") };
            assert!(matches!(run(&mut record, empty("new"), &both), Decision::Wait(_)));
            assert_eq!(run(&mut record, old, &both), Decision::Join { secure });
            assert!(!record.contains_key(TRASH));
            assert_eq!(run(&mut record, empty("new"), &both), Decision::Join { secure });
        }
    }

    #[test]
    fn a_running_cluster_is_neither_formed_again_nor_secured() {
        let mut released = Record::from([(FOUNDER.to_owned(), "a".to_owned())]);
        let running = Peers { any_started: true, ..peers(&["a", "b"], 2) };
        assert_eq!(run(&mut released, empty("a"), &running), Decision::Form { secure: false });
        assert_eq!(run(&mut released, empty("b"), &running), Decision::Join { secure: false });
        assert_eq!(run(&mut Record::new(), empty("b"), &running), Decision::Join { secure: false });
    }
}
