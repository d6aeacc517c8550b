//! Volumes as block devices of this machine, for tests. They need root, and go however a test ends.

use crate::cluster::Cluster;
use crate::daemon::binary;
use crate::{Error, Result, tools};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Between looks at whether something has come to be.
const POLL: Duration = Duration::from_millis(20);

/// A volume's device, taken away when dropped.
#[derive(Debug)]
pub struct Device<'a> {
    cluster: &'a Cluster,
    volume: String,
}

impl<'a> Device<'a> {
    /// That of `volume`, through the node `index`, with further arguments of `holdfast device attach`.
    ///
    /// # Errors
    /// With what the command said.
    pub fn attach(
        cluster: &'a Cluster,
        index: usize,
        volume: &str,
        args: &[&str],
    ) -> Result<Device<'a>> {
        let device = Device { cluster, volume: volume.to_owned() };
        device.attach_again(index, args)?;
        Ok(device)
    }

    /// Runs the same command once more, or another one for the same device.
    ///
    /// # Errors
    /// With what it said.
    pub fn attach_again(&self, index: usize, args: &[&str]) -> Result<()> {
        let all = [&["device", "attach", &self.volume], args].concat();
        self.cluster.cli(index, &all).map(drop)
    }

    /// Its name in `/dev`.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        Path::new("/dev/holdfast").join(&self.volume)
    }

    /// What `holdfast device list` says of it.
    ///
    /// # Errors
    /// When it says nothing.
    pub fn listed(&self) -> Result<Value> {
        let all = self.cluster.json_here(&["device", "list"])?;
        let path = self.path();
        let mut all = all.as_array().cloned().unwrap_or_default().into_iter();
        let found = all.find(|device| device["name"] == path.to_str().unwrap_or_default());
        found.ok_or_else(|| Error::Server(format!("{} is not listed", path.display())))
    }

    /// The process that owns it.
    ///
    /// # Errors
    /// When there is no such device.
    pub fn helper(&self) -> Result<u32> {
        let id = self.listed()?["helper"].as_u64().and_then(|id| id.try_into().ok());
        id.ok_or_else(|| Error::Server("a device without a process".to_owned()))
    }

    /// Waits until its link is in `state`.
    ///
    /// # Errors
    /// With what it is instead.
    pub fn wait(&self, state: &str, within: Duration) -> Result<Value> {
        let deadline = Instant::now() + within;
        loop {
            let listed = self.listed()?;
            if listed["link"]["state"] == state {
                return Ok(listed);
            }
            if Instant::now() > deadline {
                return Err(Error::Server(format!("waited for {state}: {listed:#}")));
            }
            std::thread::sleep(POLL);
        }
    }

    /// Takes it away in the regular way.
    ///
    /// # Errors
    /// With what the command said.
    pub fn detach(self) -> Result<()> {
        self.cluster.here(&["device", "detach", &self.volume]).map(drop)
    }

    /// Whether its mounted ext4 is frozen. A freeze clears the journal's "needs recovery" flag in the
    /// superblock, and a thaw sets it.
    ///
    /// # Errors
    /// `dumpe2fs` cannot be started.
    pub fn is_frozen(&self) -> Result<bool> {
        let header = tools::run(&mut crate::command!("dumpe2fs", "-h", self.path()))?;
        Ok(header.code == 0 && !header.out.contains("needs_recovery"))
    }
}

impl Drop for Device<'_> {
    fn drop(&mut self) {
        if !self.path().exists() {
            return;
        }
        let args = ["device", "detach", &self.volume, "--force", "--keep-attached"];
        if let Err(error) = self.cluster.here(&args) {
            eprintln!("{error}");
        }
    }
}

/// `holdfast device WORDS` through the node `index`, as another machine would run it: one that knows of no
/// devices here.
///
/// # Errors
/// When it cannot be run.
pub fn elsewhere(cluster: &Cluster, index: usize, words: &[&str]) -> Result<tools::ToolOutput> {
    let script = "mount -t tmpfs none /run/holdfast && exec \"$@\"";
    let mut command = crate::command!("unshare", "--mount", "sh", "-c", script, "sh");
    command.arg(binary()?).arg("device").args(words).arg("--data-dir").arg(cluster.dir(index));
    tools::run(&mut command)
}

/// What the kernel says from now on of devices that fail.
#[derive(Debug)]
pub struct KernelLog(std::fs::File);

impl KernelLog {
    /// From here on.
    ///
    /// # Errors
    /// Where only the machine's host may read it.
    pub fn from_now() -> Result<KernelLog> {
        use std::io::{Seek as _, SeekFrom};
        use std::os::unix::fs::OpenOptionsExt as _;
        let flags = rustix::fs::OFlags::NONBLOCK.bits().cast_signed();
        let log = std::fs::File::options().read(true).custom_flags(flags).open("/dev/kmsg");
        let mut log = log.map_err(Error::io("read the kernel's log"))?;
        log.seek(SeekFrom::End(0)).map_err(Error::io("read the kernel's log"))?;
        Ok(KernelLog(log))
    }

    /// The lines that name `device`, such as `loop3`.
    ///
    /// # Errors
    /// When it cannot be read.
    pub fn about(&mut self, device: &str) -> Result<Vec<String>> {
        use std::io::Read as _;
        let mut lines = Vec::new();
        // One message a read.
        let mut line = [0; 8192];
        loop {
            match self.0.read(&mut line) {
                Ok(bytes) => {
                    let line = String::from_utf8_lossy(&line[..bytes]);
                    if line.contains(device) {
                        lines.push(line.trim_end().to_owned());
                    }
                }
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => return Ok(lines),
                // Older messages were overwritten before they were read.
                Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => {}
                Err(error) => return Err(Error::io("read the kernel's log")(error)),
            }
        }
    }
}

/// Whether this machine has what devices are made of.
#[must_use]
pub fn is_possible() -> bool {
    let possible = ["/dev/fuse", "/dev/loop-control"].iter().all(|path| Path::new(path).exists());
    if !possible {
        println!("skipped, no FUSE or no loop devices here");
    }
    possible && tools::run(&mut crate::command!("id", "-u")).is_ok_and(|said| said.out == "0\n")
}

/// A process that is killed when it is dropped.
#[derive(Debug)]
pub struct Process(pub std::process::Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A mount point that is thawed when this is dropped, so that a failed test does not hang.
#[derive(Debug)]
pub struct Thaw<'a>(pub &'a Path);

impl Drop for Thaw<'_> {
    fn drop(&mut self) {
        let _ = tools::run(&mut crate::command!("fsfreeze", "--unfreeze", self.0));
    }
}

/// A `holdfast share`. When it is dropped, it releases nothing, as in a power cut.
#[derive(Debug)]
pub struct ShareServer<'a> {
    cluster: &'a Cluster,
    volume: &'a str,
    process: Option<Process>,
    log: PathBuf,
}

impl<'a> ShareServer<'a> {
    /// Starts a server on loopback that uses the node `node`.
    ///
    /// # Errors
    /// The process cannot be started.
    pub fn start(cluster: &'a Cluster, node: usize, volume: &'a str) -> Result<Self> {
        let log = cluster.root().join(format!("share{node}.log"));
        let mut share = crate::command!(binary()?, "share", volume, "--listen", "127.0.0.1:0");
        share.args(["--allow", "127.0.0.1", "--data-dir"]).arg(cluster.dir(node));
        share.stderr(std::fs::File::create(&log).map_err(Error::io("create a log"))?);
        let child =
            share.env("HOLDFAST_LOG", "info").spawn().map_err(Error::io("start a share"))?;
        Ok(Self { cluster, volume, process: Some(Process(child)), log })
    }

    /// Everything that the server has logged.
    #[must_use]
    pub fn log(&self) -> String {
        std::fs::read_to_string(&self.log).unwrap_or_default()
    }
}

impl Drop for ShareServer<'_> {
    fn drop(&mut self) {
        drop(self.process.take());
        let _ = self.cluster.here(&["device", "detach", self.volume, "--force", "--keep-attached"]);
        let _ = std::fs::remove_dir_all(Path::new("/run/holdfast/share").join(self.volume));
    }
}
