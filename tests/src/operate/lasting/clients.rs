//! The NBD clients that work while a fault lasts.

use super::Trial;
use super::judge::{DETECTION_MAX, Verdict};
use super::subject::{PREFIX, Subject, users};
use super::truth::{Placement, node_name};
use crate::nbd::Connection;
use crate::operate::failure::{Checked, Failure, eventually, require};
use crate::operate::layout::{MIB, MIB_BLOCKS};
use crate::operate::model::{self, BLOCK_BYTES, now_ms};
use crate::operate::scenario::Random;
use crate::operate::sickness::HEALTHY_WRITES;
use crate::operate::site::text;
use crate::operate::volume::{Volume, serial, write_at};
use serde_json::{Value, json};
use std::pin::pin;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// Only the loss of the quorum excuses such a wait, and it rules out a healthy status.
const LONG_WAIT: Duration = Duration::from_secs(15);
const CANARY_PAUSE: Duration = Duration::from_millis(200);
/// This exceeds the space that a disk has left once its file system is full.
const FILLER_BYTES: usize = 256 * MIB;

/// Writes a block, and reads it back.
pub(super) async fn write_block(connection: &Connection, write: u32, block: usize) -> Checked {
    let (offset, data) = (block * BLOCK_BYTES, model::encode(write, block..block + 1));
    connection.call(write_at(offset, &data)).await?;
    let found = connection.read(offset as u64, BLOCK_BYTES as u32).await?;
    require!(found == data, Bytes, "block {block} lacks write {write}, which was acknowledged");
    Ok(())
}

impl Trial<'_> {
    pub(super) async fn connect(&self, node: usize, name: &str) -> Checked<Connection> {
        Ok(Connection::open(&self.site.injector.cluster.target(node).endpoints[0], name).await?)
    }

    /// Uses up the writes after which a disk falls sick.
    pub(super) async fn wear_disk_out(&self, canary: &Volume, connection: &Connection) -> Checked {
        let data = model::encode(canary.image()[0], 0..1);
        for _ in 0..HEALTHY_WRITES {
            let written = timeout(LONG_WAIT, connection.call(write_at(0, &data))).await;
            written.map_err(|_| Failure::Progress(format!("{self} holds a write")))??;
        }
        Ok(())
    }

    /// Creates a volume that cannot leave the sick node, with a stripe on each part of its disk.
    pub(super) async fn create_filler(&self) -> Checked<Connection> {
        let (site, node, name) = (self.site, node_name(self.part.node), format!("{PREFIX}-filler"));
        site.must("tag_node", &[&node], json!({"add": [node]})).await?;
        let create = json!({
            "name": name, "size_bytes": FILLER_BYTES, "replicas": 1, "stripes": 2, "tags": [node],
        });
        site.must("create_volume", &[], create).await?;
        site.must("attach_volume", &[&name], json!({"node": node})).await?;
        eventually(async || self.connect(self.part.node, &name).await).await
    }

    /// Takes the space that the disk has already claimed from its file system.
    pub(super) async fn fill(&self, filler: &Connection) {
        let data = vec![1; MIB];
        for offset in (0..FILLER_BYTES).step_by(MIB) {
            let written = timeout(LONG_WAIT, filler.call(write_at(offset, &data))).await;
            if !matches!(written, Ok(Ok(_))) {
                return;
            }
        }
    }

    /// Writes at depth 1 until the fault has been repaired, and returns the longest wait.
    pub(super) async fn load(&self, canary: &Volume, connection: &Connection) -> Checked<Duration> {
        let (part, mut image, began_ms) = (self.part, canary.image().to_vec(), now_ms());
        let everywhere =
            Placement { voters: vec![(0..part.nodes).collect()], ..Default::default() };
        let mut longest = Duration::ZERO;
        for block in (0..MIB_BLOCKS).cycle().take_while(|_| self.repaired.get().is_none()) {
            image[block] = serial();
            let (sent, mut written) =
                (Instant::now(), pin!(write_block(connection, image[block], block)));
            loop {
                if let Ok(outcome) = timeout(LONG_WAIT, &mut written).await {
                    break outcome?;
                }
                let what = format!("a write has waited for {:.0?}", sent.elapsed());
                if let Some(repaired) = self.repaired.get() {
                    require!(
                        repaired.elapsed() < 4 * LONG_WAIT,
                        Progress,
                        "{self} is over, but {what}"
                    );
                } else if part.has_quorum(&everywhere, part.engine) {
                    self.convict(Verdict::Late, "the canary", &what);
                } else if self.lasts() {
                    for node in [part.engine, self.witness] {
                        let args = [canary.name.as_str()];
                        let shown =
                            self.site.call_at(node, "show_volume", &args, Value::Null).await;
                        self.require_unhealthy(&shown.unwrap_or_default(), &what);
                    }
                }
            }
            longest = longest.max(sent.elapsed());
            sleep(CANARY_PAUSE).await;
        }
        canary.changed(image.into(), began_ms);
        Ok(longest)
    }

    /// Connects to an attached volume, and writes what its first block already holds.
    pub(super) async fn probe(&self, subject: &Subject, shown: &Value, random: &Random) -> Checked {
        let (part, name, volume) = (self.part, &subject.volume.name, Placement::of(shown));
        let (Some(&user), Some(engine)) = (random.pick(&users(shown)), volume.engine) else {
            return Ok(());
        };
        // A node without a current catalogue may not know that it has the volume.
        let may_be_unaware = !part.has_metadata(user) && user != engine;
        if !part.runs(user) || may_be_unaware || self.age() < DETECTION_MAX {
            return Ok(());
        }
        // The connection stays open for the report, which must know of the waiting request.
        let mut written =
            pin!(async { write_block(&self.connect(user, name).await?, subject.base[0], 0).await });
        self.site.journal.count("clients judged");
        let cause = match timeout(LONG_WAIT, &mut written).await {
            Ok(Err(Failure::Other(error))) => error.to_string(),
            Ok(outcome) => return outcome,
            Err(elapsed) => elapsed.to_string(),
        };
        let what = format!("a write to {name} at {} with {volume}: {cause}", node_name(user));
        let could_start = part.has_metadata(engine)
            && !(shown["wrapped_by"].is_string() && part.lacks_key(engine));
        if part.has_quorum(&volume, engine) && (could_start || shown["state"] == "serving") {
            self.convict(Verdict::NeedlessFailure, "a client", &what);
        }
        self.require_unhealthy(&self.observe("show_volume", &[name]).await?, &what);
        Ok(())
    }

    pub(super) fn require_unhealthy(&self, volume: &Value, symptom: &str) {
        self.site.journal.count("unserved volumes reported");
        if volume["health"]["state"] == "healthy" && self.repaired.get().is_none() {
            let (name, state) = (text(&volume["name"]), text(&volume["state"]));
            let detail = format!("{name} is healthy and {state} after {symptom}");
            self.convict(Verdict::FalseHealth, "show_volume", &detail);
        }
    }
}
