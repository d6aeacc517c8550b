//! Reads every replica of the volumes that are served here, in the background and now and then, and compares
//! them. A block that does not match its checksum is written anew from a good replica at once.
//!
//! This says which volume is due, and does what its [`Scrub`] wants. When each was done, and what was found, is in
//! the file `scrubs` of the data directory: its version, then a line for each volume.

mod detached;

use crate::{member::Member, service::verify::compare_part};
pub(crate) use detached::reader;
use holdfast_engine::scrub::{PART_SLOTS, Scrub, Step, Tally};
use holdfast_io::crashsafe;
use holdfast_meta::Volume;
use holdfast_types::{BlockNo, VolumeId};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};
use tokio::sync::Notify;

/// The file's name.
pub(crate) const FILE: &str = "scrubs";
const FIRST_LINE: &str = "holdfast scrubs 1";
/// Between two looks at what is due: a tenth of the time between scrubs, within these bounds.
const LOOK_MIN: Duration = Duration::from_millis(500);
const LOOK_MAX: Duration = Duration::from_secs(60);
/// One that was broken off goes on after this time.
const REST: Duration = Duration::from_secs(600);

/// How often, and how fast.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScrubConfig {
    /// Each volume is read again after so long.
    pub every_ms: u64,
    /// Bytes of each replica that are read in a second at most.
    pub bytes_per_s: u64,
}

impl Default for ScrubConfig {
    fn default() -> Self {
        Self { every_ms: 14 * 86_400_000, bytes_per_s: 32 << 20 }
    }
}

/// What is known of a volume's scrubs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Scrubbed {
    /// When the last one ended, in seconds since 1970, or when the volume was first seen here.
    pub(crate) at_s: u64,
    /// Blocks that were compared; 0: there was none yet.
    pub(crate) blocks: u64,
    /// Bad copies of blocks that were written anew.
    pub(crate) mended: u64,
    /// Other differences between replicas, and bad blocks that could not be written anew.
    pub(crate) different: u64,
    /// How much of the present one is done.
    pub(crate) percent: Option<u8>,
}

/// Shared by whoever scrubs and whoever asks. Clones share it.
#[derive(Clone)]
pub(crate) struct Scrubs {
    file: Arc<PathBuf>,
    held: Arc<Mutex<BTreeMap<VolumeId, Scrubbed>>>,
    /// Volumes that come next, whenever they were read last, and not before what time.
    asked: Arc<Mutex<BTreeMap<VolumeId, Instant>>>,
    /// Scrubs that were broken off, and when they began.
    unfinished: Arc<Mutex<BTreeMap<VolumeId, (Scrub, Instant)>>>,
    woken: Arc<Notify>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Scrubs {
    /// Reads what earlier processes have done; what cannot be understood is nothing.
    pub(crate) fn load(file: PathBuf) -> io::Result<Self> {
        let held = match std::fs::read(&file) {
            Ok(bytes) => parse(&String::from_utf8_lossy(&bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => BTreeMap::new(),
            Err(error) => return Err(error),
        };
        let (asked, unfinished, woken) = Default::default();
        Ok(Self {
            file: Arc::new(file),
            held: Arc::new(Mutex::new(held)),
            asked,
            unfinished,
            woken,
        })
    }

    /// What is known of a volume.
    pub(crate) fn of(&self, volume: VolumeId) -> Scrubbed {
        let waits = lock(&self.asked).contains_key(&volume);
        let mut known = lock(&self.held).get(&volume).copied().unwrap_or_default();
        let reached = lock(&self.unfinished).get(&volume).map_or(0, |(scrub, _)| scrub.percent());
        known.percent = known.percent.or(waits.then_some(reached));
        known
    }

    /// Has a volume be the next, from its start.
    pub(crate) fn ask(&self, volume: VolumeId) {
        lock(&self.unfinished).remove(&volume);
        lock(&self.asked).insert(volume, Instant::now());
        self.woken.notify_one();
    }

    /// These are all volumes of the cluster; whether one is new. Its time runs from now, wherever it is served:
    /// a volume that moves is read too soon rather than too late.
    fn follow(&self, volumes: &BTreeSet<VolumeId>) -> bool {
        let mut held = lock(&self.held);
        // A node that starts may know none for a moment.
        held.retain(|volume, _| volumes.is_empty() || volumes.contains(volume));
        let before = held.len();
        for volume in volumes {
            held.entry(*volume).or_insert(Scrubbed { at_s: now_s(), ..Scrubbed::default() });
        }
        held.len() > before
    }

    /// Takes the volume that comes next, of those that are `served`: one that was asked for, else the one that
    /// was read longest ago, if that is `every_s` or more.
    fn take_next(
        &self,
        served: &BTreeSet<VolumeId>,
        every_s: u64,
        now: Instant,
    ) -> Option<VolumeId> {
        lock(&self.unfinished).retain(|volume, _| served.contains(volume));
        let mut asked = lock(&self.asked);
        asked.retain(|volume, _| served.contains(volume));
        let ready = asked.iter().find(|(_, from)| **from <= now).map(|(volume, _)| *volume);
        if let Some(volume) = ready {
            asked.remove(&volume);
            return ready;
        }
        let (held, now_s) = (lock(&self.held), now_s());
        let old = held.iter().filter(|(volume, known)| {
            served.contains(volume)
                && !asked.contains_key(volume)
                // A date in the future comes from a wrong clock, and must not postpone the scrub.
                && now_s.abs_diff(known.at_s) >= every_s
        });
        old.min_by_key(|(_, known)| known.at_s).map(|(volume, _)| *volume)
    }

    fn set(&self, volume: VolumeId, change: impl FnOnce(&mut Scrubbed)) {
        change(lock(&self.held).entry(volume).or_default());
    }

    /// Writes the scrub results to their file. This call blocks on disk I/O.
    fn save(&self) -> io::Result<()> {
        let line = |(volume, known): (&VolumeId, &Scrubbed)| {
            let Scrubbed { at_s, blocks, mended, different, .. } = known;
            format!("{volume} {at_s} {blocks} {mended} {different}\n")
        };
        let lines: String = lock(&self.held).iter().map(line).collect();
        crashsafe::atomic_write(&self.file, format!("{FIRST_LINE}\n{lines}").as_bytes())
    }
}

fn parse(text: &str) -> BTreeMap<VolumeId, Scrubbed> {
    let mut lines = text.lines();
    if lines.next() != Some(FIRST_LINE) {
        return BTreeMap::new();
    }
    let known = |line: &str| {
        let mut words = line.split(' ');
        let volume = words.next()?.parse().ok()?;
        let numbers: Vec<u64> = words.map_while(|word| word.parse().ok()).collect();
        let [at_s, blocks, mended, different] = *numbers.as_slice() else { return None };
        Some((volume, Scrubbed { at_s, blocks, mended, different, percent: None }))
    };
    lines.filter_map(known).collect()
}

/// Since 1970: for people, and across restarts.
#[expect(clippy::disallowed_methods, reason = "nothing is measured with it but days")]
pub(crate) fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

pub(crate) fn now_s() -> u64 {
    now().as_secs()
}

/// Scrubs until it is dropped.
pub(crate) async fn run(member: Member, config: ScrubConfig) {
    let look_every = Duration::from_millis(config.every_ms / 10).clamp(LOOK_MIN, LOOK_MAX);
    loop {
        while let Some(volume) = next(&member, config).await {
            scrub(&member, &volume, config).await;
        }
        tokio::select! {
            () = tokio::time::sleep(look_every) => {}
            () = member.scrubs.woken.notified() => {}
        }
    }
}

/// The volume that is due for longest, of those that are served here.
async fn next(member: &Member, config: ScrubConfig) -> Option<Volume> {
    let status = member.shard.status().await.ok()?;
    let served = status.volumes.iter().filter(|volume| volume.stopped.is_none());
    let catalogue = member.catalogue();
    let unused = detached::volumes(&catalogue, member.me.id);
    let served: BTreeSet<VolumeId> = served.map(|volume| volume.volume).chain(unused).collect();
    if member.scrubs.follow(&catalogue.volumes().map(|volume| volume.id).collect()) {
        // Or each restart would put the first scrub off.
        save(member).await;
    }
    let next = member.scrubs.take_next(&served, config.every_ms / 1000, Instant::now())?;
    catalogue.volume(next).cloned()
}

async fn save(member: &Member) {
    let scrubs = member.scrubs.clone();
    let saved = tokio::task::spawn_blocking(move || scrubs.save()).await;
    if let Ok(Err(error)) = saved {
        tracing::warn!(%error, "cannot record which volumes were scrubbed");
    }
}

async fn scrub(member: &Member, volume: &Volume, config: ScrubConfig) {
    let (id, name, scrubs) = (volume.id, &volume.name, &member.scrubs);
    let every = Duration::from_millis(config.every_ms);
    // However long one replica stays away, the others are read again in time.
    let unfinished = lock(&scrubs.unfinished).remove(&id).filter(|(_, at)| at.elapsed() < every);
    let is_new = unfinished.is_none();
    let (mut scrub, began) = unfinished.unwrap_or_else(|| {
        (Scrub::new(volume.size_bytes, PART_SLOTS, config.bytes_per_s), Instant::now())
    });
    let ended = carry_out(member, id, &mut scrub).await;
    let Tally { blocks, mended, unmended, different } = scrub.tally();
    if (is_new || ended.is_ok()) && mended + unmended + different > 0 {
        member.events.note(format!(
            "volume {name}: scrub repaired {mended} bad copies of blocks and could not repair \
             {unmended}; {different} blocks differ between replicas"
        ));
    }
    if let Err(why) = ended {
        if is_new {
            member.events.note(format!("volume {name}: scrub did not finish: {why}"));
        }
        // Whoever has asked meanwhile gets a new one at once.
        if !lock(&scrubs.asked).contains_key(&id) {
            lock(&scrubs.unfinished).insert(id, (scrub, began));
            lock(&scrubs.asked).entry(id).or_insert(Instant::now() + REST.min(every.max(LOOK_MIN)));
        }
        scrubs.set(id, |known| known.percent = None);
        return;
    }
    tracing::info!(volume = %name, blocks, mended, unmended, different, "volume scrubbed");
    let different = different + unmended;
    let done = Scrubbed { at_s: now_s(), blocks, mended, different, percent: None };
    scrubs.set(id, |known| *known = done);
    save(member).await;
}

/// Does what a scrub wants until it is done, or says why it cannot go on now.
async fn carry_out(member: &Member, id: VolumeId, scrub: &mut Scrub) -> Result<(), String> {
    loop {
        member.scrubs.set(id, |known| known.percent = Some(scrub.percent()));
        // It takes hours, in which replicas and engines come and go.
        let catalogue = member.catalogue();
        let volume = catalogue.volume(id).ok_or("the volume was deleted")?;
        if reader(&catalogue, volume) != Some(member.me.id) {
            return Err("another node is now responsible for scrubbing the volume".to_owned());
        }
        match scrub.step() {
            Step::Compare(slots) => {
                let began = Instant::now();
                let walked = compare_part(member, volume, slots).await;
                let different = walked.found.intact_differences();
                if different > 0 {
                    tracing::error!(
                        volume = %volume.name, different, first = ?walked.found.listed.first(),
                        "replicas differ in blocks that match their checksums; this is a bug, \
                         please report it with the output of `holdfast replica verify`"
                    );
                }
                scrub.compared(&walked, began.elapsed().as_millis() as u64);
            }
            Step::Mend(bad) => {
                if !mend(member, volume, bad).await {
                    return Err("the volume has no engine on this node to repair it".to_owned());
                }
            }
            Step::Pause(ms) => tokio::time::sleep(Duration::from_millis(ms)).await,
            Step::Later(why) => return Err(why),
            Step::Done => return Ok(()),
        }
    }
}

/// Has blocks written anew; whether an engine has taken that on.
async fn mend(member: &Member, volume: &Volume, bad: Vec<BlockNo>) -> bool {
    match volume.attached {
        None => detached::mend(member, volume.id, bad).await,
        Some(_) => matches!(member.shard.mend(volume.id, bad).await, Ok(true)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_broken_off_comes_again_soon_and_not_when_it_is_due_next() {
        let dir = tempfile::tempdir().unwrap();
        let scrubs = Scrubs::load(dir.path().join(FILE)).unwrap();
        let (old, new) = (VolumeId::from_u128(1), VolumeId::from_u128(2));
        let (served, now) = (BTreeSet::from([old, new]), Instant::now());
        let next = |at| scrubs.take_next(&served, 3600, at);
        assert!(scrubs.follow(&served) && !scrubs.follow(&served));
        assert_eq!(next(now), None, "both were seen just now");
        scrubs.set(old, |known| known.at_s = now_s() + 86_400);
        assert_eq!(next(now), Some(old), "its date was written by a clock that was ahead");
        scrubs.set(old, |known| known.at_s = now_s() - 3600);
        assert_eq!(next(now), Some(old));
        lock(&scrubs.asked).insert(old, now + REST);
        assert_eq!(next(now), None, "it rests, though it is due");
        assert_eq!(next(now + REST), Some(old));
        scrubs.ask(new);
        assert_eq!(next(Instant::now()), Some(new));
        lock(&scrubs.asked).insert(new, now);
        assert_eq!(scrubs.take_next(&BTreeSet::new(), 3600, now), None);
        assert!(lock(&scrubs.asked).is_empty(), "others serve it now");
    }

    #[test]
    fn the_next_process_knows_what_was_done() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(FILE);
        let scrubs = Scrubs::load(file.clone()).unwrap();
        let volume = VolumeId::from_u128(7);
        assert_eq!(scrubs.of(volume), Scrubbed::default());
        let done = Scrubbed { at_s: 5, blocks: 9, mended: 1, different: 0, percent: None };
        scrubs.set(volume, |known| *known = Scrubbed { percent: Some(40), ..done });
        assert_eq!(scrubs.of(volume).percent, Some(40));
        scrubs.save().unwrap();
        let again = Scrubs::load(file.clone()).unwrap();
        assert_eq!(again.of(volume), done);
        again.ask(volume);
        assert_eq!(again.of(volume).percent, Some(0), "it is the next");
        std::fs::write(&file, "something else\n1 2 3\n").unwrap();
        assert_eq!(Scrubs::load(file).unwrap().of(volume), Scrubbed::default());
    }
}
