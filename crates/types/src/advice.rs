//! The commands with values that messages tell users to run (ADR 0117).
//!
//! Each parameter has a kind, which admits only the types that commands accept. For example, the id
//! of a stripe or of a drive's part does not compile. The command line's tests parse [`examples`].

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
    /// Backups, each as `VOLUME@BACKUP`.
    Backups() = [vec!["db@monday".to_owned(), "wal@monday".to_owned()]];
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
    recover_from(volume: Export, replica: Node) =
        "volume recover {volume} --accept-data-loss --from {replica}";
    recover_mixed(volume: Export, replica: Node, stripes: Numbers) =
        "volume recover {volume} --accept-data-loss --from {replica} --accept-mixed-stripes {stripes}";
    attach(volume: Export, node: Node) = "volume attach {volume} --node {node}";
    detach(volume: Export) = "volume detach {volume}";
    detach_from(volume: Export, node: Node) = "volume detach {volume} --node {node}";
    relay(volume: Export, node: Node) = "volume relay {volume} --node {node}";
    move_engine(volume: Export) = "volume move {volume} --node NODE";
    set_minimum(volume: Volume, replicas: Count, minimum: Count) =
        "volume replicas {volume} {replicas} --min-replicas {minimum}";
    qos(volume: Volume) = "volume qos {volume}";
    set_weight(volume: Volume) = "volume qos {volume} --weight N";
    read_across_zones(volume: Volume) = "volume qos {volume} --cross-zone-reads true";
    forget_share(volume: Volume) = "volume label {volume} share-state-";
    resolve_as_ended(volume: Volume) = "volume resolve {volume} --ended";
    delete(volume: Volume) = "volume delete {volume}";
    set_trash_time(volume: Volume) = "volume delete {volume} --trash TIME";
    purge(volume: Volume) = "volume purge {volume}";
    undelete(volume: Volume) = "volume undelete {volume}";
    undelete_as(volume: Volume) = "volume undelete {volume} --as NAME";
    attach_device(volume: Export) = "device attach {volume}";
    detach_device(volume: Export) = "device detach {volume}";
    back_up(volume: Volume, target: Target) = "backup create {volume} --to {target}";
    list_backups(volume: Volume) = "backup list {volume}";
    verify_backups(volume: Volume, target: Target) = "backup verify {volume} --from {target}";
    give_up_backups(volume: Volume) = "backup verify {volume} --accept-data-loss";
    delete_backups(backups: Backups, target: Target) = "backup delete {backups} --from {target}";
    drill(volume: Volume, target: Target) = "backup drill run {volume} --from {target}";
    verify_target(target: Target) = "backup verify VOLUME --from {target}";
    remove_target(target: Target) = "backup target remove {target}";
    promote(volume: Volume) = "standby promote {volume}";
    uncordon(node: Node) = "node uncordon {node}";
    remove_node(node: Node) = "node remove {node}";
    remove_lost_node(node: Node) = "node remove {node} --force";
    mark_reinstalled(node: Node) = "node tag {node} machine-reinstalled";
    take_over_disk(path: Path) = "disk add {path} --take-over";
    drain_disk(disk: Disk) = "disk drain {disk}";
    undrain_disk(disk: Disk) = "disk undrain {disk}";
    remove_disk(disk: Disk) = "disk remove {disk}";
    recover_cluster(data_dir: Path) = "cluster recover --data-dir {data_dir}";
}
