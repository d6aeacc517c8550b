//! One volume's objects in a target, and the commit protocol of its root.
//!
//! Creating the next root with a conditional write is the only commit. A writer that has paused could
//! create a root that the collector has deleted since, so every writer confirms that its number is
//! too recent for that (ADR 0054).

mod fallback;
mod pruning;

use crate::{
    Error, Owner, Result, Root, Seen, Target,
    crypto::{self, VERSION, VERSION_WITHOUT_DELTAS},
    error::Invalid,
};
use holdfast_types::VolumeId;
use parking_lot::Mutex;
use std::sync::Arc;

/// The limit on a root, compressed or not. A backup takes about 600 bytes of it.
const ROOT_BYTES_MAX: usize = 16 << 20;
/// The contents of an emptied root.
const EMPTIED: &[u8] = b"superseded\n";
/// The maximum number of attempts at one commit. Each failed attempt means that another commit has
/// succeeded.
const ATTEMPTS_MAX: usize = 32;

/// The backups and the log of one volume. Cloned handles share the cached root.
#[derive(Clone)]
pub struct Repository {
    pub(crate) target: Target,
    id: VolumeId,
    /// The newest root seen, and its number. Numbers start at 1.
    cached: Arc<Mutex<(u64, Arc<Root>)>>,
    /// The number of a root that must have existed, or 0.
    implied_root: u64,
}

impl Repository {
    pub(crate) fn new(target: Target, id: VolumeId) -> Self {
        Self { target, id, cached: Arc::default(), implied_root: 0 }
    }

    /// Returns a handle to this repository without a cached root. A repository with data but no
    /// root has lost its roots, because a writer commits a root before any other object.
    pub(crate) async fn reopen(&self) -> Result<Self> {
        let mut fresh = Self::new(self.target.clone(), self.id);
        if fresh.numbered_root().await?.0 == 0 {
            for kind in ["packs", "log"] {
                if !self.target.list(&self.directory(kind), "").await?.is_empty() {
                    fresh.implied_root = 1;
                }
            }
        }
        Ok(fresh)
    }

    /// The id of the volume that first wrote the repository.
    #[must_use]
    pub fn id(&self) -> VolumeId {
        self.id
    }

    pub(crate) fn directory(&self, kind: &str) -> String {
        format!("volumes/{}/{kind}", self.id)
    }

    /// The name of a root or a log object.
    pub(crate) fn numbered(&self, kind: &str, number: u64) -> String {
        format!("{}/{number:016x}", self.directory(kind))
    }

    /// Lists the numbers and sizes of the roots or log objects from `first` on, in order.
    pub(crate) async fn list_numbered(&self, kind: &str, first: u64) -> Result<Vec<(u64, u64)>> {
        let after = first.checked_sub(1).map(|before| format!("{before:016x}"));
        let listed = self.target.list(&self.directory(kind), &after.unwrap_or_default()).await?;
        let number = |name: &str| {
            let number = u64::from_str_radix(name, 16).ok();
            number.filter(|number| format!("{number:016x}") == name && *number < u64::MAX / 2)
        };
        Ok(listed.iter().filter_map(|(name, size)| Some((number(name)?, *size))).collect())
    }

    /// Reads the current root, which is empty if the repository does not exist. If the root is
    /// missing or damaged, the newest readable one takes its place, and records the loss.
    ///
    /// # Errors
    /// The store fails, or the key is wrong.
    pub async fn root(&self) -> Result<Arc<Root>> {
        self.numbered_root().await.map(|(_, root)| root)
    }

    /// Returns the highest root number in use, and the current root.
    pub(crate) async fn numbered_root(&self) -> Result<(u64, Arc<Root>)> {
        let (cached, seen) = (self.cached.lock().clone(), self.seen());
        let mut failed = None;
        let (number, root) = loop {
            let listed = self.list_numbered("roots", cached.0.max(seen.root)).await?;
            let listed = listed.last().map(|it| it.0);
            // Check the target's marker, because an empty listing may also mean that the directory
            // is no longer mounted.
            if listed.is_none() {
                self.target.check().await?;
            }
            let number = listed.unwrap_or(cached.0).max(seen.root).max(self.implied_root);
            if number == cached.0 && (listed.is_some() || number == 0) {
                break cached;
            }
            match self.read_root(number).await {
                Ok(root) => break self.remember(number, root),
                Err(error) if !error.is_data_loss() => return Err(error),
                // List again before falling back, because the collector may have emptied this root
                // since the listing.
                Err(_) if failed.replace(number) != Some(number) => {}
                Err(error) => break (number, Arc::new(self.fall_back(number, error).await?)),
            }
        };
        let root = self.reinstate(root, seen.promotion).await?;
        let root = self.merge_returned(root).await?;
        self.saw_root(number, &root);
        Ok((number, root))
    }

    /// Whether a root with a higher number than `number` exists. This takes one request.
    ///
    /// # Errors
    /// The store fails.
    pub async fn has_root_after(&self, number: u64) -> Result<bool> {
        Ok(!self.list_numbered("roots", number + 1).await?.is_empty())
    }

    async fn read_root(&self, number: u64) -> Result<Root> {
        let name = self.numbered("roots", number);
        let sealed = self.target.get(&name, 0..ROOT_BYTES_MAX as u64).await?;
        let root = self.target.key.open(&name, &sealed).and_then(|frame| decode(&frame));
        root.map_err(|why| self.target.invalid(&name, why))
    }

    pub(crate) fn seal_root(&self, name: &str, root: &Root) -> Result<bytes::Bytes> {
        // An earlier release must refuse a root with deltas, whose trees it would take for damage.
        let version = if root.has_deltas() { VERSION } else { VERSION_WITHOUT_DELTAS };
        Ok(self.target.key.seal_as(version, name, self.target.host.random(), &encode(root)?).into())
    }

    fn remember(&self, number: u64, root: Root) -> (u64, Arc<Root>) {
        self.saw(Seen { root: number, log: None, promotion: root.promotion });
        let (mut cached, root) = (self.cached.lock(), Arc::new(root));
        if number > cached.0 {
            *cached = (number, root.clone());
        }
        (number, root)
    }

    /// Applies `change` to the current root and commits the result, if it differs. After a conflict,
    /// `change` runs again on the winner's root. After an error, the commit may have succeeded.
    pub(crate) async fn update<T>(
        &self,
        mut change: impl FnMut(&mut Root) -> Result<T> + Send,
    ) -> Result<T> {
        for _ in 0..ATTEMPTS_MAX {
            let (number, current) = self.numbered_root().await?;
            let mut next = Root { is_reinstated: false, ..Root::clone(&current) };
            let result = change(&mut next)?;
            if next == *current {
                return Ok(result);
            }
            let name = self.numbered("roots", number + 1);
            if !next.is_valid() {
                return Err(Error::Unusable(format!(
                    "{name} was not written, because no reader would accept it; this is a bug"
                )));
            }
            if self.target.create(&name, vec![self.seal_root(&name, &next)?]).await? {
                self.confirm_commit(number + 1).await?;
                self.saw_root(number + 1, &next);
                self.remember(number + 1, next);
                return Ok(result);
            }
        }
        let cause = "other writers keep changing it, or its listing is stale".to_owned();
        Err(Error::unreachable(self.directory("roots"), cause))
    }

    /// Changes the volume's settings, unless the repository is not `owner`'s.
    ///
    /// # Errors
    /// The store fails.
    pub async fn update_settings(
        &self,
        owner: Owner,
        change: impl Fn(&mut serde_json::Value) + Sync,
    ) -> Result<()> {
        self.update(|root| {
            if root.owner == Some(owner) {
                change(&mut root.settings);
            }
            Ok(())
        })
        .await
    }

    /// Deletes the backup with this id, whether it is complete or still being uploaded. Its data
    /// stays until the collector's grace period has passed.
    ///
    /// # Errors
    /// The store fails.
    pub async fn delete_backup(&self, id: u64) -> Result<()> {
        let now_ms = self.target.latest_ms();
        self.update(|root| {
            root.close_writers(|writer| writer.backup == id);
            for backup in root.backups.iter_mut().filter(|backup| backup.id == id) {
                backup.deleted_ms.get_or_insert(now_ms);
            }
            Ok(())
        })
        .await
    }
}

/// Refuses a new backup once the root reaches half its size limit, because deleting backups also
/// enlarges the root.
pub(crate) fn check_space_for_backup(root: &Root) -> Result<()> {
    encode_within(root, ROOT_BYTES_MAX / 2).map(drop)
}

fn encode(root: &Root) -> Result<Vec<u8>> {
    // The rest of the limit is for the compression's and the envelope's overhead.
    encode_within(root, ROOT_BYTES_MAX / 4 * 3)
}

fn encode_within(root: &Root, json_bytes_max: usize) -> Result<Vec<u8>> {
    let Some(json) = serde_json::to_vec(root).ok().filter(|it| it.len() <= json_bytes_max) else {
        let cause = "the volume has too many backups; delete some, and run \
                     `holdfast backup collect --grace 0s`";
        return Err(Error::Unusable(cause.to_owned()));
    };
    let mut frame = Vec::new();
    crypto::compress(&json, &mut frame);
    Ok(frame)
}

pub(crate) fn decode(frame: &[u8]) -> Result<Root, Invalid> {
    let mut json = Vec::new();
    crypto::decompress(frame, ROOT_BYTES_MAX, &mut json)?;
    let root = serde_json::from_slice(&json).ok().filter(Root::is_valid);
    let mut root = root.ok_or(Invalid::MALFORMED)?;
    root.sort_backups();
    Ok(root)
}
