//! The commands with values that messages tell users to run (ADR 0117).
//!
//! Each parameter has a kind, which admits only the types that commands accept. For example, the id
//! of a stripe or of a drive's part does not compile. The command line's tests parse [`examples`].
//!
//! Advice may be run much later. A command that changes anything therefore names its object by an
//! [`Id`], and one that affects clients also names the [`Attachment`] that its author has seen.

use crate::{DriveId, NodeId, VolumeId, shell};

/// A value that can be an argument of the given kind.
pub trait Argument<Kind> {
    /// The value as a shell reads it.
    fn quoted(&self) -> String;
}

impl<Kind, T: Argument<Kind> + ?Sized> Argument<Kind> for &T {
    fn quoted(&self) -> String {
        <T as Argument<Kind>>::quoted(self)
    }
}

macro_rules! kinds {
    ($(#[doc = $doc:literal] $Kind:ident($($Type:ty),*) = $examples:expr;)+) => {$(
        #[doc = $doc]
        #[derive(Debug)]
        pub struct $Kind;

        impl $Kind {
            fn example(index: usize) -> impl Argument<$Kind> {
                $examples.into_iter().cycle().nth(index).unwrap_or_default()
            }
        }

        $(impl Argument<$Kind> for $Type {
            fn quoted(&self) -> String {
                shell::word(&self.to_string())
            }
        })*
    )+};
}

const ID: &str = "0b1c7a52-9d0e-4f6a-8c33-5e2d41a7f9b0";
/// The most examples that a kind has.
const EXAMPLES_MAX: usize = 3;

kinds! {
    /// A volume's name, or the id of a deleted volume.
    Volume(str, String, VolumeId) = ["db", ID];
    /// A [`Volume`], or the view of a snapshot.
    Export(str, String, VolumeId) = ["db", ID, "db@monday"];
    /// A node's name or id.
    Node(str, String, NodeId) = ["node1.example", ID];
    /// The id of a volume or a node, as the API reports it. A later one of that name has another.
    Id(str, String, VolumeId, NodeId) = [ID];
    /// The number of a volume's attachment, or `None` if it is detached.
    Attachment() = [Some(7_u64), None];
    /// The number of a volume's stay in the trash, or `None` if its node's release reports none.
    Stay() = [Some(3_u32)];
    /// A drive's id.
    Disk(str, String, DriveId) = [ID];
    /// A backup target's name.
    Target(str, String) = ["vault"];
    /// A directory or a device.
    Path(str, String) = ["/dev/sdb", "/mnt/Bob's disk (2)"];
    /// A number of replicas.
    Count(u8, usize) = [2_u8];
    /// The numbers of some stripes.
    Numbers() = [vec![0_u32, 3]];
    /// Backups, each as `ID@BACKUP`.
    Backups() = [vec![format!("{ID}@monday"), format!("{ID}@tuesday")]];
    /// A duration in seconds.
    Seconds() = [604_800_u64, 90];
    /// A schedule's name.
    Schedule(str, String) = ["daily"];
    /// The options that say when a schedule runs.
    Times() = [vec![("--every", "1d".to_owned())], vec![("--cron", "30 2 * * MON".to_owned())]];
    /// The options that say what a schedule keeps.
    Retention() = [vec![("--keep", 14_u32), ("--keep-weekly", 4)]];
}

impl Argument<Attachment> for Option<u64> {
    fn quoted(&self) -> String {
        self.map_or_else(|| "--if-free".to_owned(), |number| format!("--if-attachment {number}"))
    }
}

impl Argument<Stay> for Option<u32> {
    fn quoted(&self) -> String {
        self.map(|number| format!(" --if-stay {number}")).unwrap_or_default()
    }
}

impl Argument<Seconds> for u64 {
    fn quoted(&self) -> String {
        let mut units = [(86_400, 'd'), (3600, 'h'), (60, 'm')].into_iter();
        let (unit_s, unit) = units.find(|it| self.is_multiple_of(it.0)).unwrap_or((1, 's'));
        format!("{}{unit}", self / unit_s)
    }
}

fn options(all: &[(&str, impl ToString)]) -> String {
    let each =
        all.iter().map(|(flag, value)| format!("{flag} {}", shell::word(&value.to_string())));
    Vec::from_iter(each).join(" ")
}

impl Argument<Times> for Vec<(&str, String)> {
    fn quoted(&self) -> String {
        options(self)
    }
}

impl Argument<Retention> for Vec<(&str, u32)> {
    fn quoted(&self) -> String {
        options(self)
    }
}

impl Argument<Numbers> for Vec<u32> {
    fn quoted(&self) -> String {
        Vec::from_iter(self.iter().map(u32::to_string)).join(",")
    }
}

impl Argument<Backups> for Vec<String> {
    fn quoted(&self) -> String {
        Vec::from_iter(self.iter().map(|it| shell::word(it))).join(" ")
    }
}

macro_rules! commands {
    ($($name:ident($($value:ident: $Kind:ident),+) = $line:literal;)+) => {
        $(
            #[doc = concat!("The command `", $line, "`.")]
            #[must_use]
            pub fn $name($($value: &(impl Argument<$Kind> + ?Sized)),+) -> String {
                format!(concat!("holdfast ", $line), $($value = Argument::<$Kind>::quoted($value)),+)
            }
        )+

        /// Every command, with each example of its parameters' kinds.
        #[must_use]
        pub fn examples() -> std::collections::BTreeSet<String> {
            (0..EXAMPLES_MAX).flat_map(|index| [$($name($(&$Kind::example(index)),+)),+]).collect()
        }
    };
}

// The user replaces the words in capitals.
commands! {
    explain(volume: Export) = "explain {volume}";
    show_volume(volume: Export) = "volume show {volume}";
    recover(volume: Export) = "volume recover {volume}";
    recover_from(volume: Export, replica: Node, id: Id, seen: Attachment) =
        "volume recover {volume} --accept-data-loss --from {replica} --if-id {id} {seen}";
    recover_mixed(volume: Export, replica: Node, stripes: Numbers, id: Id, seen: Attachment) =
        "volume recover {volume} --accept-data-loss --from {replica} --accept-mixed-stripes {stripes} --if-id {id} {seen}";
    attach(volume: Export, node: Node, id: Id, seen: Attachment) =
        "volume attach {volume} --node {node} --if-id {id} {seen}";
    take_over(volume: Export, id: Id, seen: Attachment) =
        "volume attach {volume} --node NODE --if-id {id} {seen} --if-unserved";
    detach(volume: Export, id: Id, seen: Attachment) = "volume detach {volume} --if-id {id} {seen}";
    detach_from(volume: Export, node: Node, id: Id, seen: Attachment) =
        "volume detach {volume} --node {node} --if-id {id} {seen}";
    relay(volume: Export, node: Node, id: Id, seen: Attachment) =
        "volume relay {volume} --node {node} --if-id {id} {seen}";
    move_engine(volume: Export, id: Id, seen: Attachment) =
        "volume move {volume} --node NODE --if-id {id} {seen}";
    set_minimum(volume: Volume, minimum: Count, id: Id, seen: Count) =
        "volume replicas {volume} --min-replicas {minimum} --if-id {id} --if-min-replicas {seen}";
    resume_writes(volume: Volume, minimum: Count, id: Id, seen: Count) =
        "volume replicas {volume} --min-replicas {minimum} --if-id {id} --if-min-replicas {seen} --if-below-minimum";
    qos(volume: Volume, id: Id) = "volume qos {volume} --if-id {id}";
    set_weight(volume: Volume, id: Id) = "volume qos {volume} --weight N --if-id {id}";
    read_across_zones(volume: Volume, id: Id) =
        "volume qos {volume} --cross-zone-reads true --if-id {id}";
    forget_share(volume: Volume, id: Id) = "volume label {volume} share-state- --if-id {id}";
    resolve_as_ended(volume: Volume, id: Id) = "volume resolve {volume} --ended --if-id {id}";
    delete(volume: Volume, id: Id) = "volume delete {volume} --if-id {id}";
    set_trash_time(volume: Id) = "volume delete {volume} --trash TIME";
    purge(volume: Id, seen: Stay) = "volume purge {volume}{seen}";
    undelete(volume: Id) = "volume undelete {volume}";
    undelete_as(volume: Id) = "volume undelete {volume} --as NAME";
    protect(volume: Volume, target: Target, keep: Seconds, id: Id) =
        "volume protect {volume} --to {target} --keep {keep} --if-id {id} --if-unset";
    schedule_snapshots(volume: Volume, name: Schedule, times: Times, keep: Retention, id: Id) =
        "snapshot schedule set {volume} {name} {times} {keep} --if-id {id} --if-unset";
    schedule_backups(volume: Volume, name: Schedule, times: Times, keep: Retention, target: Target, id: Id) =
        "backup schedule set {volume} {name} {times} {keep} --to {target} --if-id {id} --if-unset";
    schedule_drills(volume: Volume, name: Schedule, times: Times, target: Target, id: Id) =
        "backup drill schedule set {volume} {name} {times} --from {target} --if-id {id} --if-unset";
    attach_device(volume: Export, id: Id) = "device attach {volume} --if-id {id}";
    detach_device(volume: Export, id: Id) = "device detach {volume} --if-id {id}";
    back_up(volume: Volume, target: Target, id: Id) =
        "backup create {volume} --to {target} --if-id {id}";
    list_backups(volume: Volume) = "backup list {volume}";
    verify_backups(volume: Volume, target: Target) = "backup verify {volume} --from {target}";
    give_up_backups(volume: Id) = "backup verify {volume} --accept-data-loss";
    cancel_backups(backups: Backups, target: Target) =
        "backup delete {backups} --from {target} --if-running";
    drill(volume: Volume, target: Target, id: Id) =
        "backup drill run {volume} --from {target} --if-id {id}";
    verify_target(target: Target) = "backup verify VOLUME --from {target}";
    remove_target(target: Target) = "backup target remove {target}";
    promote(volume: Volume, id: Id) = "standby promote {volume} --if-id {id}";
    uncordon(node: Id) = "node uncordon {node}";
    remove_node(node: Id) = "node remove {node}";
    remove_lost_node(node: Id) = "node remove {node} --force --if-down";
    mark_reinstalled(node: Id) = "node tag {node} machine-reinstalled";
    take_over_disk(path: Path) = "disk add {path} --take-over";
    drain_disk(disk: Disk) = "disk drain {disk}";
    undrain_disk(disk: Disk) = "disk undrain {disk}";
    remove_disk(disk: Disk) = "disk remove {disk} --if-retired";
    recover_cluster(data_dir: Path) = "cluster recover --data-dir {data_dir}";
}
