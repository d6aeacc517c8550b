//! Creates file systems that Linux 5.8, the oldest supported kernel, can mount.
//!
//! A volume may move to a host with an older kernel, so this module disables the newer features
//! that a recent `mkfs` enables by default.

use crate::{
    Error, Fs,
    program::{cannot_run, query, run},
};
use std::{path::Path, process::Command};

/// The complete feature set. `none` discards the defaults of `mke2fs.conf`, such as `orphan_file` (Linux 5.15).
const EXT4_FEATURES: &str = "none,has_journal,ext_attr,resize_inode,dir_index,filetype,extent,64bit,\
                             flex_bg,sparse_super,large_file,huge_file,dir_nlink,extra_isize,metadata_csum";

/// Features to disable, by option group, with the kernel that they need. `mkfs.xfs` has no way to reset its defaults.
const XFS_NEWER: [(&str, &str); 7] = [
    ("-m", "rmapbt"),     // experimental in 5.8
    ("-m", "bigtime"),    // 5.10
    ("-m", "inobtcount"), // 5.10
    ("-i", "nrext64"),    // 5.19
    ("-i", "exchange"),   // 6.10
    ("-n", "parent"),     // 6.10
    ("-m", "metadir"),    // 6.13
];

/// Needs Linux 6.1, and is the default since btrfs-progs 6.19.
const BTRFS_NEWER: &str = "block-group-tree";

/// Formats an empty device. The user's `options` override the pinned features.
pub(crate) fn make(fs: Fs, options: &[String], device: &Path) -> Result<(), Error> {
    // An empty volume needs no discard. No force flag is passed, so each `mkfs` keeps its own
    // protection against overwriting data.
    let (program, fixed, pinned): (_, &[&str], _) = match fs {
        Fs::Ext4 => ("mkfs.ext4", &["-q", "-E", "nodiscard", "-O", EXT4_FEATURES], Vec::new()),
        Fs::Xfs => ("mkfs.xfs", &["-q", "-K"], xfs_pins(&help("mkfs.xfs", &[])?, options)),
        Fs::Btrfs => {
            ("mkfs.btrfs", &["-q", "-K"], btrfs_pins(&help("mkfs.btrfs", &["-O", "list-all"])?))
        }
    };
    run(Command::new(program).args(fixed).args(pinned).args(options).arg(device), &[0])
}

/// Returns the text in which a `mkfs` program lists its features. Only listed features are
/// disabled, because it rejects unknown names.
fn help(program: &str, args: &[&str]) -> Result<String, Error> {
    query(Command::new(program).args(args)).map_err(|error| cannot_run(program, &error))
}

/// Returns the options that disable newer XFS features. `mkfs.xfs` rejects duplicates, so this
/// omits features that the user has set, and all of them if there is a configuration file (`-c`).
fn xfs_pins(usage: &str, options: &[String]) -> Vec<String> {
    let is_chosen = |feature: &str| {
        let names =
            |setting: &str| setting.split('=').next().is_some_and(|it| it.ends_with(feature));
        options.iter().any(|option| option.starts_with("-c") || option.split(',').any(names))
    };
    let known = XFS_NEWER.into_iter().filter(|(_, name)| usage.contains(&format!("{name}=")));
    let pinned = known.filter(|(_, name)| !is_chosen(name));
    pinned.flat_map(|(group, name)| [group.to_owned(), format!("{name}=0")]).collect()
}

/// Before btrfs-progs 6.7, the sector size defaults to the page size, and a machine with smaller
/// pages cannot mount the result.
fn btrfs_pins(features: &str) -> Vec<String> {
    let mut pins = vec!["--sectorsize=4096".to_owned()];
    if features.contains(BTRFS_NEWER) {
        pins.extend(["-O".to_owned(), format!("^{BTRFS_NEWER}")]);
    }
    pins
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_features_that_the_program_knows_and_the_user_left_open_are_pinned() {
        let old = "[-m crc=0|1,rmapbt=0|1,reflink=0|1] [-i sparse=0|1]";
        let new = "[-m rmapbt=0|1,bigtime=0|1] [-i nrext64=0|1] [-n ftype=0|1,parent=0|1]";
        let pins = |usage, options: &str| {
            let options: Vec<_> = options.split_whitespace().map(str::to_owned).collect();
            xfs_pins(usage, &options).join(" ")
        };
        assert_eq!(pins(old, "-L db"), "-m rmapbt=0");
        assert_eq!(pins(new, ""), "-m rmapbt=0 -m bigtime=0 -i nrext64=0 -n parent=0");
        assert_eq!(pins(new, "-m crc=1,bigtime=1 -inrext64"), "-m rmapbt=0 -n parent=0");
        assert_eq!(pins(new, "-c options=/etc/xfs.conf"), "");
        assert_eq!(btrfs_pins("no-holes\nblock-group-tree")[1..], ["-O", "^block-group-tree"]);
        assert_eq!(btrfs_pins("no-holes"), ["--sectorsize=4096"]);
    }
}
