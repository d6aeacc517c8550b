//! Helpers for the backend tests.

use holdfast_io::{
    BackendChoice, Buf, BufPool, Completion, Disk, DiskError, FileId, IoQueue, Op, OpResult,
    OpenMode, Token, open_disk,
};
use std::{path::Path, path::PathBuf, process::Command};
use tempfile::{TempDir, tempdir};

pub(crate) const BLOCK: usize = 4096;

/// The backends that each test runs on.
pub(crate) const BACKENDS: [BackendChoice; 3] =
    [BackendChoice::Uring, BackendChoice::UringUnregistered, BackendChoice::Threads];

/// A disk with its pool and helpers that block.
pub(crate) struct Bench {
    pub(crate) disk: Box<dyn Disk>,
    pub(crate) pool: BufPool,
}

impl Bench {
    pub(crate) fn open(root: &Path, choice: BackendChoice) -> Self {
        let pool = BufPool::new(1 << 20);
        let disk = open_disk(root, choice, std::slice::from_ref(&pool)).unwrap();
        Self { disk, pool }
    }

    /// Opens a new directory, and creates the file `data` in it.
    pub(crate) fn with_file(choice: BackendChoice) -> (TempDir, Self, FileId) {
        let dir = tempdir().unwrap();
        let mut bench = Self::open(dir.path(), choice);
        let file = bench.disk.open("data", OpenMode::CreateNew).unwrap();
        (dir, bench, file)
    }

    /// Returns `blocks` blocks that are filled with `first`, `first + 1`, and so on.
    pub(crate) fn pattern(&self, first: u32, blocks: usize) -> Buf {
        let mut buf = self.pool.alloc(blocks * BLOCK);
        for (i, word) in buf.as_chunks_mut::<4>().0.iter_mut().enumerate() {
            let value = first.wrapping_add((i * 4 / BLOCK) as u32);
            word.copy_from_slice(&value.to_le_bytes());
        }
        buf.freeze()
    }

    pub(crate) fn write(&mut self, file: FileId, offset: u64, buf: &Buf, durable: bool) {
        let op = Op::Write { file, offset, bufs: vec![buf.clone()], durable };
        let OpResult::Written(bufs) = self.disk.run(op).unwrap() else {
            panic!("the write returned an unexpected result")
        };
        assert_eq!(bufs.len(), 1);
    }

    pub(crate) fn read(&mut self, file: FileId, offset: u64, len: usize) -> Buf {
        self.try_read(file, offset, len).unwrap()
    }

    pub(crate) fn try_read(
        &mut self,
        file: FileId,
        offset: u64,
        len: usize,
    ) -> Result<Buf, DiskError> {
        let mut buf = self.pool.alloc(len);
        buf.fill(0xee);
        match self.disk.run(Op::Read { file, offset, buf })? {
            OpResult::Read(buf) => Ok(buf.freeze()),
            other => panic!("a read gave {other:?}"),
        }
    }

    pub(crate) fn submit(&mut self, ops: impl IntoIterator<Item = Op>) {
        let mut queue = IoQueue::new();
        for (i, op) in ops.into_iter().enumerate() {
            queue.push(Token(i as u64), op);
        }
        self.disk.submit(&mut queue);
        assert!(queue.is_empty());
    }

    /// Waits for all operations in flight, and returns their results in token order.
    pub(crate) fn finish(&mut self) -> Vec<Completion> {
        let mut done = Vec::new();
        while self.disk.in_flight() > 0 {
            self.disk.wait(&mut done);
        }
        done.sort_by_key(|completion| completion.token);
        done
    }
}

/// Runs a test under its name on every backend.
macro_rules! on_every_backend {
    ($($name:ident),* $(,)?) => {
        mod registered {
            $(#[test] fn $name() { super::$name(holdfast_io::BackendChoice::Uring) })*
        }
        mod unregistered {
            $(#[test] fn $name() { super::$name(holdfast_io::BackendChoice::UringUnregistered) })*
        }
        mod threads {
            $(#[test] fn $name() { super::$name(holdfast_io::BackendChoice::Threads) })*
        }
    };
}

/// Returns a write of `buf` that starts at a block.
pub(crate) fn write_at(file: FileId, block: usize, buf: Buf, durable: bool) -> Op {
    Op::Write { file, offset: (block * BLOCK) as u64, bufs: vec![buf], durable }
}

/// Returns a command that runs an ignored test of this binary in a process of its own.
pub(crate) fn child(test: &str) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", test, "--ignored", "--nocapture"]);
    command
}

pub(crate) fn assert_passes(child: &mut Command) {
    let output = child.output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("1 passed"), "{text}\n{}", String::from_utf8_lossy(&output.stderr));
}

pub(crate) fn succeeds(command: &mut Command) -> bool {
    command.output().is_ok_and(|output| output.status.success())
}

/// A mount point, which is unmounted when dropped.
pub(crate) struct Mounted(pub(crate) PathBuf);

impl Mounted {
    /// Mounts a new ext4 image below `dir`. This needs root.
    pub(crate) fn ext4(dir: &TempDir, bytes: u64, options: &[&str]) -> Self {
        let (image, root) = (dir.path().join("image"), dir.path().join("root"));
        std::fs::File::create(&image).unwrap().set_len(bytes).unwrap();
        std::fs::create_dir(&root).unwrap();
        let made = succeeds(Command::new("mkfs.ext4").args(["-q", "-F"]).args(options).arg(&image))
            && succeeds(Command::new("mount").args(["-o", "loop"]).args([&image, &root]));
        assert!(made, "mounting an ext4 image needs root and a loop device");
        Self(root)
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(&self.0).status();
    }
}
