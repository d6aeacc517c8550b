//! Checks that the signatures of real tools are detected under their `blkid` names.

use holdfast_io::signature::{self, HeadAndTail};
use std::{
    fs::File,
    io::{self, ErrorKind},
    os::unix::fs::FileExt as _,
    path::Path,
    process::{Command, Output},
};

const MIB: u64 = 1 << 20;

/// Each tool's command line, the signature that it writes, and the image size in MiB.
const TOOLS: &[(&str, &str, u64)] = &[
    ("mkfs.ext2 -q", "ext2", 16),
    ("mkfs.ext3 -q", "ext3", 16),
    ("mkfs.ext4 -q", "ext4", 16),
    ("mkfs.ext4 -q -O journal_dev", "jbd", 16),
    ("mkswap", "swap", 16),
    ("mkswap --pagesize 65536", "swap", 16),
    ("mkfs.minix", "minix", 16),
    ("mkfs.bfs", "bfs", 16),
    ("mkfs.btrfs -q", "btrfs", 128),
    ("mkfs.xfs -q", "xfs", 512),
    ("mkfs.jfs -q", "jfs", 32),
    ("mkudffs", "udf", 32),
    ("mkudffs --media-type=hd --blocksize=4096", "udf", 32),
    ("mkfs.vfat -F 12", "vfat", 8),
    ("mkfs.vfat -F 16", "vfat", 64),
    ("mkfs.vfat -F 32", "vfat", 64),
    ("sgdisk --new=1:0:0", "gpt", 16),
    ("parted --script --align none", "dos", 16),
];

fn run(command: &mut Command) -> Output {
    let output = command.env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin").output();
    output.unwrap_or_else(|error| {
        panic!("cannot run {command:?}, which tests/setup installs: {error}")
    })
}

fn found(path: &Path) -> Vec<&'static str> {
    let file = File::open(path).unwrap();
    let read = |at, len| {
        let mut bytes = vec![0; len];
        match file.read_exact_at(&mut bytes, at) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => {}
            other => other?,
        }
        Ok::<_, io::Error>(bytes)
    };
    let ends = HeadAndTail::read(file.metadata().unwrap().len(), read).unwrap();
    signature::find(&ends).into_iter().map(|found| found.name).collect()
}

/// Returns the signatures that `blkid` and `wipefs` report.
fn known(path: &Path) -> Vec<String> {
    let blkid = ["--probe", "--output", "value", "--match-tag", "TYPE", "--match-tag", "PTTYPE"];
    let wipefs = ["--no-act", "--noheadings", "--output", "TYPE"];
    let outputs = [
        run(Command::new("blkid").args(blkid).arg(path)),
        run(Command::new("wipefs").args(wipefs).arg(path)),
    ];
    let texts = outputs.into_iter().map(|output| String::from_utf8(output.stdout).unwrap());
    let names =
        texts.flat_map(|text| text.lines().map(|name| name.trim().to_owned()).collect::<Vec<_>>());
    // A GPT's protective MBR is not reported separately.
    names.filter(|name| name != "PMBR").collect()
}

#[test]
fn signatures_written_by_real_tools_are_found() {
    let dir = tempfile::tempdir().unwrap();
    for (words, name, mib) in TOOLS {
        let path = dir.path().join("image");
        // Like that of many partitions, the size is not a multiple of 4096.
        File::create(&path).unwrap().set_len(mib * MIB + 512).unwrap();
        let mut words = words.split(' ');
        let mut command = Command::new(words.next().unwrap());
        command.args(words).arg(&path);
        if *name == "dos" {
            command.args(["mklabel", "msdos", "mkpart", "primary", "2048s", "100%"]);
        }
        let output = run(&mut command);
        assert!(output.status.success(), "{command:?}: {output:?}");
        let found = found(&path);
        assert!(found.contains(name), "{command:?}: {found:?}");
        for known in known(&path) {
            assert!(found.contains(&&*known), "{command:?}: {known} is known, here {found:?}");
        }
    }
}
