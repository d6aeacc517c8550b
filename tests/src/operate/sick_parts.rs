//! Makes one part sick under a client at depth 1, and compares the reports with the client's waits.

use super::failure::{Checked, Failure, eventually, require};
use super::layout::{MIB, MIB_BLOCKS};
use super::model::{self, BLOCK_BYTES, now_ms};
use super::sickness::{HEALTHY_WRITES, SickPart, Sickness, is_blame};
use super::site::{NONE, Site, items};
use super::volume::{Volume, serial, write_at};
use super::world::World;
use crate::chaos::injector::blocking;
use crate::nbd::{Connection, Request, wire};
use serde_json::{Value, json};
use std::cell::Cell;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// The client's volume. It has no limit that could explain a wait.
const CANARY: &str = "canary";
/// A request that has waited this long rules out a healthy status.
const LONG_WAIT: Duration = Duration::from_secs(15);
/// A report may blame a healthy part for this long, because a starved node can miss a query.
const MISTAKE_MAX: Duration = Duration::from_secs(10);
/// The bound for naming the part, and for a request without a quorum. It allows for a busy machine.
const NAMING_MAX: Duration = Duration::from_secs(120);
const CLIENT_PAUSE: Duration = Duration::from_millis(50);
const POLL: Duration = Duration::from_secs(1);

impl World<'_> {
    pub(super) async fn sicken(&self, kind: Sickness) -> Checked {
        let site = &self.sites[0];
        let first = self.random.index(site.nodes());
        let [engine, follower, witness] = [0, 1, 2].map(|at| (first + at) % site.nodes());
        let is_local = match kind {
            Sickness::LostQuorum => true,
            Sickness::HungMetadata | Sickness::StalledLog => self.random.one_in(2),
            _ => kind.is_of_disk() && self.random.one_in(2),
        };
        let part = SickPart { kind, node: if is_local { engine } else { follower }, engine };
        let what = format!(
            "{kind:?} at {}, with the engine on {}",
            site.path(part.node),
            site.path(engine)
        );
        println!("  sick part: {what}");
        self.journal.fault(None, &what);
        // With a replica on every node, no replacement takes the load off the sick part.
        let volume = Volume::create(site, CANARY, MIB, site.nodes()).await?;
        let disk = blocking(&site.injector, move |it| part.prepare(it)).await?;
        let trial = Trial { site, part, witness, client: Client::default() };
        let outcome = Box::pin(trial.run(self, &volume)).await;
        // A frozen file system must be thawed after a failure too, or its node could not be killed.
        let restored = blocking(&site.injector, move |it| part.restore(it, disk)).await;
        outcome?;
        restored?;
        self.wait_healthy().await?;
        wait_blameless(site).await?;
        volume.audit().await?;
        self.journal.count("sick parts named");
        volume.delete().await
    }
}

async fn wait_blameless(site: &Site) -> Checked {
    eventually(async || {
        let all = site.call("status", &[], NONE).await?["conditions"].take();
        require!(!items(&all).iter().any(is_blame), Progress, "a repaired part is blamed: {all}");
        Ok(())
    })
    .await
}

#[derive(Default)]
struct Client {
    /// When the request in flight was sent.
    sent: Cell<Option<Instant>>,
    longest_wait: Cell<Duration>,
    writes: Cell<usize>,
    must_stop: Cell<bool>,
}

struct Trial<'a> {
    site: &'a Site,
    part: SickPart,
    /// A node that is neither sick nor serves the client.
    witness: usize,
    client: Client,
}

impl Trial<'_> {
    async fn run(&self, world: &World<'_>, volume: &Volume) -> Checked {
        let (site, part) = (self.site, self.part);
        // The node that has restarted must be back, or its absence would be the fault.
        blocking(&site.injector, |it| it.cluster.wait_formed()).await?;
        volume.must("attach_volume", json!({"node": site.node_name(part.engine)})).await?;
        // A disk may have used up its healthy writes already.
        if !part.kind.is_of_disk() {
            world.wait_healthy().await?;
        }
        let target = site.injector.cluster.target(part.engine);
        let connection =
            eventually(async || Ok(Connection::open(&target.endpoints[0], CANARY).await?)).await?;
        let is_injected = Cell::new(false);
        let inject = async {
            let begun = blocking(&site.injector, move |it| part.begin(it)).await;
            is_injected.set(true);
            begun
        };
        let observe = async {
            let began = Instant::now();
            self.watch().await?;
            let named = began.elapsed();
            while !is_injected.get() {
                sleep(CLIENT_PAUSE).await;
            }
            blocking(&site.injector, move |it| part.repair(it)).await?;
            self.client.must_stop.set(true);
            Ok::<_, Failure>(named)
        };
        // A failure must not cancel the injection, which could then take effect after the clean-up.
        let (begun, outcome) = tokio::join!(inject, async {
            tokio::try_join!(observe, self.load(volume, &connection))
        });
        begun?;
        let (named, longest) = (outcome?.0, self.client.longest_wait.get());
        println!("    named and checked after {named:.1?}, longest request {longest:.1?}");
        if part.kind.is_of_disk() { Ok(()) } else { wait_blameless(site).await }
    }

    fn has_begun(&self) -> bool {
        !self.part.kind.is_of_disk() || self.client.writes.get() > HEALTHY_WRITES
    }

    /// Writes one block after the other, and reads the oldest.
    async fn load(&self, volume: &Volume, connection: &Connection) -> Checked {
        let (client, mut image, began_ms) = (&self.client, volume.image().to_vec(), now_ms());
        while !client.must_stop.get() {
            let block = client.writes.get() % MIB_BLOCKS;
            image[block] = serial();
            let data = model::encode(image[block], block..block + 1);
            self.send(connection, write_at(block * BLOCK_BYTES, &data)).await?;
            client.writes.set(client.writes.get() + 1);
            if self.has_begun() {
                let oldest = (block + 1) % MIB_BLOCKS;
                let (offset, len) = ((oldest * BLOCK_BYTES) as u64, BLOCK_BYTES as u32);
                let read = Request { command: wire::CMD_READ, flags: 0, offset, len, data: &[] };
                let found = self.send(connection, read).await?;
                let expected = model::encode(image[oldest], oldest..oldest + 1);
                require!(found == expected, Bytes, "block {oldest} of {CANARY} is wrong");
                sleep(CLIENT_PAUSE).await;
            }
        }
        volume.changed(image.into(), began_ms);
        Ok(())
    }

    /// Only the loss of the quorum excuses a long wait.
    async fn send(&self, connection: &Connection, request: Request<'_>) -> Checked<Vec<u8>> {
        let (client, kind, sent) = (&self.client, self.part.kind, Instant::now());
        let limit = if kind == Sickness::LostQuorum { NAMING_MAX + LONG_WAIT } else { LONG_WAIT };
        client.sent.set(Some(sent));
        let Ok(answer) = timeout(limit, connection.call(request)).await else {
            return Err(Failure::Progress(format!("{kind:?} holds a request for {limit:?}")));
        };
        client.sent.set(None);
        client.longest_wait.set(client.longest_wait.get().max(sent.elapsed()));
        Ok(answer?)
    }

    /// Returns whether a request has waited long. Its volume must then not be called healthy.
    async fn check_long_wait(&self) -> Checked<bool> {
        let sent = self.client.sent.get();
        let Some(waited) = sent.map(|it| it.elapsed()).filter(|it| *it >= LONG_WAIT) else {
            return Ok(false);
        };
        for node in [self.part.engine, self.witness] {
            let Ok(status) = self.site.ask(node, "status").await else { return Ok(false) };
            if self.client.sent.get() != sent {
                return Ok(false);
            }
            let is_healthy = items(&status["conditions"]).iter().all(|it| it["severity"] == "info")
                || items(&status["volumes"])
                    .iter()
                    .any(|it| it["name"] == CANARY && it["health"]["state"] == "healthy");
            require!(
                !is_healthy,
                Truth,
                "{} reports health after a request has waited for {waited:?}: {}",
                self.site.path(node),
                status["conditions"]
            );
        }
        self.site.journal.count("long waits reported");
        Ok(true)
    }

    /// Waits until `status` and `explain` name the sick part, and no healthy one.
    async fn watch(&self) -> Checked {
        let (site, part, began) = (self.site, self.part, Instant::now());
        let cluster = &site.injector.cluster;
        let is_mistaken =
            |all: &Value| items(all).iter().any(|it| part.is_mistaken_by(cluster, it));
        let is_right = |all: &Value| {
            !is_mistaken(all) && items(all).iter().any(|it| part.is_named_by(cluster, it))
        };
        let (mut mistaken_since, mut findings) = (None::<Instant>, NONE);
        loop {
            sleep(POLL).await;
            if part.kind == Sickness::HungMetadata {
                // A frozen file system holds up only writes.
                site.turn.set(self.witness);
                let label = json!({"labels": {"change": serial().to_string()}});
                site.attempt("label_volume", &[CANARY], label).await;
            }
            let writes = self.client.writes.get();
            let has_waited = self.check_long_wait().await?;
            let status = site.ask(self.witness, "status").await.unwrap_or_default();
            let conditions = &status["conditions"];
            mistaken_since =
                mistaken_since.or(Some(Instant::now())).filter(|_| is_mistaken(conditions));
            require!(
                mistaken_since.is_none_or(|it| it.elapsed() < MISTAKE_MAX),
                Truth,
                "a healthy part is blamed for {part:?}: {conditions}"
            );
            let is_due = self.has_begun() && (has_waited || part.kind != Sickness::LostQuorum);
            if is_due && is_right(conditions) {
                let explained = site.ask(self.witness, "explain_cluster").await.unwrap_or_default();
                findings.clone_from(&explained["findings"]);
                // The repair must not rescue a request that is on its way to a long wait.
                if is_right(&findings) && (has_waited || self.client.writes.get() > writes) {
                    return Ok(());
                }
            }
            require!(
                began.elapsed() < NAMING_MAX,
                Truth,
                "{part:?} is not named alone after {writes} writes: {conditions}, explained as {findings}"
            );
        }
    }
}
