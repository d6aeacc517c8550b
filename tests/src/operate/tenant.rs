//! A tenant owns one volume with its snapshots, backups and copies, and takes random steps on them.

use super::DAY_S;
use super::expiry::Offered;
use super::failure::Checked;
use super::layout::{Layout, MIB_BLOCKS};
use super::model::{History, now_ms};
use super::scenario::{Random, Stream};
use super::site::Site;
use super::snapshots::Snapshot;
use super::standby::Standby;
use super::volume::Volume;
use super::world::World;
use crate::nbd::wire;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// An intact volume is deleted only after it has had more snapshots and backups than this.
const NAMES_MIN: u64 = 14;
/// The pause before a step.
const PAUSE_MS: std::ops::Range<u64> = 0..600;
/// A volume's model grows up to this size.
const BLOCKS_MAX: usize = 3 * MIB_BLOCKS;
/// The retentions of continuous protection. The longest outlasts a campaign.
const KEEP_DAYS: [u64; 3] = [1, 3, 365];

#[derive(Clone, Copy, Debug)]
enum Step {
    Write,
    Detach,
    Resize,
    Configure,
    Snapshot,
    SnapshotGroup,
    DeleteSnapshot,
    Revert,
    Clone,
    UseCopy,
    Undelete,
    Reserve,
    Backup,
    DeleteBackup,
    Schedule,
    Protect,
    Restore,
    Standby,
    Promote,
    DamageBucket,
    StartAgain,
}

pub(super) struct Tenant<'a> {
    pub(super) world: &'a World<'a>,
    pub(super) number: u64,
    /// Counts the volumes that the tenant has started with.
    generation: u64,
    /// The name of the tenant's volume in both clusters.
    pub(super) name: String,
    pub(super) random: Random,
    pub(super) sites: [Site; 2],
    /// The volume that the application uses. Its history continues across promotions.
    pub(super) primary: Volume,
    /// The volume in the other cluster, which is a standby or a former primary.
    pub(super) secondary: Option<Volume>,
    pub(super) standby: Option<Standby>,
    /// A clone or a restored volume.
    pub(super) copy: Option<Volume>,
    pub(super) is_copy_written: bool,
    pub(super) snapshots: Vec<Snapshot>,
    /// The possible contents of each backup that was ever requested.
    pub(super) backups: BTreeMap<String, History>,
    /// The backups that were reported complete and have not been deleted.
    pub(super) kept_backups: BTreeSet<String>,
    /// The ids under which the bucket may hold the volume.
    pub(super) stored_ids: BTreeSet<String>,
    /// The retention of the volume's protection.
    pub(super) keep_s: u64,
    pub(super) offered: Offered,
    /// The restorable seconds up to this time have been compared.
    pub(super) audited_ms: u64,
    /// The bucket has lost some of its objects. That permits errors, but never wrong data.
    pub(super) is_damaged: bool,
    /// The tenant has promoted a standby while the bucket was unavailable.
    pub(super) has_left_stored_volume: bool,
    /// A recovery may have forgotten that promotion, so the next backup has to ask for a fork.
    pub(super) may_fork: bool,
    serial: u64,
}

impl<'a> Tenant<'a> {
    pub(super) fn new(world: &'a World<'a>, number: u64, generation: u64) -> Self {
        let name = format!("t{number}v{generation}");
        let random = world.scenario.random(Stream::Tenant { number, generation });
        let sites = world.sites.clone().map(|it| Site {
            user: name.clone(),
            turn: Default::default(),
            ..it
        });
        sites[0].turn.set(random.index(sites[0].nodes()));
        let primary = Volume::new(&sites[usize::from(random.one_in(3))], &Value::Null);
        let keep_s = KEEP_DAYS[random.index(KEEP_DAYS.len())] * DAY_S;
        Tenant {
            world,
            number,
            generation,
            name,
            random,
            sites,
            primary,
            secondary: None,
            standby: None,
            copy: None,
            is_copy_written: false,
            snapshots: Vec::new(),
            backups: BTreeMap::new(),
            kept_backups: BTreeSet::new(),
            stored_ids: BTreeSet::new(),
            keep_s,
            offered: Offered::default(),
            audited_ms: 0,
            is_damaged: false,
            has_left_stored_volume: false,
            may_fork: false,
            serial: 0,
        }
    }

    /// Whether the tenant's first step has created the volume.
    pub(super) fn has_volume(&self) -> bool {
        !self.primary.id.is_empty()
    }

    /// The secondary, unless it is a standby.
    pub(super) fn former_primary(&self) -> Option<&Volume> {
        self.secondary.as_ref().filter(|_| self.standby.is_none())
    }

    pub(super) fn new_name(&mut self, prefix: &str) -> String {
        self.serial += 1;
        format!("{prefix}{}", self.serial)
    }

    pub(super) fn copy_name(&self) -> String {
        format!("{}-copy", self.name)
    }

    /// Draws at least `least` stripes for a volume of every second tenant.
    pub(super) fn stripes(&self, least: u64) -> Option<u64> {
        (self.number % 2 == 1 && self.world.is_upgraded.get()).then(|| self.random.within(least..5))
    }

    fn draw(&self) -> Step {
        // Some steps have weight zero before the upgrade, because the previous release has known
        // bugs and only has to build up state.
        let upgraded = usize::from(self.world.is_upgraded.get());
        let (standby, snapshots) =
            (usize::from(self.standby.is_some()), self.snapshots.len().min(1));
        // A loss in the bucket lets a former primary write there again.
        let former = usize::from(self.former_primary().is_some());
        self.random.weighted(&[
            (8, Step::Write),
            (2, Step::Detach),
            (1, Step::Resize),
            (6, Step::Configure),
            (4, Step::Snapshot),
            (2 * usize::from(self.copy.is_some()), Step::SnapshotGroup),
            (self.snapshots.len(), Step::DeleteSnapshot),
            (4 * snapshots * upgraded, Step::Revert),
            (2, Step::Clone),
            (3 * usize::from(self.copy.is_some()), Step::UseCopy),
            (3 * upgraded, Step::Undelete),
            (2 * upgraded, Step::Reserve),
            (7, Step::Backup),
            (3 * upgraded, Step::DeleteBackup),
            (4, Step::Schedule),
            (3, Step::Protect),
            (8, Step::Restore),
            (12 - 9 * standby, Step::Standby),
            (9 * standby * upgraded, Step::Promote),
            ((2 + 4 * former) * upgraded, Step::DamageBucket),
            (usize::from(self.serial > NAMES_MIN) * upgraded, Step::StartAgain),
        ])
    }

    pub(super) async fn step(&mut self) -> Checked {
        tokio::time::sleep(Duration::from_millis(self.random.within(PAUSE_MS))).await;
        if !self.has_volume() {
            return self.create().await;
        }
        let step = self.draw();
        self.world.journal.trace(Some(&self.name), &format!("# step: {step:?}"));
        match step {
            // Other steps write over NBD.
            Step::Write if self.world.is_upgraded.get() => {
                self.primary.write_over_nvme(&self.random).await
            }
            Step::Write => self.write().await,
            Step::Detach => self.primary.detach().await,
            Step::Resize => self.resize().await,
            Step::Configure => self.while_writing(self.configure()).await,
            Step::Snapshot => self.snapshot().await,
            Step::SnapshotGroup => self.snapshot_group().await,
            Step::DeleteSnapshot => self.delete_snapshot().await,
            Step::Revert => self.revert().await,
            Step::Clone => self.clone_volume().await,
            Step::UseCopy => self.use_copy().await,
            Step::Undelete => self.delete_and_undelete().await,
            Step::Reserve => self.reserve_and_spread().await,
            Step::Backup => self.back_up().await,
            Step::DeleteBackup => self.delete_backup().await,
            Step::Schedule => self.schedule().await,
            Step::Protect => self.protect().await,
            Step::Restore => self.restore().await,
            Step::Standby => self.follow().await,
            Step::Promote => self.promote().await,
            Step::DamageBucket => self.damage_bucket().await,
            Step::StartAgain => self.start_again().await,
        }?;
        self.observe_standby().await
    }

    pub(super) async fn create(&mut self) -> Checked {
        let site = &self.primary.site;
        // A dense volume lies within one stripe.
        let stripes = self.stripes(2);
        let (layout, regions) = self.random.weighted(&[
            (2 * usize::from(stripes.is_none()), (Layout::Dense, 1)),
            (1, (Layout::Wide, 2)),
        ]);
        let size_bytes = layout.size_bytes(regions * MIB_BLOCKS);
        self.primary =
            Volume::create_striped(site, &self.name, size_bytes, site.replicas(), stripes).await?;
        for first in (0..regions).filter(|_| layout == Layout::Wide).map(|it| it * MIB_BLOCKS) {
            self.primary.change(wire::CMD_WRITE, first..first + MIB_BLOCKS).await?;
        }
        self.stored_ids.insert(self.primary.id.clone());
        self.write().await?;
        if self.random.one_in(3) { self.back_up().await } else { self.protect().await }
    }

    pub(super) async fn write(&self) -> Checked {
        self.primary.write(&self.random).await
    }

    /// Runs `operation`, while the client writes if the volume is attached.
    pub(super) async fn while_writing<T>(
        &self,
        operation: impl Future<Output = Checked<T>>,
    ) -> Checked<T> {
        if self.primary.node.get().is_none() {
            return operation.await;
        }
        Ok(tokio::try_join!(operation, self.write())?.0)
    }

    async fn resize(&self) -> Checked {
        let (mut image, sent_ms) = (self.primary.image().to_vec(), now_ms());
        image.resize(BLOCKS_MAX.min(image.len() + MIB_BLOCKS), 0);
        let size_bytes = self.primary.layout.size_bytes(image.len());
        self.primary.must("resize_volume", json!({"size_bytes": size_bytes})).await?;
        self.primary.changed(image.into(), sent_ms);
        Ok(())
    }

    /// Makes a change that must not affect the volume's contents.
    async fn configure(&self) -> Checked {
        let (site, random) = (&self.primary.site, &self.random);
        let node = site.node_name(random.index(site.nodes()));
        let changes = [
            ("move_volume", json!({"node": node})),
            ("relay_volume", json!({"node": node, "relays": random.one_in(2)})),
            ("share_volume", json!({"node": node})),
            ("release_volume", json!({"node": node})),
            (
                "set_replicas",
                json!({"replicas": (site.replicas() + random.index(2)).min(site.nodes())}),
            ),
            ("set_placement", json!({"local": random.one_in(2)})),
            ("set_qos", json!({"max_iops": random.within(500..5000)})),
            ("label_volume", json!({"labels": {"near": node}})),
            (
                "change_settings",
                json!({"local": random.one_in(2), "qos": {"weight": random.within(1..1000)}, "labels": {"near": node}, "dry_run": random.one_in(4)}),
            ),
            ("scrub_volume", Value::Null),
        ];
        let (id, body) = changes[random.index(changes.len())].clone();
        site.attempt(id, &[&self.name], body).await;
        Ok(())
    }

    async fn use_copy(&mut self) -> Checked {
        let Some(copy) = &self.copy else { return Ok(()) };
        self.is_copy_written = true;
        copy.write(&self.random).await?;
        copy.check().await
    }

    pub(super) async fn delete_copy(&mut self) -> Checked {
        self.is_copy_written = false;
        let Some(copy) = self.copy.take() else { return Ok(()) };
        copy.delete().await
    }

    /// Deletes all that the tenant has. Its next step creates a new volume.
    pub(super) async fn start_again(&mut self) -> Checked {
        for site in &self.sites {
            site.delete_volume(&self.copy_name()).await?;
            site.delete_volume(&self.name).await?;
        }
        self.purge().await?;
        *self = Tenant::new(self.world, self.number, self.generation + 1);
        Ok(())
    }
}
