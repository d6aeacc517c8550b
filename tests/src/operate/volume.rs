//! A real volume with its model, and the client that writes and reads it.

use super::failure::{Checked, Failure, eventually, require};
use super::layout::{Layout, MIB, MIB_BLOCKS, regions};
use super::model::{self, BLOCK_BYTES, History, Image, NOISY, now_ms};
use super::scenario::Random;
use super::site::{NONE, Site, number, text};
use crate::nbd::{Connection, Request, wire};
use serde_json::{Value, json};
use std::cell::{Cell, RefCell};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// After this time without an answer, the client attaches the volume on another node.
const IO_MAX: Duration = Duration::from_secs(30);
/// The largest write covers parts of three 64 KiB slots.
const WRITE_BLOCKS_MAX: usize = 32;

/// A new number for a write or a connection. No two volumes get the same data by chance.
pub(super) fn serial() -> u32 {
    static NEXT: AtomicU32 = AtomicU32::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

pub(super) fn write_at(offset: usize, data: &[u8]) -> Request<'_> {
    let (offset, len) = (offset as u64, data.len() as u32);
    Request { command: wire::CMD_WRITE, flags: 0, offset, len, data }
}

/// Adds `stripes` to a request. An earlier release refuses the field even if it is null.
pub(super) fn with_stripes(mut request: Value, stripes: Option<u64>) -> Value {
    stripes.into_iter().for_each(|count| request["stripes"] = count.into());
    request
}

pub(super) struct Volume {
    pub(super) site: Site,
    pub(super) name: String,
    pub(super) id: String,
    pub(super) layout: Layout,
    pub(super) history: RefCell<History>,
    /// The node on which the client has attached the volume.
    pub(super) node: Cell<Option<usize>>,
    /// The client sends its changes over NVMe instead of NBD.
    pub(super) uses_nvme: Cell<bool>,
}

impl Volume {
    /// The volume that the response `created` describes. Its model is empty.
    pub(super) fn new(site: &Site, created: &Value) -> Volume {
        let [name, id] = ["name", "id"].map(|field| text(&created["volume"][field]).to_owned());
        Volume {
            site: site.clone(),
            name,
            id,
            layout: Layout::of(number(&created["volume"]["size_bytes"]) as usize),
            history: RefCell::default(),
            node: Cell::new(None),
            uses_nvme: Cell::new(false),
        }
    }

    /// Creates a volume that holds zeroes.
    pub(super) async fn create(
        site: &Site,
        name: &str,
        size_bytes: usize,
        replicas: usize,
    ) -> Checked<Volume> {
        Self::create_striped(site, name, size_bytes, replicas, None).await
    }

    pub(super) async fn create_striped(
        site: &Site,
        name: &str,
        size_bytes: usize,
        replicas: usize,
        stripes: Option<u64>,
    ) -> Checked<Volume> {
        let campaign = &site.injector.campaign;
        let create = json!({
            "name": name, "size_bytes": size_bytes, "replicas": replicas,
            "logical_block_bytes": campaign.block_bytes, "encrypted": campaign.secure,
        });
        let volume = Volume::new(
            site,
            &site.must("create_volume", &[], with_stripes(create, stripes)).await?,
        );
        volume.changed(vec![0; regions(size_bytes).count() * MIB_BLOCKS].into(), 0);
        Ok(volume)
    }

    pub(super) fn image(&self) -> Image {
        self.history.borrow().newest()
    }

    pub(super) fn since(&self, from_ms: u64) -> History {
        self.history.borrow().since(from_ms)
    }

    /// Records a change that was sent at `sent_ms`, and has just been acknowledged.
    pub(super) fn changed(&self, image: Image, sent_ms: u64) {
        self.history.borrow_mut().push(image, sent_ms..now_ms());
    }

    pub(super) async fn must(&self, id: &'static str, body: Value) -> Checked<Value> {
        self.site.must(id, &[&self.name], body).await
    }

    pub(super) async fn show(&self) -> Checked<Value> {
        self.must("show_volume", NONE).await
    }

    pub(super) async fn detach(&self) -> Checked {
        self.node.set(None);
        self.must("detach_volume", NONE).await.map(drop)
    }

    /// Deletes the volume, after checking that deletion protection prevents that. The check belongs
    /// here because a delayed request could otherwise delete a volume that is still needed.
    pub(super) async fn delete(&self) -> Checked {
        let Volume { site, name, .. } = self;
        site.remove("detach_volume", &[name]).await?;
        if site.call("set_deletion_protection", &[name], json!({"enabled": true})).await.is_ok() {
            let deleted = site.call("delete_volume", &[name], NONE).await;
            require!(deleted.is_err(), Truth, "the locked volume {name} was deleted");
        }
        site.delete_volume(name).await
    }

    /// Repeats `io` on new connections until it succeeds, and attaches the volume if necessary.
    pub(super) async fn connected<T>(
        &self,
        io: impl AsyncFn(&Connection) -> Checked<T>,
    ) -> Checked<T> {
        let Volume { site, name, .. } = self;
        eventually(async || {
            let attached = self.node.take();
            let node = attached.unwrap_or(site.node());
            if attached.is_none() {
                let attach = site
                    .call("attach_volume", &[name], json!({"node": site.node_name(node)}))
                    .await;
                attach.inspect_err(|_| site.turn.set(node + 1))?;
            }
            let done = connect(site, node, name, &io).await?;
            self.node.set(Some(node));
            Ok(done)
        })
        .await
    }

    /// Writes, zeroes or discards a few ranges, one after the other.
    pub(super) async fn write(&self, random: &Random) -> Checked {
        let mut commands = String::new();
        for _ in 0..random.within(1..5) {
            let image = self.image();
            let first = random.index(image.len());
            let end = match self.layout {
                Layout::Dense => image.len(),
                Layout::Wide => (first + 1).next_multiple_of(MIB_BLOCKS),
            };
            let blocks = first..end.min(first + 1 + random.index(WRITE_BLOCKS_MAX));
            let command = random.weighted(&[
                (4, wire::CMD_WRITE),
                (1, wire::CMD_WRITE_ZEROES),
                (1, wire::CMD_TRIM),
            ]);
            commands += &self.change(command, blocks).await?;
        }
        self.site.record(&format!(
            "io {} {}{commands}",
            self.site.path(self.node.get().unwrap_or(0)),
            self.name
        ));
        Ok(())
    }

    /// Sends one command until it succeeds, and returns the equivalent `qemu-io` option.
    pub(super) async fn change(
        &self,
        command: u16,
        blocks: std::ops::Range<usize>,
    ) -> Checked<String> {
        let mut image = self.image().to_vec();
        let write = match (command, self.layout) {
            (wire::CMD_WRITE, Layout::Dense) => serial(),
            (wire::CMD_WRITE, Layout::Wide) => serial() | NOISY,
            _ => 0,
        };
        let (verb, data) = match command {
            wire::CMD_WRITE => {
                (format!("write -P {}", write % 256), model::encode(write, blocks.clone()))
            }
            wire::CMD_TRIM => ("discard".to_owned(), Vec::new()),
            _ => ("write -zu".to_owned(), Vec::new()),
        };
        let (offset, len) =
            (self.layout.offset(blocks.start) as u64, (blocks.len() * BLOCK_BYTES) as u32);
        let sent_ms = Cell::new(u64::MAX);
        self.connected(async |connection| {
            // This fences an earlier attempt, which could otherwise overtake a later write.
            connection.identify(1, serial()).await?;
            sent_ms.set(sent_ms.get().min(now_ms()));
            let request = Request { command, flags: 0, offset, len, data: &data };
            if self.uses_nvme.get() {
                return self.send_over_nvme(request).await;
            }
            Ok(connection.call(request).await.map(drop)?)
        })
        .await?;
        let line = format!("# {}: write {write} to blocks {blocks:?}", self.name);
        image[blocks].fill(write);
        self.changed(image.into(), sent_ms.get());
        self.site.journal.trace(Some(&self.site.user), &line);
        Ok(format!(" -c '{verb} {}k {}k'", offset >> 10, len >> 10))
    }

    /// Reads the volume, which must be in one of the `expected` states.
    pub(super) async fn read(&self, what: &str, expected: &History) -> Checked<Image> {
        let found = self.connected(async |connection| read_all(connection, what).await).await?;
        expected.check(what, &found)?;
        self.site.journal.count("volumes compared");
        Ok(found)
    }

    pub(super) async fn check(&self) -> Checked {
        let (what, image) = (format!("volume {}", self.name), self.image());
        let found = self.read(&what, &History::of(image.clone())).await?;
        require!(
            found.len() == image.len(),
            Bytes,
            "{what} has {} blocks instead of {}",
            found.len(),
            image.len()
        );
        Ok(())
    }

    /// Compares the volume with the model, and its replicas with each other.
    pub(super) async fn audit(&self) -> Checked {
        self.check().await?;
        eventually(async || {
            let report = self.site.call("verify_volume", &[&self.name], NONE).await?;
            require!(report["verdict"] != "different", Bytes, "replicas differ: {report}");
            require!(report["verdict"] == "identical", Progress, "replicas are missing: {report}");
            Ok(())
        })
        .await
    }

    /// Waits until the volume's restore has ended. With `may_fail`, returns false if the restore
    /// reports an error.
    pub(super) async fn wait_restored(&self, may_fail: bool) -> Checked<bool> {
        eventually(async || {
            let Some(restore) = self.site.transfers(&self.name, "restore").await?.pop() else {
                return Ok(true);
            };
            require!(
                may_fail && !restore["error"].is_null(),
                Progress,
                "a restore does not end: {restore}"
            );
            Ok(false)
        })
        .await
    }
}

/// Runs `io` on a new connection to the export `name`.
pub(super) async fn connect<T>(
    site: &Site,
    node: usize,
    name: &str,
    io: &impl AsyncFn(&Connection) -> Checked<T>,
) -> Checked<T> {
    let target = site.injector.cluster.target(node);
    let done = tokio::time::timeout(IO_MAX, async {
        io(&Connection::open(&target.endpoints[0], name).await?).await
    });
    let cause = match done.await {
        Ok(Err(Failure::Other(error))) => error.to_string(),
        Ok(outcome) => return outcome,
        Err(timeout) => timeout.to_string(),
    };
    let message = format!("I/O on {name} at {} failed: {cause}", site.path(node));
    site.journal.trace(Some(&site.user), &format!("# {message}"));
    site.use_next_node();
    Err(Failure::Progress(message))
}

pub(super) async fn read_all(connection: &Connection, what: &str) -> Checked<Image> {
    let mut parts = Vec::new();
    for offset in regions(connection.export().bytes as usize) {
        parts.push(connection.read(offset as u64, MIB as u32).await?);
    }
    model::decode(what, &parts.concat())
}
