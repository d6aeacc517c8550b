//! Periodically reads and compares all replicas of the volumes that this node is responsible for. A
//! block that fails its checksum is repaired from a good replica at once.
//!
//! This module schedules the volumes and performs the steps that each [`Scrub`] requests. The file
//! `scrubs` in the data directory has a version line, followed by one line per volume with the time
//! and result of its last scrub.

mod compare;
mod detached;
mod snapshots;
pub mod verify;

use compare::compare_part;
pub use detached::scrubbing_node;
use holdfast_cluster::{
    Cluster,
    peer::ScrubRecord,
    runner::{Controller, Next, Schedule},
};
use holdfast_engine::scrub::{PART_SLOTS, Scrub, ScrubStep, ScrubTotals, SnapshotSlots};
use holdfast_io::crashsafe;
use holdfast_local::{ScrubConfig, clock::now_s, data_dir::if_found};
use holdfast_meta::{Catalogue, StripeRef};
use holdfast_types::StripeId;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    io,
    ops::Range,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::Notify;

/// The name of the file of scrub results in the data directory.
pub const FILE: &str = "scrubs";
const FIRST_LINE: &str = "holdfast scrubs 1";
/// The scheduler polls for due volumes at a tenth of the scrub interval, within these bounds.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(500);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// The maximum delay before an interrupted scrub resumes.
const RESUME_DELAY: Duration = Duration::from_secs(600);

/// The scrub results and queue, which the scrub task and the query handlers share through clones.
#[derive(Clone)]
pub struct ScrubSchedule {
    file: Arc<PathBuf>,
    records: Arc<Mutex<BTreeMap<StripeId, ScrubRecord>>>,
    /// The volumes to scrub regardless of the interval, each with its earliest start time.
    requested: Arc<Mutex<BTreeMap<StripeId, Instant>>>,
    /// The interrupted scrubs, each with its start time.
    unfinished: Arc<Mutex<BTreeMap<StripeId, (Scrub, Instant)>>>,
    woken: Arc<Notify>,
    /// Signals that the file lacks a change of `records`.
    unsaved: Arc<Notify>,
}

impl ScrubSchedule {
    /// Loads the results of earlier runs, and ignores content that cannot be parsed.
    pub fn load(file: PathBuf) -> io::Result<Self> {
        let bytes = if_found(std::fs::read(&file))?.unwrap_or_default();
        let held = parse(&String::from_utf8_lossy(&bytes));
        let (file, records) = (Arc::new(file), Arc::new(Mutex::new(held)));
        let (requested, unfinished, woken, unsaved) = Default::default();
        Ok(Self { file, records, requested, unfinished, woken, unsaved })
    }

    /// Returns a volume's last scrub result and its current progress.
    pub fn of(&self, stripe: StripeId) -> ScrubRecord {
        let waits = self.requested.lock().contains_key(&stripe);
        let mut known = self.records.lock().get(&stripe).copied().unwrap_or_default();
        let reached = self.unfinished.lock().get(&stripe).map_or(0, |(scrub, _)| scrub.percent());
        known.percent = known.percent.or(waits.then_some(reached));
        known
    }

    /// Queues a volume for an immediate scrub from its first block.
    pub fn request(&self, stripe: StripeId) {
        self.unfinished.lock().remove(&stripe);
        self.requested.lock().insert(stripe, Instant::now());
        self.woken.notify_one();
    }

    /// Adds and removes scrub records to match the volumes that exist, and returns whether any was
    /// added. A new volume's interval starts now on every node, so a volume that moves is scrubbed
    /// early rather than late.
    fn sync_volumes(&self, stripes: impl IntoIterator<Item = (StripeId, bool)>) -> bool {
        let (mut held, mut is_new) = (self.records.lock(), false);
        for (stripe, exists) in stripes {
            if !exists {
                held.remove(&stripe);
            } else if let Entry::Vacant(entry) = held.entry(stripe) {
                entry.insert(ScrubRecord { at_s: now_s(), ..ScrubRecord::default() });
                is_new = true;
            }
        }
        is_new
    }

    /// Picks the next volume from `served`: a requested one, or else the least recently scrubbed
    /// one if `every_s` has passed since then.
    fn take_next(
        &self,
        served: &BTreeSet<StripeId>,
        every_s: u64,
        now: Instant,
    ) -> Option<StripeId> {
        self.unfinished.lock().retain(|stripe, _| served.contains(stripe));
        let mut asked = self.requested.lock();
        asked.retain(|stripe, _| served.contains(stripe));
        let ready = asked.iter().find(|(_, from)| **from <= now).map(|(stripe, _)| *stripe);
        if let Some(stripe) = ready {
            // The scrub must not look finished between the queue and its first step.
            self.records.lock().entry(stripe).and_modify(|known| known.percent = Some(0));
            asked.remove(&stripe);
            return ready;
        }
        let (held, now_s) = (self.records.lock(), now_s());
        let known = served.iter().filter_map(|stripe| held.get_key_value(stripe));
        let old = known.filter(|(stripe, known)| {
            !asked.contains_key(stripe)
                // A date in the future comes from a wrong clock, and must not postpone the scrub.
                && now_s.abs_diff(known.at_s) >= every_s
        });
        let due = old.min_by_key(|(_, known)| known.at_s).map(|(stripe, _)| *stripe)?;
        // The volume's other stripes follow, so that its progress counts them as waiting. Those with
        // a recent result were scrubbed before a restart.
        for stripe in due.volume().stripes().filter(|it| *it != due && served.contains(it)) {
            if held.get(&stripe).is_some_and(|known| now_s.abs_diff(known.at_s) >= every_s / 2) {
                asked.entry(stripe).or_insert(now);
            }
        }
        Some(due)
    }

    fn set(&self, stripe: StripeId, change: impl FnOnce(&mut ScrubRecord)) {
        change(self.records.lock().entry(stripe).or_default());
    }

    /// Writes the scrub results to their file. This call blocks on disk I/O.
    fn save(&self) -> io::Result<()> {
        let line = |(stripe, known): (&StripeId, &ScrubRecord)| {
            let ScrubRecord { at_s, blocks, repaired: mended, different, .. } = known;
            format!("{stripe} {at_s} {blocks} {mended} {different}\n")
        };
        let lines: String = self.records.lock().iter().map(line).collect();
        crashsafe::atomic_write(&self.file, format!("{FIRST_LINE}\n{lines}").as_bytes())
    }
}

/// Saves the results. No scrub waits for this, because the data directory may hang.
impl Controller for ScrubSchedule {
    fn schedule(&self) -> Schedule {
        Schedule::on_signal(&self.unsaved)
    }

    async fn pass(&mut self) -> Next {
        let scrubs = self.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || scrubs.save()).await {
            tracing::warn!(%error, "cannot record which volumes were scrubbed");
        }
        Next::Idle
    }
}

fn parse(text: &str) -> BTreeMap<StripeId, ScrubRecord> {
    let mut lines = text.lines();
    if lines.next() != Some(FIRST_LINE) {
        return BTreeMap::new();
    }
    let known = |line: &str| {
        let mut words = line.split(' ');
        let stripe = words.next()?.parse().ok()?;
        let numbers: Vec<u64> = words.map_while(|word| word.parse().ok()).collect();
        let [at_s, blocks, repaired, different] = *numbers.as_slice() else { return None };
        Some((stripe, ScrubRecord { at_s, blocks, repaired, different, percent: None }))
    };
    lines.filter_map(known).collect()
}

/// The scrub controller. Each pass performs one step of one scrub.
pub struct Scrubber {
    cluster: Cluster,
    scrubs: ScrubSchedule,
    config: ScrubConfig,
    /// The catalogue from which the last volume was chosen.
    seen: Arc<Catalogue>,
    running: Option<Run>,
}

/// A scrub in progress.
struct Run {
    id: StripeId,
    scrub: Scrub,
    began: Instant,
    is_new: bool,
}

impl Controller for Scrubber {
    fn schedule(&self) -> Schedule {
        let tenth = Duration::from_millis(self.config.every_ms / 10);
        let polls = Schedule::every(tenth.clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX));
        polls.starting_now().or_on_signal(&self.scrubs.woken)
    }

    async fn pass(&mut self) -> Next {
        if self.running.is_none() {
            self.running = self.begin().await;
        }
        let Some(mut run) = self.running.take() else { return Next::Idle };
        match step(self, &mut run).await {
            Ok(Some(pause)) => {
                self.running = Some(run);
                return Next::After(pause);
            }
            ended => self.end(run, ended.map(drop)),
        }
        Next::NOW
    }
}

impl Scrubber {
    pub fn new(cluster: Cluster, scrubs: ScrubSchedule, config: ScrubConfig) -> Self {
        Self { cluster, scrubs, config, seen: Arc::default(), running: None }
    }

    /// Returns the next stripe that this node should scrub, if any is due.
    async fn next_due(&mut self) -> Option<StripeId> {
        let Self { cluster, scrubs, config, seen, .. } = self;
        let served = cluster.shard.gather(|shard| shard.running_engines()).await.ok()?;
        let catalogue = cluster.catalogue();
        let unused = detached::stripes(&catalogue, cluster.me.id);
        let served: BTreeSet<StripeId> = served.into_iter().chain(unused).collect();
        let earlier = std::mem::replace(seen, catalogue.clone());
        if earlier.volume_count() == 0 && catalogue.volume_count() > 0 {
            // These volumes were deleted while the node was down.
            scrubs.records.lock().retain(|stripe, _| catalogue.stripe(*stripe).is_some());
        }
        let exists = |stripe| (stripe, catalogue.stripe(stripe).is_some());
        if scrubs.sync_volumes(catalogue.changed_stripes(&earlier).map(exists)) {
            // Without this save, every restart would postpone a new volume's first scrub.
            scrubs.unsaved.notify_one();
        }
        let due = scrubs.take_next(&served, config.every_ms / 1000, Instant::now());
        due.filter(|id| catalogue.stripe(*id).is_some())
    }

    async fn begin(&mut self) -> Option<Run> {
        let id = self.next_due().await?;
        let Self { cluster, scrubs, config, seen, .. } = self;
        // An interrupted scrub starts over after a full interval, so that one offline replica cannot
        // keep the others from being read on schedule.
        let (every, unfinished) =
            (Duration::from_millis(config.every_ms), scrubs.unfinished.lock().remove(&id));
        if let Some((scrub, began)) = unfinished.filter(|(_, at)| at.elapsed() < every) {
            return Some(Run { id, scrub, began, is_new: false });
        }
        let stripe = seen.stripe(id)?;
        let scrub = Scrub::new(stripe.volume.size_bytes, PART_SLOTS, config.bytes_per_s);
        let scrub = scrub.with_snapshots(snapshots::list(cluster, stripe).await);
        Some(Run { id, scrub, began: Instant::now(), is_new: true })
    }

    fn end(&self, Run { id, scrub, began, is_new }: Run, ended: Result<(), Interruption>) {
        let Self { cluster, scrubs, config, seen, .. } = self;
        let stripe = seen.stripe(id).unwrap_or_else(|| unreachable!("it was chosen from `seen`"));
        let (name, every) = (&stripe.volume.name, Duration::from_millis(config.every_ms));
        let ScrubTotals { blocks, repaired: mended, unrepaired: unmended, different } =
            scrub.totals();
        if (is_new || ended.is_ok()) && mended + unmended + different > 0 {
            cluster.events.record(format!(
                "volume {stripe}: scrub repaired {mended} bad copies of blocks and could not repair \
                 {unmended}; {different} blocks differ between replicas"
            ));
        }
        if let Err(why) = ended {
            if is_new {
                let event = format!("volume {name}: scrub did not finish: {why}");
                cluster.events.record_for(id, event);
            }
            // A request that arrived meanwhile starts a new scrub at once instead of resuming this one.
            if !scrubs.requested.lock().contains_key(&id) {
                scrubs.unfinished.lock().insert(id, (scrub, began));
                let resume_at = Instant::now() + RESUME_DELAY.min(every.max(POLL_INTERVAL_MIN));
                scrubs.requested.lock().entry(id).or_insert(resume_at);
            }
            scrubs.set(id, |known| known.percent = None);
            return;
        }
        tracing::info!(volume = %name, blocks, mended, unmended, different, "volume scrubbed");
        let different = different + unmended;
        let done =
            ScrubRecord { at_s: now_s(), blocks, repaired: mended, different, percent: None };
        scrubs.set(id, |known| *known = done);
        scrubs.unsaved.notify_one();
    }
}

/// Why a scrub cannot continue now.
#[derive(Debug, thiserror::Error)]
enum Interruption {
    #[error("the volume was deleted")]
    Deleted,
    #[error("another node is now responsible for scrubbing the volume")]
    Moved,
    #[error("the volume has no engine on this node to repair it")]
    NoEngine,
    /// A replica could not be compared, for this reason.
    #[error("{0}")]
    Incomplete(String),
}

/// Performs a scrub's next step. Returns the pause before the one that follows, if one does.
async fn step(scrubber: &Scrubber, run: &mut Run) -> Result<Option<Duration>, Interruption> {
    let (Scrubber { cluster, scrubs, .. }, id, scrub) = (scrubber, run.id, &mut run.scrub);
    scrubs.set(id, |known| known.percent = Some(scrub.percent()));
    // A scrub can take hours, during which replicas and engines may move.
    let catalogue = cluster.catalogue();
    let stripe = catalogue.stripe(id).ok_or(Interruption::Deleted)?;
    if scrubbing_node(&catalogue, stripe) != Some(cluster.me.id) {
        return Err(Interruption::Moved);
    }
    match scrub.step() {
        ScrubStep::Compare(slots) => compare_step(cluster, stripe, scrub, None, slots).await,
        ScrubStep::CompareSnapshot(snapshot, slots) => {
            compare_step(cluster, stripe, scrub, Some(snapshot), slots).await;
        }
        ScrubStep::RepairSnapshot(snapshot, bad) => {
            for block in bad {
                snapshots::repair_block(cluster, stripe, snapshot, block).await;
            }
        }
        ScrubStep::Repair(bad) => {
            let is_accepted = match stripe.volume.attached {
                None => detached::repair_blocks(cluster, id, bad).await,
                Some(_) => matches!(cluster.shard.repair(id, bad).await, Ok(true)),
            };
            is_accepted.then_some(()).ok_or(Interruption::NoEngine)?;
        }
        ScrubStep::Pause(ms) => return Ok(Some(Duration::from_millis(ms))),
        ScrubStep::Later(why) => return Err(Interruption::Incomplete(why)),
        ScrubStep::Done => return Ok(None),
    }
    Ok(Some(Duration::ZERO))
}

async fn compare_step(
    cluster: &Cluster,
    stripe: StripeRef<'_>,
    scrub: &mut Scrub,
    snapshot: Option<SnapshotSlots>,
    slots: Range<u64>,
) {
    let began = Instant::now();
    let walked = compare_part(cluster, stripe, snapshot, slots).await;
    let different = walked.found.intact_differences();
    if different > 0 {
        tracing::error!(
            volume = %stripe.volume.name, ?snapshot, different, first = ?walked.found.listed.first(),
            "replicas differ in blocks that match their checksums; this is a bug, please report it \
             with the output of `holdfast replica verify`"
        );
    }
    scrub.compared(&walked, began.elapsed().as_millis() as u64);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_scrub_resumes_before_the_next_interval() {
        let dir = tempfile::tempdir().unwrap();
        let scrubs = ScrubSchedule::load(dir.path().join(FILE)).unwrap();
        let (old, new) = (StripeId::from_u128(1), StripeId::from_u128(2));
        let (served, now) = (BTreeSet::from([old, new]), Instant::now());
        let next = |at| scrubs.take_next(&served, 3600, at);
        assert!(
            scrubs.sync_volumes([(old, true), (new, true)])
                && !scrubs.sync_volumes([(old, true), (new, true)])
        );
        assert_eq!(next(now), None, "new volumes are not due yet");
        scrubs.set(old, |known| known.at_s = now_s() + 86_400);
        assert_eq!(next(now), Some(old), "a last scrub in the future makes the volume due");
        scrubs.set(old, |known| known.at_s = now_s() - 3600);
        assert_eq!(next(now), Some(old));
        scrubs.requested.lock().insert(old, now + RESUME_DELAY);
        assert_eq!(next(now), None, "a due scrub waits for the resume delay");
        assert_eq!(next(now + RESUME_DELAY), Some(old));
        scrubs.request(new);
        assert_eq!(next(Instant::now()), Some(new));
        assert_eq!(scrubs.of(new).percent, Some(0), "a scrub that starts is reported at 0%");
        scrubs.requested.lock().insert(new, now);
        assert_eq!(scrubs.take_next(&BTreeSet::new(), 3600, now), None);
        assert!(
            scrubs.requested.lock().is_empty(),
            "the request is dropped when another node serves the volume"
        );
    }

    #[test]
    fn a_scheduled_scrub_reports_the_other_stripes_as_waiting() {
        let dir = tempfile::tempdir().unwrap();
        let scrubs = ScrubSchedule::load(dir.path().join(FILE)).unwrap();
        let stripes = Vec::from_iter(holdfast_types::VolumeId::random().with_stripes(3).stripes());
        for (stripe, age_s) in stripes.iter().zip([0, 3600, 3000]) {
            scrubs.set(*stripe, |known| known.at_s = now_s() - age_s);
        }
        let served = BTreeSet::from_iter(stripes.iter().copied());
        assert_eq!(scrubs.take_next(&served, 3600, Instant::now()), Some(stripes[1]));
        assert_eq!([0, 2].map(|at| scrubs.of(stripes[at]).percent), [None, Some(0)]);
    }

    #[test]
    fn scrub_results_survive_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(FILE);
        let scrubs = ScrubSchedule::load(file.clone()).unwrap();
        let stripe = StripeId::from_u128(7);
        assert_eq!(scrubs.of(stripe), ScrubRecord::default());
        let done = ScrubRecord { at_s: 5, blocks: 9, repaired: 1, different: 0, percent: None };
        scrubs.set(stripe, |known| *known = ScrubRecord { percent: Some(40), ..done });
        assert_eq!(scrubs.of(stripe).percent, Some(40));
        scrubs.save().unwrap();
        let again = ScrubSchedule::load(file.clone()).unwrap();
        assert_eq!(again.of(stripe), done);
        again.request(stripe);
        assert_eq!(again.of(stripe).percent, Some(0), "a requested scrub is reported at 0%");
        std::fs::write(&file, "something else\n1 2 3\n").unwrap();
        assert_eq!(ScrubSchedule::load(file).unwrap().of(stripe), ScrubRecord::default());
    }
}
