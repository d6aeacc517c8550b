//! The timed steps of the backup benchmarks.

use crate::nodes::Nodes;
use crate::sampling::wait;
use holdfast_api::types::{
    AddBackupTarget, AttachVolume, CreateBackup, RestoreVolume, VolumeFilter,
};
use holdfast_tests::cluster::VOLUME;
use holdfast_tests::s3::BUCKET;
use holdfast_tests::seaweedfs::{self, ACCESS_KEY_ID, SECRET_ACCESS_KEY, SeaweedFs};
use holdfast_tests::{Error, Result, command, tools};
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::Instant;

pub(super) const TARGET: &str = "store";
const RESTORED: &str = "restored";

/// A cluster whose volume has the same random bytes as a file.
pub(super) struct Session<'a> {
    pub(super) nodes: &'a Nodes,
    dir: &'a Path,
    file: PathBuf,
    pub(super) bytes: u64,
}

impl<'a> Session<'a> {
    pub(super) fn new(nodes: &'a Nodes, dir: &'a Path, bytes: u64) -> Result<Self> {
        let file = dir.join("data");
        let random = File::open("/dev/urandom").map(|it| it.take(bytes));
        random
            .and_then(|mut random| io::copy(&mut random, &mut File::create(&file)?))
            .map_err(Error::io("write random data"))?;
        let session = Self { nodes, dir, file, bytes };
        session.load(VOLUME).map(|()| session)
    }

    /// Copies the file to the start of an attached volume.
    pub(super) fn load(&self, volume: &str) -> Result<()> {
        tools::succeed(&mut command!("nbdcopy", &self.file, self.nodes.uri(volume, 0)))?;
        self.settle()
    }

    /// Waits until neither the nodes nor the page cache have anything left to write.
    pub(super) fn settle(&self) -> Result<()> {
        self.nodes.settle()?;
        tools::succeed(&mut command!("sync", "--file-system", self.dir)).map(drop)
    }

    /// Runs `work` with an empty SeaweedFS server as the target. A server that is used again would
    /// keep deleted data, and compact it during a measurement.
    pub(super) fn with_seaweedfs<T>(&self, work: impl FnOnce(&str) -> Result<T>) -> Result<T> {
        let dir =
            tempfile::tempdir_in(self.dir).map_err(Error::io("create the store's directory"))?;
        let server = SeaweedFs::start(dir.path(), BUCKET)?;
        self.with_target(&server.endpoint, || work(&server.endpoint))
    }

    pub(super) fn with_target<T>(
        &self,
        endpoint: &str,
        work: impl FnOnce() -> Result<T>,
    ) -> Result<T> {
        let (nodes, mut key) = (self.nodes, [0; 32]);
        getrandom::fill(&mut key).map_err(|error| Error::Tool(error.to_string()))?;
        let add = AddBackupTarget {
            name: TARGET.to_owned(),
            url: format!("s3://{BUCKET}/holdfast"),
            key: hex::encode(key),
            endpoint: Some(endpoint.to_owned()),
            access_key_id: Some(ACCESS_KEY_ID.to_owned()),
            secret_access_key: Some(SECRET_ACCESS_KEY.to_owned()),
            ..AddBackupTarget::default()
        };
        nodes.call(nodes.api.add_backup_target(&add))?;
        let result = work()?;
        nodes.call(nodes.api.remove_backup_target(TARGET))?;
        nodes.delete_snapshots().map(|()| result)
    }

    /// Returns the seconds that rclone takes to upload the file, or to download it again.
    pub(super) fn rclone(&self, endpoint: &str, upload: bool) -> Result<f64> {
        let (remote, copy) = (PathBuf::from(format!(":s3:{BUCKET}/data")), self.dir.join("copy"));
        let (from, to) = if upload { (&self.file, &remote) } else { (&remote, &copy) };
        let mut rclone = command!(seaweedfs::program("rclone")?, "copyto", from, to, "--config=");
        rclone.args(["--s3-provider=SeaweedFS", "--s3-no-check-bucket", "--s3-endpoint", endpoint]);
        rclone.env("RCLONE_S3_ACCESS_KEY_ID", ACCESS_KEY_ID).env_remove("AWS_CA_BUNDLE");
        rclone.env("RCLONE_S3_SECRET_ACCESS_KEY", SECRET_ACCESS_KEY);
        self.settle()?;
        let began = Instant::now();
        tools::succeed(&mut rclone)?;
        let seconds = began.elapsed().as_secs_f64();
        if !upload {
            fs::remove_file(copy).map_err(Error::io("remove the downloaded file"))?;
        }
        Ok(seconds)
    }

    /// Returns the seconds from the request until the backup is complete.
    pub(super) fn back_up(&self, volume: &str) -> Result<f64> {
        self.settle()?;
        let (nodes, began) = (self.nodes, Instant::now());
        let create = CreateBackup { sources: vec![volume.to_owned()], ..CreateBackup::default() };
        nodes.call(nodes.api.create_backup(TARGET, &create))?;
        self.wait_for_transfers(began)
    }

    /// Restores a volume, and returns the seconds to the end of its first read and of its transfer.
    pub(super) fn restore(&self, source: &str, replicas: u8) -> Result<(f64, f64)> {
        self.settle()?;
        let (nodes, began) = (self.nodes, Instant::now());
        let (source, name) = (source.to_owned(), Some(RESTORED.to_owned()));
        let near = Some(nodes.cluster.name(0).to_string());
        let restore = RestoreVolume {
            source,
            name,
            near,
            settings: holdfast_api::types::VolumePatch {
                replicas: Some(replicas),
                ..Default::default()
            },
            ..RestoreVolume::default()
        };
        nodes.call(nodes.api.restore_volume(TARGET, &restore))?;
        nodes.call(nodes.api.attach_volume(RESTORED, &AttachVolume::default()))?;
        nodes.read(RESTORED, self.bytes / 8 * 7)?;
        let times = (began.elapsed().as_secs_f64(), self.wait_for_transfers(began)?);
        nodes.remove(RESTORED).map(|()| times)
    }

    fn wait_for_transfers(&self, began: Instant) -> Result<f64> {
        wait("a transfer", || {
            match &self.nodes.call(self.nodes.api.transfers(VolumeFilter::default()))?[..] {
                [it, ..] if it.error.is_some() => {
                    Err(Error::Server(format!("the transfer failed: {it:?}")))
                }
                all => Ok(all.is_empty()),
            }
        })?;
        Ok(began.elapsed().as_secs_f64())
    }
}
