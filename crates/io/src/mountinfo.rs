//! The parser for the kernel's mount table (proc_pid_mountinfo(5)).

use crate::loop_device::numbers;
use std::{
    ffi::OsString,
    fs, io,
    os::unix::ffi::OsStringExt as _,
    path::{Path, PathBuf},
};

const TABLE: &str = "/proc/self/mountinfo";

/// A mounted file system, or a part of one that is bound elsewhere.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MountEntry {
    /// Major and minor number of the mounted device.
    pub numbers: (u32, u32),
    /// The mounted path within the file system, which is `/` for all of it.
    pub root: PathBuf,
    /// The mount point.
    pub dir: PathBuf,
    /// The file system type.
    pub kind: String,
    /// The mount source, as it was given to mount(2).
    pub what: String,
}

/// Returns all mounts that this process sees, in mount order.
///
/// # Errors
/// There is no `/proc`.
pub fn all() -> io::Result<Vec<MountEntry>> {
    Ok(fs::read(TABLE)?.split(|&byte| byte == b'\n').filter_map(parse).collect())
}

/// Returns the mounts of a device, newest first.
#[must_use]
pub fn of_device(device: &Path) -> Vec<MountEntry> {
    let Ok(Some(of)) = numbers(device) else { return Vec::new() };
    let all = all().unwrap_or_default().into_iter().rev();
    // btrfs uses anonymous device numbers, so match its mount source instead.
    let by_name = |mount: &MountEntry| {
        mount.kind == "btrfs" && numbers(Path::new(&mount.what)).is_ok_and(|it| it == Some(of))
    };
    all.filter(|mount| mount.numbers == of || by_name(mount)).collect()
}

/// Returns the topmost mount on `path`, which may be a file.
#[must_use]
pub fn on(path: &Path) -> Option<MountEntry> {
    let path = resolved(path);
    all().ok()?.into_iter().rev().find(|mount| mount.dir == path)
}

/// Canonicalises `path` for comparison with the mount table. It also works if the last component
/// does not exist or is a broken mount.
#[must_use]
pub fn resolved(path: &Path) -> PathBuf {
    let by_parent = || Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?));
    path.canonicalize().ok().or_else(by_parent).unwrap_or_else(|| path.to_owned())
}

/// `36 35 98:0 /part /mnt2 rw,noatime master:1 - ext3 /dev/root rw`
fn parse(line: &[u8]) -> Option<MountEntry> {
    let mut words = line.split(|&byte| byte == b' ');
    let (major, minor) = std::str::from_utf8(words.nth(2)?).ok()?.split_once(':')?;
    let (root, dir) = (unescaped(words.next()?), unescaped(words.next()?));
    let mut rest = words.skip_while(|&word| word != b"-").skip(1);
    let kind = String::from_utf8_lossy(rest.next()?).into_owned();
    let what = unescaped(rest.next()?).to_string_lossy().into_owned();
    let numbers = (major.parse().ok()?, minor.parse().ok()?);
    Some(MountEntry { numbers, root, dir, kind, what })
}

/// Decodes a field of the mount table or fstab(5), in which whitespace and backslashes are escaped
/// as `\` and three octal digits.
#[must_use]
pub fn unescaped(word: &[u8]) -> PathBuf {
    let mut bytes = Vec::with_capacity(word.len());
    let mut rest = word;
    while let Some((&first, after)) = rest.split_first() {
        let digits = after.get(..3).filter(|_| first == b'\\');
        let code = digits.and_then(|digits| std::str::from_utf8(digits).ok());
        match code.and_then(|code| u8::from_str_radix(code, 8).ok()) {
            Some(byte) => {
                bytes.push(byte);
                rest = &after[3..];
            }
            None => {
                bytes.push(first);
                rest = after;
            }
        }
    }
    OsString::from_vec(bytes).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mountinfo_lines_are_parsed() {
        let line =
            br"36 35 7:3 /a\134b /srv/a\040b rw,noatime shared:1 master:2 - ext4 /dev/loop3 rw";
        let expected = MountEntry {
            numbers: (7, 3),
            root: r"/a\b".into(),
            dir: "/srv/a b".into(),
            kind: "ext4".to_owned(),
            what: "/dev/loop3".to_owned(),
        };
        assert_eq!(parse(line), Some(expected));
        assert_eq!(parse(b""), None);
        assert!(on(Path::new("/proc")).is_some_and(|mount| mount.kind == "proc"));
    }
}
