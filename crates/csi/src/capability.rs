//! Converts CSI volume capabilities to the driver's usage modes.

use crate::{
    proto::{
        VolumeCapability,
        volume_capability::{AccessType, access_mode::Mode},
    },
    status::missing,
};
use holdfast_device::Fs;
use tonic::Status;

/// The access mode and access type of a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct VolumeUsageMode {
    /// Whether several nodes may use the volume at once.
    pub(crate) shared: bool,
    /// Whether all access is read-only.
    pub(crate) read_only: bool,
    /// Whether the volume may be published to only one workload.
    pub(crate) single_writer: bool,
    /// The file system settings, or `None` for a raw block device.
    pub(crate) files: Option<FilesystemUsage>,
}

/// A volume with a file system.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FilesystemUsage {
    /// The file system with which an empty volume is formatted.
    pub(crate) fs: Fs,
    /// Options for mount(8).
    pub(crate) options: Vec<String>,
}

impl VolumeUsageMode {
    /// Converts a capability, and fails if it is missing or unsupported.
    pub(crate) fn of(capability: Option<&VolumeCapability>) -> Result<Self, Status> {
        let capability = capability.ok_or_else(|| missing("volume capability"))?;
        let mode = capability.access_mode.as_ref().map(|mode| mode.mode()).unwrap_or_default();
        let (shared, read_only, single_writer) = match mode {
            Mode::Unknown => return Err(missing("access mode")),
            Mode::SingleNodeWriter | Mode::SingleNodeMultiWriter => (false, false, false),
            Mode::SingleNodeSingleWriter => (false, false, true),
            Mode::SingleNodeReaderOnly => (false, true, false),
            Mode::MultiNodeReaderOnly => (true, true, false),
            Mode::MultiNodeSingleWriter | Mode::MultiNodeMultiWriter => (true, false, false),
        };
        let files = match &capability.access_type {
            None => return Err(missing("access type")),
            Some(AccessType::Block(_)) => None,
            Some(AccessType::Mount(mount)) => {
                let fs = match mount.fs_type.as_str() {
                    "" | "ext4" => Fs::Ext4,
                    "xfs" => Fs::Xfs,
                    "btrfs" if shared && !read_only => {
                        return Err(Status::invalid_argument(
                            "btrfs cannot be ReadWriteMany; use ext4 or xfs",
                        ));
                    }
                    "btrfs" => Fs::Btrfs,
                    other => {
                        return Err(Status::invalid_argument(format!(
                            "file system {other:?} is not supported; use ext4, xfs or btrfs"
                        )));
                    }
                };
                Some(FilesystemUsage { fs, options: mount.mount_flags.clone() })
            }
        };
        Ok(Self { shared, read_only, single_writer, files })
    }

    /// The file system, if several nodes write to it and therefore need an NFS server.
    pub(crate) fn share(&self) -> Option<&FilesystemUsage> {
        self.files.as_ref().filter(|_| self.shared && !self.read_only)
    }

    /// Converts all capabilities of a request, which must have at least one.
    pub(crate) fn of_all(capabilities: &[VolumeCapability]) -> Result<Vec<Self>, Status> {
        if capabilities.is_empty() {
            return Err(missing("volume capabilities"));
        }
        capabilities.iter().map(|capability| Self::of(Some(capability))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::volume_capability::{AccessMode, BlockVolume, MountVolume};

    fn used(mode: Mode, fs_type: Option<&str>) -> Result<VolumeUsageMode, Status> {
        let mount =
            |fs_type: &str| MountVolume { fs_type: fs_type.to_owned(), ..MountVolume::default() };
        let access_type = match fs_type {
            Some(fs_type) => AccessType::Mount(mount(fs_type)),
            None => AccessType::Block(BlockVolume {}),
        };
        let access_mode = Some(AccessMode { mode: mode as i32 });
        VolumeUsageMode::of(Some(&VolumeCapability { access_mode, access_type: Some(access_type) }))
    }

    #[test]
    fn several_writers_of_a_file_system_need_a_share() {
        for mode in [Mode::MultiNodeMultiWriter, Mode::MultiNodeSingleWriter] {
            assert!(used(mode, Some("ext4")).is_ok_and(|usage| usage.share().is_some()));
            assert!(used(mode, Some("btrfs")).is_err());
            assert!(used(mode, None).is_ok_and(|usage| usage.shared && usage.share().is_none()));
        }
        assert!(used(Mode::MultiNodeReaderOnly, Some("xfs")).is_ok_and(|usage| usage.read_only));
        assert!(used(Mode::SingleNodeWriter, Some("ntfs")).is_err());
        assert!(used(Mode::Unknown, None).is_err() && VolumeUsageMode::of(None).is_err());
        assert!(VolumeUsageMode::of_all(&[]).is_err());
    }
}
