//! A backup that fills whole packs, and is interrupted after it has uploaded some of them.

use super::failure::{Checked, eventually, require};
use super::layout::{LEAF_BYTES, MIB};
use super::site::{NONE, items};
use super::volume::{Volume, serial, write_at};
use super::world::World;
use crate::chaos::FaultKind;
use crate::chaos::injector::{FaultEdge, blocking};
use crate::nbd::Connection;
use rand::{Rng as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use serde_json::json;
use std::ops::Range;

/// The name of the volume, and of a target with its own rate limit.
const NAME: &str = "large";
/// The data fills one pack of 32 MiB and part of another in the first leaf, and continues in the second.
const DATA: Range<usize> = LEAF_BYTES - 36 * MIB..LEAF_BYTES + 12 * MIB;
/// At this rate, the first leaf takes long enough for a checkpoint.
const RATE_BYTES: usize = 8 * MIB;

/// One MiB that does not compress.
fn noise(write: u32, offset: usize) -> Vec<u8> {
    let mut data = vec![0; MIB];
    ChaCha8Rng::seed_from_u64(u64::from(write) << 32 | offset as u64).fill_bytes(&mut data);
    data
}

impl World<'_> {
    /// Collects garbage during a backup, whose cluster may lose power, and restores the backup in the other cluster.
    pub(super) async fn back_up_large_volume(&self) -> Checked {
        let (first, write) = (self.random.index(2), serial());
        let (site, other) = (&self.sites[first], &self.sites[1 - first]);
        let mut target = self.target(NAME);
        target["rate_bytes"] = RATE_BYTES.into();
        for site in &self.sites {
            site.must("add_backup_target", &[], target.clone()).await?;
        }
        let volume = Volume::create(site, NAME, DATA.end, site.replicas()).await?;
        let fill = async |connection: &Connection| {
            for offset in DATA.step_by(MIB) {
                connection.call(write_at(offset, &noise(write, offset))).await?;
            }
            Ok(())
        };
        volume.connected(fill).await?;
        site.must("create_backup", &[NAME], json!({"sources": [NAME], "name": "all"})).await?;

        // The checkpoint follows the second pack.
        let (stored, packs_min) =
            (format!("{NAME}/volumes/{}/", volume.id), self.random.within(1..3));
        eventually(async || {
            let packs = self.bucket.objects(&format!("{stored}packs/")).len() as u64;
            require!(packs >= packs_min, Progress, "a large backup has only {packs} packs");
            Ok(())
        })
        .await?;
        // A backup that resumes uploads its last packs again, which would hide their loss.
        let loses_power = self.random.one_in(2);
        let act =
            |edge| blocking(&site.injector, move |it| it.apply_edge(&FaultKind::KillAll, edge));
        if loses_power {
            self.journal.fault(None, &format!("{} loses power", super::SITES[site.index]));
            act(FaultEdge::Begins).await?;
        }
        other.must("collect_garbage", &[NAME], json!({"grace_s": 0})).await?;
        act(FaultEdge::Ends).await?;
        eventually(async || {
            let status = site.call("show_backup", &[NAME, "large@all"], NONE).await?;
            require!(status["complete"] == true, Progress, "a backup does not resume: {status}");
            Ok(())
        })
        .await?;
        site.must("collect_garbage", &[NAME], json!({"grace_s": 0})).await?;
        let report = other.get("verify_backup", &[NAME, "large@all"]).await?;
        require!(items(&report["problems"]).is_empty(), Truth, "a backup is damaged: {report}");

        let encrypted = other.injector.campaign.secure;
        let restore = json!({"source": volume.id, "replicas": 1, "encrypted": encrypted});
        let copy = Volume::new(other, &other.must("restore_volume", &[NAME], restore).await?);
        let compare = async |connection: &Connection| {
            for offset in DATA.step_by(MIB).rev() {
                let is_same = connection.read(offset as u64, MIB as u32).await?[..]
                    == noise(write, offset)[..];
                require!(is_same, Bytes, "the restore of a large backup differs at {offset}");
            }
            Ok(())
        };
        copy.connected(compare).await?;
        self.journal.count("large backups compared");
        for volume in [copy, volume] {
            volume.delete().await?;
            volume.site.remove("remove_backup_target", &[NAME]).await?;
        }
        self.bucket.objects(&stored).iter().for_each(|(key, _)| self.bucket.damage(key, None));
        Ok(())
    }
}
