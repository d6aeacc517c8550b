//! The servers that are compared, each on storage of its own.

mod helper;
mod kind;
mod running;

pub(crate) use kind::Kind;
pub(crate) use running::RunningPeer;

use crate::ceph::Ceph;
use crate::fio::{Figures, Fio, FioTarget, Job, Length};
use crate::floor::{self, Floor, Variant};
use crate::nodes::{LOG_MIB, Nodes, setup};
use crate::sampling::{Process, Sample, usage, wait, wait_quiet};
use helper::Helper;
use holdfast_tests::cluster::Setup;
use holdfast_tests::{Error, Result, command, tools};
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// The variable that names the program of [`Kind::HoldfastOther`].
pub(crate) const OTHER_BIN: &str = "HOLDFAST_OTHER_BIN";
/// Volume sizes are rounded down to a multiple of this.
pub(crate) const VOLUME_STEP_BYTES: u64 = 4 << 20;

/// A running server with filled volumes. Dropping it stops its processes and deletes its files.
pub(crate) struct Subject {
    pub(crate) kind: Kind,
    /// The heading of its column.
    pub(crate) name: String,
    pub(crate) volumes: Vec<FioTarget>,
    volume_bytes: u64,
    /// The volumes that have a block device.
    devices: Vec<String>,
    // The remaining fields are in the order in which they must be dropped.
    helpers: Vec<Helper>,
    backend: Backend,
    dir: TempDir,
}

enum Backend {
    Files,
    Floor(Floor),
    Ceph(Box<Ceph>),
    Holdfast(Box<Nodes>),
}

/// The name of a Holdfast volume. It includes the process id, because device names are global.
pub(crate) fn volume_name(number: u32) -> String {
    format!("bench-{}-{number}", std::process::id())
}

/// The program of [`Kind::HoldfastOther`].
pub(crate) fn other_program() -> Result<PathBuf> {
    let unset = || Error::Tool(format!("set {OTHER_BIN} to a program"));
    std::env::var_os(OTHER_BIN).map(PathBuf::from).ok_or_else(unset)
}

impl Subject {
    /// Starts a server with `count` volumes that together have `bytes`. Holdfast's nodes get
    /// `args`.
    pub(crate) fn start(
        kind: Kind,
        dir: &Path,
        count: u32,
        bytes: u64,
        args: &[String],
    ) -> Result<Self> {
        let mut subject = Self::empty(kind, kind.id(), dir, count, bytes)?;
        let volume_bytes = subject.volume_bytes;
        match kind {
            Kind::Floor | Kind::FloorCrc | Kind::FloorBridge => subject.start_floor(count)?,
            Kind::Raw | Kind::QemuNbd | Kind::Quorum => subject.start_files(count)?,
            Kind::TgtBridge | Kind::TgtAlikeBridge => subject.start_tgt(count)?,
            Kind::Ceph => {
                let ceph = Ceph::start(subject.dir.path(), count, volume_bytes)?;
                subject.volumes.clone_from(&ceph.volumes);
                subject.backend = Backend::Ceph(ceph.into());
            }
            _ => subject.start_holdfast(count, args)?,
        }
        subject.measure(Job::large("write"), Length::Once).map(|_| subject)
    }

    /// Fills the one volume of a server that already runs.
    pub(crate) fn of_running(peer: &RunningPeer, dir: &Path, bytes: u64) -> Result<Self> {
        let mut subject = Self::empty(Kind::Running, peer.name.clone(), dir, 1, bytes)?;
        let (fio_args, bytes) = (peer.fio_args.clone(), subject.volume_bytes);
        subject.volumes.push(FioTarget { fio_args, environment: Vec::new(), bytes });
        subject.measure(Job::large("write"), Length::Once).map(|_| subject)
    }

    fn empty(kind: Kind, name: String, dir: &Path, count: u32, bytes: u64) -> Result<Self> {
        let volume_bytes = bytes / u64::from(count) / VOLUME_STEP_BYTES * VOLUME_STEP_BYTES;
        if volume_bytes == 0 {
            return Err(Error::Tool("--area must be at least 4 MiB for each volume".to_owned()));
        }
        eprintln!("{name}: filling {count} × {} MiB", volume_bytes >> 20);
        let dir = tempfile::tempdir_in(dir).map_err(Error::io("create a data directory"))?;
        let ((volumes, devices, helpers), backend) = (Default::default(), Backend::Files);
        Ok(Self { kind, name, volumes, volume_bytes, devices, helpers, backend, dir })
    }

    fn start_holdfast(&mut self, count: u32, args: &[String]) -> Result<()> {
        let (nodes, first_address) = (self.kind.copies() as usize, 3 * self.kind as usize);
        let mut setup = Setup { nodes, first_address, ..setup(LOG_MIB, args) };
        let (replicas, mut program) = (nodes.to_string(), None);
        let mut flags = vec!["--replicas", &replicas];
        match self.kind {
            Kind::IscsiBridge | Kind::IscsiX1Bridge => setup = setup.with(["--iscsi=127.0.0.1:0"]),
            Kind::HoldfastEncrypted => {
                let key = self.dir.path().join("wrapping.key");
                write_key(&key).map_err(Error::io("write a wrapping key"))?;
                setup = setup.with(["--wrapping-key", &format!("file:{}", key.display())]);
                flags.push("--encrypted");
            }
            Kind::HoldfastOther => program = Some(other_program()?),
            _ => {}
        }
        let nodes = Nodes::start(self.dir.path(), setup, program)?;
        if self.kind == Kind::HoldfastTls {
            nodes.cluster.cli(0, &["cluster", "secure"])?;
        }
        let added = (0..count).try_for_each(|at| self.add_volume(&nodes, volume_name(at), &flags));
        // After a failure, `drop` needs the nodes to detach the devices.
        self.backend = Backend::Holdfast(nodes.into());
        added
    }

    fn add_volume(&mut self, nodes: &Nodes, name: String, flags: &[&str]) -> Result<()> {
        nodes.create(&name, self.volume_bytes, 0, flags)?;
        match self.kind {
            Kind::NbdBridge | Kind::IscsiBridge | Kind::IscsiX1Bridge => {
                let field = if self.kind == Kind::NbdBridge { "uri" } else { "iscsi" };
                wait("a volume's URL", || Ok(nodes.show(&name)?["attached"][field].is_string()))?;
                self.bridge(nodes.show(&name)?["attached"][field].as_str().unwrap_or_default())?;
            }
            Kind::Device => {
                nodes.cluster.cli(0, &["device", "attach", &name, "--take-over"])?;
                let path = Path::new("/dev/holdfast").join(&name);
                self.volumes.push(FioTarget::direct(&path, self.volume_bytes));
                self.devices.push(name);
            }
            _ => self.volumes.extend(nodes.target(&name, 0)?),
        }
        Ok(())
    }

    fn start_floor(&mut self, count: u32) -> Result<()> {
        let variant = Variant { checksums: self.kind == Kind::FloorCrc, ..Variant::default() };
        let floor = std::env::current_exe()
            .and_then(|it| floor::start(&it, self.dir.path(), self.volume_bytes, count, variant))
            .map_err(Error::io("start the floor"))?;
        for uri in (0..count).map(|number| floor.uri(number)) {
            match self.kind {
                Kind::FloorBridge => self.bridge(&uri)?,
                _ => self.volumes.push(FioTarget::nbd(&uri, self.volume_bytes)),
            }
        }
        self.backend = Backend::Floor(floor);
        Ok(())
    }

    fn start_files(&mut self, count: u32) -> Result<()> {
        for _ in 0..count {
            let volume = match self.kind {
                Kind::Raw => FioTarget::direct(&self.file()?, self.volume_bytes),
                Kind::QemuNbd => self.serve_file().map(|socket| self.target(&socket))?,
                _ => {
                    let mut image = "driver=quorum,vote-threshold=2,read-pattern=fifo".to_owned();
                    for copy in 0..self.kind.copies() {
                        let path = format!("server.path={}", self.serve_file()?.display());
                        let options = ["driver=nbd", "server.type=unix", &path];
                        image.extend(options.map(|option| format!(",children.{copy}.{option}")));
                    }
                    self.qemu_nbd(&["--image-opts", &image]).map(|socket| self.target(&socket))?
                }
            };
            self.volumes.push(volume);
        }
        Ok(())
    }

    fn start_tgt(&mut self, count: u32) -> Result<()> {
        let files = (0..count).map(|_| self.file()).collect::<Result<Vec<_>>>()?;
        let (tgt, urls) = Helper::tgtd(self.dir.path(), &files, self.kind == Kind::TgtAlikeBridge)?;
        self.helpers.push(tgt);
        urls.iter().try_for_each(|url| self.bridge(url))
    }

    fn file(&self) -> Result<PathBuf> {
        let file = tempfile::NamedTempFile::new_in(&self.dir).and_then(|file| Ok(file.keep()?));
        let path = file.and_then(|(file, path)| file.set_len(self.volume_bytes).map(|()| path));
        path.map_err(Error::io("create a volume's file"))
    }

    fn serve_file(&mut self) -> Result<PathBuf> {
        let file = self.file()?.display().to_string();
        self.qemu_nbd(&["-f", "raw", "--cache=none", "--aio=io_uring", &file])
    }

    fn bridge(&mut self, url: &str) -> Result<()> {
        let socket = self.qemu_nbd(&["-f", "raw", "--cache=none", url])?;
        self.volumes.push(self.target(&socket));
        Ok(())
    }

    /// Starts a qemu-nbd that stops before its backends, and returns its socket.
    fn qemu_nbd(&mut self, args: &[&str]) -> Result<PathBuf> {
        let socket = self.dir.path().join(format!("{}.sock", self.helpers.len()));
        self.helpers.insert(0, Helper::qemu_nbd(&socket, args)?);
        Ok(socket)
    }

    fn target(&self, socket: &Path) -> FioTarget {
        FioTarget::nbd(&format!("nbd+unix:///?socket={}", socket.display()), self.volume_bytes)
    }

    pub(crate) fn nodes(&self) -> Option<&Nodes> {
        if let Backend::Holdfast(nodes) = &self.backend { Some(nodes) } else { None }
    }

    pub(crate) fn processes(&self) -> Result<Vec<Process>> {
        let mut all = match &self.backend {
            Backend::Files => Vec::new(),
            Backend::Floor(it) => it.pids().iter().map(|id| Process::new("floor", *id)).collect(),
            Backend::Ceph(ceph) => ceph.processes()?,
            Backend::Holdfast(nodes) => nodes.processes()?,
        };
        all.extend(self.helpers.iter().map(Helper::process));
        if let Some(nodes) = self.nodes().filter(|_| !self.devices.is_empty()) {
            let devices = nodes.cluster.json_here(&["device", "list"])?;
            for it in devices.as_array().into_iter().flatten() {
                if self.devices.iter().any(|name| it["order"]["source"]["volume"] == *name) {
                    all.extend(it["helper"].as_u64().map(|id| Process::new("device", id as u32)));
                }
            }
        }
        Ok(all)
    }

    /// Waits until the server has finished its background work.
    pub(crate) fn settle(&self) -> Result<()> {
        match &self.backend {
            Backend::Files => Ok(()),
            Backend::Floor(_) => wait_quiet(&self.processes()?),
            Backend::Ceph(ceph) => ceph.settle(),
            Backend::Holdfast(nodes) => nodes.settle(),
        }
    }

    /// Replaces the first volume's snapshot with a new one. The shell command `for_running` does
    /// that for a running peer.
    pub(crate) fn replace_snapshot(&self, for_running: Option<&str>) -> Result<()> {
        let refusal = |why: &str| Err(Error::Tool(why.to_owned()));
        match (self.nodes(), self.kind, for_running) {
            (Some(nodes), ..) => {
                nodes.delete_snapshots()?;
                nodes.snapshot(&volume_name(0))?;
                nodes.settle()
            }
            (None, Kind::Running, Some(script)) => {
                tools::succeed(&mut command!("sh", "-c", script, "sh", &self.name)).map(drop)
            }
            (None, Kind::Running, None) => refusal("this job needs --snapshot-command"),
            (None, ..) => refusal("the benchmark takes no snapshots of this server"),
        }
    }

    /// Runs a job. The server's resource usage includes the background work that the job causes.
    pub(crate) fn measure(&self, job: Job, length: Length) -> Result<(Figures, Sample)> {
        usage(&self.processes()?, || {
            let figures = Fio::run(job, &self.volumes, length)?;
            if job.writes() { self.settle().map(|()| figures) } else { Ok(figures) }
        })
    }
}

impl Drop for Subject {
    fn drop(&mut self) {
        for name in &self.devices {
            let detach = ["device", "detach", name, "--force", "--keep-attached"];
            if let Some(Err(error)) = self.nodes().map(|nodes| nodes.cluster.here(&detach)) {
                eprintln!("{error}");
            }
        }
    }
}

fn write_key(path: &Path) -> io::Result<()> {
    let mut key = [0_u8; 32];
    getrandom::fill(&mut key)?;
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(hex::encode(key).as_bytes())
}
