//! The system's files, and its first process.

use super::descriptors::Object;
use super::processes::Process;
use super::{Kernel, Thread};
use crate::agenda::Agenda;
use crate::fs::{Device, FileSystem, Node};
use crate::net::Network;
use crate::units::Nanos;
use holdfast_types::Rng;
use rustix::io::Result;
use std::collections::BTreeMap;

/// What guests can read of the real machine.
const OF_HOST: [&str; 5] =
    ["/lib", "/lib64", "/usr/lib", "/usr/share/zoneinfo", "/etc/ld.so.cache"];
/// Its programs that guests can start. Whatever else is installed must not change a run.
const TOOLS: [&str; 6] = ["cat", "cp", "date", "find", "mv", "nsenter"];
/// An HTTP client needs at least one authority. Nobody has the key of this one.
const AUTHORITY: &str = include_str!("authority.pem");

impl Kernel {
    pub(crate) fn new(seed: u64) -> Result<Kernel> {
        let mut tree = FileSystem::new();
        for path in
            OF_HOST.map(str::to_owned).into_iter().chain(TOOLS.map(|it| format!("/usr/bin/{it}")))
        {
            tree.install(&path, Node::Host(path.as_str().into()))?;
        }
        for (name, device) in [
            ("null", Device::Null),
            ("random", Device::Random),
            ("urandom", Device::Random),
            ("simos", Device::Control),
        ] {
            tree.install(&format!("/dev/{name}"), Node::Device(device))?;
        }
        for (path, text) in [
            // Where this device exists, AWS-LC takes its entropy from the kernel and not from the CPU's jitter.
            ("/dev/sysgenid", "\0\0\0\0"),
            ("/etc/ssl/certs/ca-certificates.crt", AUTHORITY),
            ("/etc/hosts", "127.0.0.1 localhost\n"),
            ("/etc/passwd", "root:x:0:0::/:/bin/false\n"),
            ("/etc/group", "root:x:0:\n"),
        ] {
            let file = tree.text(text.as_bytes())?;
            tree.install(path, file)?;
        }
        tree.install("/etc/localtime", Node::Symlink("/usr/share/zoneinfo/UTC".to_owned()))?;
        tree.install("/tmp", Node::Directory(BTreeMap::new()))?;
        tree.install("/proc", Node::Proc)?;
        let mut rng = Rng(seed);
        let network = Network::new(Rng(rng.next_u64()));
        let (files, locks, processes, threads, ready, waiting) = Default::default();
        Ok(Kernel {
            tree,
            calls: 0,
            digest: 0,
            trace_from: Nanos::MAX,
            network,
            files,
            locks,
            processes,
            threads,
            last_number: 1,
            current: 0,
            ready,
            waiting,
            alarms: Agenda::new(),
            rng,
        })
    }

    /// Starts the first process, whose output is that of the simulation.
    pub(crate) fn start(&mut self, arguments: Vec<String>, environment: Vec<String>) -> Result<()> {
        let process = self.processes.insert(Process {
            number: self.last_number + 1,
            directory: "/tmp".to_owned(),
            ..Process::default()
        });
        self.current = self.add_thread(Thread { process, ..Thread::default() });
        let null = self.tree.find("/dev/null")?;
        self.open_inode(null, 0);
        for stream in
            [Box::new(std::io::stdout()) as Box<dyn std::io::Write>, Box::new(std::io::stderr())]
        {
            self.open_object(Object::Console(stream), libc::O_WRONLY as u64);
        }
        self.execute(&arguments[0].clone(), arguments, environment)
    }
}
