//! Boots images of machines beside their originals (ADR 0123).

use super::failure::{Checked, Failure, eventually, require};
use super::layout::MIB;
use super::model::{History, Image, now_ms};
use super::site::{NONE, Site, items, number, text};
use super::volume::{Volume, serial};
use super::world::{TARGET, World};
use crate::Result;
use crate::chaos::FaultKind;
use crate::chaos::injector::{FaultEdge, FaultInjector, blocking};
use crate::cluster::{COME_UP_MAX, image};
use serde_json::{Value, json};
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

const NAME: &str = "db";
/// The steps of the original before the image, and again before the image boots.
const STEPS_ALONE: Range<u64> = 0..4;
const STEPS_TOGETHER: Range<u64> = 4..24;
/// The steps of the copy while the original is frozen, and so cannot object.
const STEPS_UNNOTICED: Range<u64> = 1..5;
const PAUSE_MS: Range<u64> = 0..3000;
/// The time in which a changed label reaches the target.
const LABEL_STORED: Duration = Duration::from_secs(40);
/// The past times that each line restores.
const TIMES: usize = 4;

#[derive(Clone, Copy, Debug)]
enum Step {
    Write,
    BackUp,
    RestoreNewest,
    RestoreBackup,
    Collect,
    /// A schedule that keeps one backup runs for a while.
    Schedule,
    Detach,
    Restart,
}

/// One of the two copies of a machine, with what it has stored in the bucket.
struct Line {
    volume: Volume,
    backups: Vec<(String, Image)>,
    /// When its newest backup was requested. A copy without one rightly takes itself for a restored
    /// machine, whose newest stored state is the lost one.
    backed_up_ms: Option<u64>,
    /// The backup that its schedule has kept.
    scheduled: Option<(String, Image)>,
    /// Its state at a time between each two steps.
    moments: Vec<(u64, Image)>,
    /// A collection may remove what one copy's schedule has deleted before the other can bring it back,
    /// so a campaign has only one of these two steps.
    cleanup: Step,
}

/// Copies the directory of a running node, as a hypervisor's snapshot does.
fn copy_running(injector: &FaultInjector, node: usize, to: &Path) -> Result<()> {
    injector.apply_edge(&FaultKind::Pause(node), FaultEdge::Begins)?;
    image::copy(injector.cluster.dir(node), to)?;
    injector.apply_edge(&FaultKind::Pause(node), FaultEdge::Ends)
}

impl Site {
    /// Boots an image of a node where it reaches its original. Only the image may exit.
    pub(super) async fn boot_duplicate(&self, node: usize) -> Checked {
        self.journal.fault(None, &format!("an image of {} boots beside it", self.path(node)));
        let (log, has_original_ended) = blocking(&self.injector, move |injector| {
            let dir = injector.cluster.root().join("duplicate");
            copy_running(injector, node, &dir)?;
            let mut duplicate = injector.cluster.start_copy(node, &dir, 0)?;
            duplicate.wait(COME_UP_MAX)?;
            std::fs::remove_dir_all(dir).map_err(crate::Error::io("delete an image"))?;
            Ok((duplicate.all_output()?, injector.cluster.has_ended(node)?))
        })
        .await?;
        require!(!has_original_ended, Truth, "an image has displaced its running original");
        require!(log.contains("is already running"), Truth, "an image names no original: {log}");
        self.journal.count("duplicate nodes refused");
        Ok(())
    }
}

impl World<'_> {
    /// Starts a cluster of one node, with a target that has no rate limit.
    pub(super) async fn start_single_node(&self, site: &Site) -> Checked {
        blocking(&site.injector, |it| it.cluster.bootstrap(|node| it.start(node, None))).await?;
        let mut target = self.target(TARGET);
        target["rate_bytes"] = NONE;
        std::fs::write(self.key_file(), text(&target["key"]))
            .map_err(crate::Error::io("write a key"))?;
        site.raise_level().await?;
        site.must("add_backup_target", &[], target).await.map(drop)
    }

    /// The second cluster is an image of the first, and shares only the bucket with it.
    pub(super) async fn boot_image(&self) -> Checked {
        let [east, west] = &self.sites;
        self.start_single_node(east).await?;
        let stripes = Some(self.random.within(1..3));
        let volume = Volume::create_striped(east, NAME, MIB, 1, stripes).await?;
        let cleanup = if self.random.one_in(2) { Step::Collect } else { Step::Schedule };
        let mut original = Line::new(volume, cleanup);
        original.label().await?;
        original.volume.write(&self.random).await?;
        original.back_up().await?;
        if self.random.one_in(2) {
            let protect = json!({"target": TARGET, "keep_s": 86_400});
            original.volume.must("protect_volume", protect).await?;
        }
        for _ in 0..self.random.within(STEPS_ALONE) {
            self.step_on(&mut original, true).await?;
        }

        self.journal.fault(None, "west/node1 becomes an image of east/node1");
        let volume = Volume::new(west, &json!({"volume": original.volume.show().await?}));
        volume.changed(original.volume.image(), 0);
        let mut copy = Line::new(volume, cleanup);
        let dir = west.injector.cluster.dir(0).to_owned();
        blocking(&east.injector, move |it| copy_running(it, 0, &dir)).await?;
        for _ in 0..self.random.within(STEPS_ALONE) {
            self.step_on(&mut original, true).await?;
        }

        self.journal.fault(None, "west/node1 boots");
        blocking(&west.injector, FaultInjector::heal).await?;
        copy.volume.check().await?;
        if self.random.one_in(2) {
            copy.label().await?;
            tokio::time::sleep(LABEL_STORED).await;
            original.check_label().await?;
        }
        for _ in 0..self.random.within(STEPS_TOGETHER) {
            if self.random.one_in(8) {
                self.step_unnoticed(&mut copy).await?;
            } else if self.random.one_in(2) {
                self.step_on(&mut copy, true).await?;
            } else {
                // An original that restarts before it has noticed the copy is a documented limit.
                let has_noticed = original.other_line().await?.is_some();
                self.step_on(&mut original, has_noticed).await?;
            }
        }
        self.compare_lines(original, copy).await
    }

    async fn step_unnoticed(&self, copy: &mut Line) -> Checked {
        let injector = &self.sites[0].injector;
        let freeze = |edge| blocking(injector, move |it| it.apply_edge(&FaultKind::Pause(0), edge));
        self.journal.fault(None, "east/node1 is frozen");
        freeze(FaultEdge::Begins).await?;
        for _ in 0..self.random.within(STEPS_UNNOTICED) {
            Box::pin(self.step_on(copy, true)).await?;
        }
        self.journal.record(None, "# east/node1 continues");
        Ok(freeze(FaultEdge::Ends).await?)
    }

    async fn step_on(&self, line: &mut Line, may_restart: bool) -> Checked {
        let (random, site) = (&self.random, &line.volume.site);
        let pause = Duration::from_millis(random.within(PAUSE_MS) / 2 + 2);
        tokio::time::sleep(pause).await;
        line.moments.push((now_ms(), line.volume.image()));
        tokio::time::sleep(pause).await;
        match random.weighted(&[
            (5, Step::Write),
            (4, Step::BackUp),
            (3, Step::RestoreNewest),
            (1, Step::RestoreBackup),
            (2, line.cleanup),
            (1, Step::Detach),
            (usize::from(may_restart), Step::Restart),
        ]) {
            Step::Write => line.volume.write(random).await,
            Step::BackUp => line.back_up().await,
            Step::RestoreNewest => line.check_newest().await,
            Step::RestoreBackup => line.check_backups(random.pick(&line.backups)).await,
            Step::Collect => line.collect().await,
            Step::Schedule => line.run_schedule().await,
            Step::Detach => line.volume.detach().await,
            Step::Restart => {
                self.journal.fault(None, &format!("{} loses power", site.path(0)));
                blocking(&site.injector, |it| it.kill(0).and_then(|()| it.heal())).await?;
                line.volume.check().await
            }
        }
    }

    /// Both copies go on, report each other and keep their backups, until one line is purged.
    async fn compare_lines(&self, mut original: Line, mut copy: Line) -> Checked {
        for line in [&mut copy, &mut original] {
            line.volume.write(&self.random).await?;
            line.back_up().await?;
        }
        for line in [&original, &copy] {
            line.volume.site.audit_reports("backup-diverged", true).await?;
            line.collect().await?;
        }
        for (line, other) in [(&original, &copy), (&copy, &original)] {
            // The volume's name must not select the other line's backup.
            let backup = other.backups.last().map(|it| format!("{NAME}@{}", it.0));
            line.volume
                .site
                .attempt("delete_backup", &[TARGET, &backup.unwrap_or_default()], NONE)
                .await;
            let id = other.other_line().await?.unwrap_or_default();
            let newest = self.download(NAME, &id).await?.map_err(Failure::Truth)?;
            History::of(line.volume.image()).check(&format!("the line {id}"), &newest)?;
        }
        for line in [&original, &copy] {
            line.check_newest().await?;
            line.check_backups(line.backups.iter().chain(&line.scheduled)).await?;
            for _ in 0..TIMES {
                line.check_time(self.random.pick(&line.moments)).await?;
            }
        }
        original.check_label().await?;
        let guess = self.download(NAME, NAME).await?;
        require!(guess.is_err(), Truth, "an export by name has chosen between two lines");

        let site = &original.volume.site;
        blocking(&copy.volume.site.injector, |it| it.stop(0)).await?;
        let other = original.other_line().await?.unwrap_or_default();
        let purge = site.run_command(&["backup", "purge", &other, "--force"]).await?;
        require!(purge.code == 0, Progress, "the copy's line cannot be purged: {}", purge.err);
        site.audit_reports("backup-diverged", false).await?;
        original.collect().await?;
        original.check_backups(&original.backups).await?;
        let newest = self.download(NAME, NAME).await?.map_err(Failure::Truth)?;
        self.journal.count("images booted beside a cluster");
        History::of(original.volume.image()).check("the remaining line", &newest)
    }
}

impl Line {
    fn new(volume: Volume, cleanup: Step) -> Line {
        let (backups, moments) = Default::default();
        Line { volume, backups, backed_up_ms: None, scheduled: None, moments, cleanup }
    }

    /// The stored volume that this copy writes to.
    async fn stored(&self) -> Checked<Value> {
        let all = self.volume.site.get("list_stored_volumes", &[TARGET]).await?;
        Ok(items(&all).iter().find(|it| it["local_volume"] == NAME).cloned().unwrap_or_default())
    }

    async fn label(&self) -> Checked {
        let labels = json!({"labels": {"site": self.volume.site.index.to_string()}});
        self.volume.must("label_volume", labels).await.map(drop)
    }

    async fn check_label(&self) -> Checked {
        eventually(async || {
            let settings = self.stored().await?["settings"].take();
            let is_own = text(&settings["labels"]["site"]) == self.volume.site.index.to_string();
            require!(is_own, Progress, "the other copy's settings stay stored: {settings}");
            Ok(())
        })
        .await?;
        self.volume.site.journal.count("stored settings compared");
        Ok(())
    }

    async fn run_schedule(&mut self) -> Checked {
        let (Volume { site, .. }, sent_ms) = (&self.volume, now_ms());
        let newest = async || {
            let stored = self.stored().await?;
            let mut backups = items(&stored["backups"]).iter();
            let own =
                backups.rfind(|it| number(&it["taken_ms"]) >= sent_ms && it["schedule"] == "often");
            let name = own.map(|it| text(&it["name"]).to_owned());
            name.ok_or_else(|| Failure::Progress(format!("a schedule makes no backup: {stored}")))
        };
        let schedule = json!({"name": "often", "target": TARGET, "interval_s": 2, "keep": 1});
        self.volume.must("set_backup_schedule", schedule).await?;
        eventually(&newest).await?;
        site.remove("delete_backup_schedule", &[NAME, "often"]).await?;
        eventually(async || {
            let jobs = site.transfers(NAME, "backup").await?;
            require!(jobs.is_empty(), Progress, "a backup does not end: {jobs:?}");
            Ok(())
        })
        .await?;
        self.scheduled = Some((newest().await?, self.volume.image()));
        site.journal.count("scheduled backups of copies");
        Ok(())
    }

    /// A time may be refused, but must not yield the other line's state.
    async fn check_time(&self, moment: Option<&(u64, Image)>) -> Checked {
        let Some((at_ms, image)) = moment else { return Ok(()) };
        let (site, name) = (&self.volume.site, format!("back{}", serial()));
        let request = json!({"source": NAME, "at_ms": at_ms, "name": name});
        let Ok(created) = site.call("restore_volume", &[TARGET], request).await else {
            return Ok(());
        };
        site.journal.count("times compared");
        self.compare(&created, &History::of(image.clone())).await
    }

    async fn back_up(&mut self) -> Checked {
        let (site, name, sent_ms) = (&self.volume.site, format!("b{}", serial()), now_ms());
        site.must("create_backup", &[TARGET], json!({"sources": [NAME], "name": name})).await?;
        eventually(async || {
            let shown =
                site.call("show_backup", &[TARGET, &format!("{NAME}@{name}")], NONE).await?;
            require!(shown["complete"] == true, Progress, "a backup does not complete: {shown}");
            Ok(())
        })
        .await?;
        self.backups.push((name, self.volume.image()));
        self.backed_up_ms = Some(sent_ms);
        Ok(())
    }

    async fn collect(&self) -> Checked {
        self.volume.site.must("collect_garbage", &[TARGET], json!({"grace_s": 0})).await.map(drop)
    }

    async fn other_line(&self) -> Checked<Option<String>> {
        let shown = self.volume.show().await?;
        Ok(shown["backups"]["other_lines"][TARGET][0].as_str().map(str::to_owned))
    }

    async fn check_newest(&self) -> Checked {
        let Some(from_ms) = self.backed_up_ms else { return Ok(()) };
        self.restore(NONE, &self.volume.since(from_ms)).await
    }

    async fn check_backups(&self, all: impl IntoIterator<Item = &(String, Image)>) -> Checked {
        for (name, image) in all {
            self.restore(json!(name), &History::of(image.clone())).await?;
        }
        Ok(())
    }

    async fn restore(&self, backup: Value, expected: &History) -> Checked {
        let (site, name) = (&self.volume.site, format!("back{}", serial()));
        let request = json!({"source": NAME, "backup": backup, "name": name});
        self.compare(&site.must("restore_volume", &[TARGET], request).await?, expected).await
    }

    /// Reads and deletes the volume that a restore has `created`.
    async fn compare(&self, created: &Value, expected: &History) -> Checked {
        let site = &self.volume.site;
        let restored = Volume::new(site, created);
        let what = format!("the restore on {} ({})", site.path(0), text(&created["notice"]));
        restored.read(&what, expected).await?;
        site.delete_volume(&restored.name).await
    }
}
