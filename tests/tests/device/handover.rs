//! Supervisors replace each other while a device is written. Each runs in its own PID namespace, so
//! its helpers are killed when it exits, as in a container.

use super::client::Process;
use super::{on_nodes, until, volume};
use holdfast_tests::cluster::{COME_UP_MAX, Cluster};
use holdfast_tests::daemon::binary;
use holdfast_tests::device::Device;
use holdfast_tests::{command, processes, tools};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::os::unix::{fs::FileExt as _, net::UnixStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread::{self, JoinHandle};
use std::time::Duration;

const BLOCK: u64 = 4096;
const WRITERS: u64 = 8;
/// Each writer cycles through this many blocks, so a lost or late write leaves an older number.
const BLOCKS_EACH: u64 = 16;

/// A machine with its own `/run/holdfast`, so that other tests do not use its supervisors.
struct Machine<'a> {
    cluster: &'a Cluster,
    volume: String,
}

struct Supervisor {
    unshare: Process,
    pid: u32,
}

impl<'a> Machine<'a> {
    fn new(cluster: &'a Cluster, name: &str) -> Self {
        std::fs::create_dir_all("/run/holdfast").unwrap();
        std::fs::create_dir(cluster.root().join("run")).unwrap();
        Self { cluster, volume: volume(cluster, name, "64MiB") }
    }

    fn device(&self, namespaces: &[&str], words: &[&str]) -> Command {
        // Copies of the other tests' mounts would keep their devices busy.
        let script = r#"findmnt -rno TARGET | grep /holdfast-device- | xargs -r umount -lq
            mount --bind "$0" /run/holdfast && exec "$@""#;
        let mut command = command!("unshare", "--mount");
        command.args(namespaces).args(["sh", "-c", script]).arg(self.cluster.root().join("run"));
        command.arg(binary().unwrap()).arg("device").args(words);
        command
    }

    fn supervisor(&self) -> Supervisor {
        let container = ["--pid", "--fork", "--kill-child", "--mount-proc"];
        let before = std::fs::read_link(self.file(".keeper.sock")).ok();
        let unshare = Process(self.device(&container, &["keep", "--hand-over"]).spawn().unwrap());
        until("its socket", || std::fs::read_link(self.file(".keeper.sock")).ok() != before);
        let pid = processes::child(unshare.0.id(), "keep", COME_UP_MAX).unwrap();
        Supervisor { unshare, pid }
    }

    fn file(&self, name: &str) -> PathBuf {
        self.cluster.root().join("run/device").join(name)
    }

    fn path(&self) -> PathBuf {
        Path::new("/dev/holdfast").join(&self.volume)
    }

    fn attach(&self) {
        let mut attach = self.device(&[], &["attach", &self.volume, "--kind", "fuse"]);
        tools::succeed(attach.arg("--data-dir").arg(self.cluster.dir(0))).unwrap();
    }

    fn detach(&self) {
        tools::succeed(&mut self.device(&[], &["detach", &self.volume])).unwrap();
    }

    fn is_handed_over(&self) -> bool {
        tools::succeed(&mut self.device(&[], &["keep", "--check"])).is_ok()
    }

    fn listed(&self) -> Value {
        let all = tools::succeed(&mut self.device(&[], &["list", "-o", "json"])).unwrap();
        serde_json::from_str::<Value>(&all).unwrap()[0].take()
    }
}

impl Drop for Machine<'_> {
    fn drop(&mut self) {
        let words = ["detach", &self.volume, "--force", "--keep-attached"];
        let _ = tools::run(&mut self.device(&[], &words));
    }
}

impl Supervisor {
    fn terminate(&self) {
        kill_process(Pid::from_raw(self.pid.cast_signed()).unwrap(), Signal::TERM).unwrap();
    }

    fn await_exit(mut self) {
        until("the supervisor's exit", || self.unshare.0.try_wait().unwrap().is_some());
        assert!(self.unshare.0.wait().unwrap().success());
    }
}

struct Writers {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<[AtomicU64; WRITERS as usize]>,
    threads: Vec<JoinHandle<()>>,
}

fn block(writer: u64, number: u64) -> (Vec<u8>, u64) {
    let offset = (writer * BLOCKS_EACH + number % BLOCKS_EACH) * BLOCK;
    ((number + 1).to_le_bytes().repeat(BLOCK as usize / 8), offset)
}

impl Writers {
    fn start(device: &Path) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let acknowledged: Arc<[AtomicU64; WRITERS as usize]> = Arc::default();
        let spawn = |writer| {
            let (stop, acknowledged) = (stop.clone(), acknowledged.clone());
            let file = File::options().write(true).open(device).unwrap();
            thread::spawn(move || {
                let count = &acknowledged[writer as usize];
                while !stop.load(SeqCst) {
                    let (data, offset) = block(writer, count.load(SeqCst));
                    file.write_all_at(&data, offset).and_then(|()| file.sync_data()).unwrap();
                    count.fetch_add(1, SeqCst);
                }
            })
        };
        let threads = (0..WRITERS).map(spawn).collect();
        Self { stop, acknowledged, threads }
    }

    fn await_progress(&self) {
        for (count, thread) in self.acknowledged.iter().zip(&self.threads) {
            let before = count.load(SeqCst);
            until("further writes", || {
                assert!(!thread.is_finished(), "a write has failed");
                count.load(SeqCst) > before + 1
            });
        }
    }

    /// Stops writing, detaches the device, and reads the last writes through another node.
    fn verify(self, machine: &Machine<'_>) {
        self.await_progress();
        self.stop.store(true, SeqCst);
        self.threads.into_iter().for_each(|thread| thread.join().unwrap());
        machine.detach();
        let device = Device::attach(machine.cluster, 1, &machine.volume, &[]).unwrap();
        let file = File::open(device.path()).unwrap();
        for (writer, count) in (0..).zip(self.acknowledged.iter()) {
            let count = count.load(SeqCst);
            for number in count.saturating_sub(BLOCKS_EACH)..count {
                let (expected, offset) = block(writer, number);
                let mut found = vec![0; expected.len()];
                file.read_exact_at(&mut found, offset).unwrap();
                assert!(found == expected, "write {number} of {count} by writer {writer}");
            }
        }
    }
}

#[test]
fn a_device_is_written_while_its_supervisors_replace_each_other() {
    on_nodes(|cluster| {
        let machine = Machine::new(cluster, "handover");
        let first = machine.supervisor();
        machine.attach();
        let writers = Writers::start(&machine.path());

        // A deleted pod is told to stop before its successor exists.
        first.terminate();
        until("`keep --check` to fail", || !machine.is_handed_over());
        writers.await_progress();
        let second = machine.supervisor();
        first.await_exit();
        writers.await_progress();

        // An upgrade starts the successor first, and a rollback stops it again.
        let owner = machine.listed()["supervisor"].take();
        let third = machine.supervisor();
        until("the handover", || machine.is_handed_over());
        assert_ne!(machine.listed()["supervisor"], owner);
        writers.await_progress();
        third.terminate();
        third.await_exit();
        assert_eq!(machine.listed()["supervisor"], owner);

        // A successor fails after it has received the descriptors.
        let socket = machine.file(&format!("{}.sock", machine.volume));
        let mut offer = Vec::new();
        UnixStream::connect(socket).unwrap().read_to_end(&mut offer).unwrap();
        assert!(!offer.is_empty());
        writers.await_progress();

        cluster.cli(0, &["volume", "resize", &machine.volume, "--size", "128MiB"]).unwrap();
        machine.attach();
        assert_eq!(File::open(machine.path()).unwrap().seek(SeekFrom::End(0)).unwrap(), 128 << 20);

        // Without a successor, a supervisor exits when its last device is detached.
        second.terminate();
        writers.verify(&machine);
        second.await_exit();
        cluster.until_status_is_healthy(0);
    });
}

#[test]
fn a_handover_waits_for_requests_that_wait_for_the_node() {
    on_nodes(|cluster| {
        let machine = Machine::new(cluster, "blocked-handover");
        let first = machine.supervisor();
        machine.attach();
        let writers = Writers::start(&machine.path());
        writers.await_progress();
        cluster.kill(0).unwrap();
        until("blocked I/O", || machine.listed()["link"]["state"] == "waiting");

        first.terminate();
        let _second = machine.supervisor();
        // This is longer than the successor's first attempt lasts.
        thread::sleep(Duration::from_secs(7));
        assert!(!machine.is_handed_over());
        cluster.start(0).unwrap();
        first.await_exit();
        assert!(machine.is_handed_over());
        writers.verify(&machine);
    });
}
