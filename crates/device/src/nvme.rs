//! The kernel's NVMe/TCP host, which is driven through `/dev/nvme-fabrics` and sysfs.

use crate::{DeviceKind, DeviceRecord, DeviceSpec};
use holdfast_frontend::nvme::{LocalHost, Subsystem};
use rustix::fs::{CWD, FileType, Mode, major, minor, mknodat};
use std::{
    fs, io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

/// The kernel removes a failed disk's node. A copy in this directory still identifies its mounts.
const NODES: &str = "/dev/holdfast-nvme";
/// The connect options. The kernel must not reconnect by itself, because any process may listen at
/// a stopped node's address. The reconnect delay is therefore 11 days, near the limit of the
/// kernel's timers, and a lost controller only keeps the disk present until the helper replaces it.
/// The keep-alive timeout is long, because there is no other path to fail over to.
const OPTIONS: &str =
    "transport=tcp,ctrl_loss_tmo=-1,reconnect_delay=1000000,duplicate_connect,keep_alive_tmo=30";

/// Reads a sysfs attribute. Returns an empty string if the object was removed.
fn attribute(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap_or_default().trim_end().to_owned()
}

pub(crate) fn nqn(spec: &DeviceSpec) -> String {
    let source = &spec.source;
    Subsystem::name(&source.volume, &spec.volume_id, source.attachment, spec.reader.is_some())
}

/// Returns whether the kernel has NVMe over Fabrics and native multipath. Without multipath, Linux
/// fails a request after a few retries, and a disk cannot follow its node to another address.
pub(crate) fn is_supported() -> bool {
    Path::new("/dev/nvme-fabrics").exists()
        && attribute("/sys/module/nvme_core/parameters/multipath") == "Y"
}

/// Reads the node's current address and the credentials, which lie beside its API socket.
pub(crate) fn local_host(spec: &DeviceSpec) -> io::Result<LocalHost> {
    let data_dir = Path::new(&spec.api).parent().filter(|dir| dir.is_absolute());
    LocalHost::read(data_dir.ok_or(io::ErrorKind::NotFound)?)
}

/// Formats the node's address as connect options.
fn address(host: &LocalHost) -> String {
    let ip = match host.address.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    format!("traddr={ip},trsvcid={},", host.address.port())
}

/// A controller's directory in sysfs.
pub(crate) struct Controller(PathBuf);

impl Controller {
    pub(crate) fn all(spec: &DeviceSpec) -> Vec<Self> {
        let (all, nqn) =
            (fs::read_dir("/sys/class/nvme").into_iter().flatten().flatten(), nqn(spec));
        all.map(|it| Self(it.path()))
            .filter(|it| attribute(it.0.join("subsysnqn")) == nqn)
            .collect()
    }

    pub(crate) fn is_live(&self) -> bool {
        attribute(self.0.join("state")) == "live"
    }

    /// Returns the disk, once the kernel has found the namespace. The path `nvme0c3n1` belongs to
    /// the disk `nvme0n1`.
    pub(crate) fn disk(&self) -> Option<PathBuf> {
        fs::read_dir(&self.0).ok()?.flatten().find_map(|entry| {
            let name = entry.file_name();
            let (subsystem, rest) = name.to_str()?.strip_prefix("nvme")?.split_once('c')?;
            let disk = PathBuf::from(format!("/dev/nvme{subsystem}n{}", rest.split_once('n')?.1));
            disk.exists().then_some(disk)
        })
    }

    fn delete(&self) -> io::Result<()> {
        let file = self.0.join("delete_controller");
        // Ignore the error if the file is gone, which means that a deletion has already begun.
        fs::write(&file, "1").or_else(|error| if file.exists() { Err(error) } else { Ok(()) })
    }
}

/// Takes one step towards a single live controller, and returns it once it has the disk. The call
/// blocks while the kernel connects. The node must just have answered, which shows that it owns the
/// address in its data directory.
pub(crate) fn connect(spec: &DeviceSpec) -> io::Result<Option<Controller>> {
    let mut all = Controller::all(spec);
    match all.iter().position(Controller::is_live).map(|at| all.swap_remove(at)) {
        // The disk would disappear with its last path, so old controllers are deleted only once the
        // new one has the disk.
        Some(current) if current.disk().is_some() => {
            // Delete on other threads, because a deletion can block on the disk's I/O.
            all.into_iter().for_each(|it| drop(std::thread::spawn(move || it.delete())));
            Ok(Some(current))
        }
        Some(_) => Ok(None),
        None => {
            let host = local_host(spec)?;
            let (address, credentials) = (address(&host), host.connect_options());
            let mut options = format!("{address}{OPTIONS},{credentials},nqn={}", nqn(spec));
            options.extend(spec.wait_s.map(|seconds| format!(",fast_io_fail_tmo={seconds}")));
            // Retry once after `EINVAL`. A restarted node may assign the id of the lost controller,
            // which Linux rejects as a duplicate.
            let create = || fs::write("/dev/nvme-fabrics", &options);
            match create() {
                Err(error) if error.kind() == io::ErrorKind::InvalidInput => create(),
                created => created,
            }
            .map(|()| None)
        }
    }
}

/// Removes the disk, which fails its pending and future requests.
pub(crate) fn disconnect(spec: &DeviceSpec) -> io::Result<()> {
    Controller::all(spec).iter().try_for_each(Controller::delete)
}

/// Creates a copy of the disk's device node that outlives the disk. It has the same name, for
/// lookups in sysfs.
pub(crate) fn copy_node(volume: &str, disk: &Path) -> io::Result<PathBuf> {
    remove_node(volume);
    let dir = Path::new(NODES).join(volume);
    fs::create_dir_all(&dir)?;
    let (node, original) = (dir.join(disk.file_name().unwrap_or_default()), fs::metadata(disk)?);
    mknodat(CWD, &node, FileType::BlockDevice, Mode::RUSR | Mode::WUSR, original.rdev())?;
    Ok(node)
}

pub(crate) fn remove_node(volume: &str) {
    let dir = Path::new(NODES).join(volume);
    // Devices of other kinds have no such directory.
    for node in fs::read_dir(&dir).into_iter().flatten().flatten() {
        let _ = fs::remove_file(node.path());
    }
    let _ = fs::remove_dir(dir);
}

/// Returns whether the kernel has removed a device's disk and given its numbers to another one.
pub(crate) fn is_reused(record: &DeviceRecord) -> bool {
    record.kind == DeviceKind::Nvme
        && fs::metadata(&record.device).is_ok_and(|node| {
            let dir = format!("/sys/dev/block/{}:{}", major(node.rdev()), minor(node.rdev()));
            attribute(format!("{dir}/device/subsysnqn")) != nqn(&record.order)
                && Path::new(&dir).exists()
        })
}
