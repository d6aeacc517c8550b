//! Writes and reads volumes whose disks may be full.

use super::Scarcity;
use super::losses::Need;
use crate::Error;
use crate::nbd::Connection;
use crate::operate::failure::{Checked, eventually, require};
use crate::operate::layout::{MIB, MIB_BLOCKS};
use crate::operate::model::{self, BLOCK_BYTES};
use crate::operate::site::text;
use crate::operate::volume::{connect, serial, write_at};
use serde_json::json;
use std::ops::Range;
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// A write waits for the trash for up to 25 s, and for a volume's minimum of replicas without a limit.
const WRITE_MAX: Duration = Duration::from_secs(28);
const ENOSPC: u32 = 28;
/// A write without an answer may be waiting for the rest of the event.
const UNANSWERED: Duration = Duration::from_secs(86_400);

impl Scarcity<'_> {
    /// Connects to the current node, and attaches the volume there if the node refuses.
    pub(super) async fn open(&self, at: usize) -> Option<Connection> {
        let (site, node, name) = (self.site, self.site.node(), text(&self.status(at)["name"]));
        let target = site.injector.cluster.target(node);
        let open = || timeout(WRITE_MAX, Connection::open(&target.endpoints[0], name));
        match open().await.ok()? {
            Ok(connection) => return Some(connection),
            Err(refusal) => site.hear(node, &refusal.to_string()),
        }
        // This also gives the collector of advice the time to see the volume as it was.
        site.get("explain_volume", &[name]).await.ok()?;
        site.call("attach_volume", &[name], json!({"node": site.node_name(node)})).await.ok()?;
        open().await.ok()?.ok()
    }

    /// Writes the regions in turn, until one fails. That must not be for lack of reserved space.
    pub(super) async fn write(&mut self, at: usize, regions: Range<usize>) -> Checked {
        let Some(connection) = self.open(at).await else { return Ok(()) };
        let (site, write) = (self.site, serial());
        let (path, name) = (site.path(site.node()), text(&self.status(at)["name"]));
        let (first, count) = (regions.start, regions.len());
        site.record(&format!("io {path} {name} -c 'write -P {} {first}M {count}M'", write % 256));
        let is_assured = self.status(at)["placement"]["reserve"] == true && !self.may_lack_reserves;
        let kept = &mut self.kept[at];
        for region in regions {
            let data = model::encode(write, region * MIB_BLOCKS..(region + 1) * MIB_BLOCKS);
            kept.contents.send(region, write);
            let answer = timeout(WRITE_MAX, connection.call(write_at(region * MIB, &data))).await;
            if !matches!(answer, Ok(Ok(_))) {
                site.record(&format!("# the write at {region}M has failed: {answer:?}"));
                let is_full = matches!(answer, Ok(Err(Error::Refused { errno: ENOSPC, .. })));
                require!(!is_full || !is_assured, Truth, "the reserved volume {} is full", kept.id);
                kept.needs
                    .extend(answer.err().map(|_| (Need::Writes, Instant::now() + UNANSWERED)));
                break;
            }
            kept.contents.acknowledge(region, write);
        }
        // A replica outside the quorum may still be waiting.
        kept.needs.push((Need::Writes, Instant::now() + WRITE_MAX));
        if is_assured {
            site.journal.count("writes to reserved space");
        }
        Ok(())
    }

    /// Compares one block of each region, which needs no free space.
    pub(super) async fn read(&self, at: usize, name: &str) -> Checked {
        let (site, kept, offset) = (self.site, &self.kept[at], self.random.index(MIB_BLOCKS));
        let what = format!("volume {name} ({})", kept.id);
        let compare = async |connection: &Connection| {
            for block in (0..kept.contents.regions()).map(|it| it * MIB_BLOCKS + offset) {
                let data =
                    connection.read((block * BLOCK_BYTES) as u64, BLOCK_BYTES as u32).await?;
                kept.contents.check(&what, block, &data)?;
            }
            Ok(())
        };
        eventually(async || {
            let node = site.node();
            site.call("attach_volume", &[name], json!({"node": site.node_name(node)})).await?;
            connect(site, node, name, &compare).await
        })
        .await?;
        site.journal.count("volumes compared");
        Ok(())
    }
}
