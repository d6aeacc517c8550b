//! Attaches volumes as local block devices, and removes them however a test ends. This needs root.

use crate::cluster::Cluster;
use crate::daemon::binary;
use crate::{Error, Result, tools};
use holdfast_testkit::Wait;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::time::Duration;

const POLL_MS: u64 = 20;

/// A volume's device, which is detached when dropped.
#[derive(Debug)]
pub struct Device<'a> {
    cluster: &'a Cluster,
    volume: String,
}

impl<'a> Device<'a> {
    /// Attaches `volume` through node `index`, with additional arguments for
    /// `holdfast device attach`.
    ///
    /// # Errors
    /// The command fails. The error includes its output.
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

    /// Runs `holdfast device attach` again for this volume, possibly with other arguments.
    ///
    /// # Errors
    /// The command fails. The error includes its output.
    pub fn attach_again(&self, index: usize, args: &[&str]) -> Result<()> {
        let all = [&["device", "attach", &self.volume], args].concat();
        self.cluster.cli(index, &all).map(drop)
    }

    /// Returns the device's path in `/dev/holdfast`.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        Path::new("/dev/holdfast").join(&self.volume)
    }

    /// Returns the device's entry in `holdfast device list`.
    ///
    /// # Errors
    /// The device is not listed.
    pub fn listed(&self) -> Result<Value> {
        let all = self.cluster.json_here(&["device", "list"])?;
        let path = self.path();
        let mut all = all.as_array().cloned().unwrap_or_default().into_iter();
        let found = all.find(|device| device["name"] == path.to_str().unwrap_or_default());
        found.ok_or_else(|| Error::Server(format!("{} is not listed", path.display())))
    }

    /// Returns the process id of the device's helper.
    ///
    /// # Errors
    /// When there is no such device.
    pub fn helper(&self) -> Result<u32> {
        let id = self.listed()?["helper"].as_u64().and_then(|id| id.try_into().ok());
        id.ok_or_else(|| Error::Server("the device has no helper process".to_owned()))
    }

    /// Waits until the device's link is in `state`.
    ///
    /// # Errors
    /// The wait times out. The error includes the current state.
    pub fn wait(&self, state: &str, within: Duration) -> Result<Value> {
        Wait::new(within, POLL_MS).retry(|| match self.listed() {
            Ok(listed) if listed["link"]["state"] != state => {
                Err(Error::Server(format!("waited for {state}: {listed:#}")))
            }
            outcome => Ok(outcome),
        })?
    }

    /// Detaches the device without force.
    ///
    /// # Errors
    /// The command fails. The error includes its output.
    pub fn detach(self) -> Result<()> {
        self.cluster.here(&["device", "detach", &self.volume]).map(drop)
    }

    /// Whether the device's mounted ext4 is frozen. A freeze clears the journal's "needs recovery"
    /// flag in the superblock, and a thaw sets it.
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

/// Runs `holdfast device WORDS` through node `index` as if on another machine, with an empty device
/// registry.
///
/// # Errors
/// The command cannot be started.
pub fn elsewhere(cluster: &Cluster, index: usize, words: &[&str]) -> Result<tools::ToolOutput> {
    let script = "mount -t tmpfs none /run/holdfast && exec \"$@\"";
    let mut command = crate::command!("unshare", "--mount", "sh", "-c", script, "sh");
    command.arg(binary()?).arg("device").args(words).arg("--data-dir").arg(cluster.dir(index));
    tools::run(&mut command)
}

/// A reader of the kernel log, in which tests look for device errors.
#[derive(Debug)]
pub struct KernelLog(std::fs::File);

impl KernelLog {
    /// Opens the kernel log at its current end.
    ///
    /// # Errors
    /// `/dev/kmsg` is not readable, as in many containers.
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
    /// The kernel log cannot be read.
    pub fn about(&mut self, device: &str) -> Result<Vec<String>> {
        use std::io::Read as _;
        let mut lines = Vec::new();
        // Each read returns one message.
        let mut line = [0; 8192];
        loop {
            match self.0.read(&mut line) {
                Ok(bytes) => {
                    let line = String::from_utf8_lossy(&line[..bytes]);
                    // This compares whole words, because `loop10` contains `loop1`.
                    if line.split(|c: char| !c.is_alphanumeric()).any(|word| word == device) {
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
    volume: &'a str,
    process: Option<Process>,
    log: PathBuf,
}

impl<'a> ShareServer<'a> {
    /// Starts a server on loopback that uses the node `node`.
    ///
    /// # Errors
    /// The process cannot be started.
    pub fn start(cluster: &Cluster, node: usize, volume: &'a str) -> Result<Self> {
        let log = cluster.root().join(format!("share{node}.log"));
        let mut share = crate::command!(binary()?, "share", volume, "--listen", "127.0.0.1:0");
        share.args(["--allow", "127.0.0.1", "--data-dir"]).arg(cluster.dir(node));
        share.stderr(std::fs::File::create(&log).map_err(Error::io("create a log"))?);
        let child =
            share.env("HOLDFAST_LOG", "info").spawn().map_err(Error::io("start a share"))?;
        Ok(Self { volume, process: Some(Process(child)), log })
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
        remove_share(self.volume);
    }
}

/// Removes the device and the state that a killed `holdfast share` has left on this machine.
pub(crate) fn remove_share(volume: &str) {
    let detach = ["device", "detach", volume, "--force", "--keep-attached"];
    let _ = binary().and_then(|program| tools::run(crate::command!(program).args(detach)));
    let _ = std::fs::remove_dir_all(Path::new("/run/holdfast/share").join(volume));
}
