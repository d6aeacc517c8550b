//! Adds, drains and removes disks while a fault lasts, and watches where new replicas go.

use super::Trial;
use super::clients::write_block;
use super::judge::Verdict;
use super::subject::PREFIX;
use super::truth::{Involved, node_index, node_name};
use super::upkeep::{POLL, SERVICE_MAX, has_replica, reports};
use crate::Error;
use crate::chaos::injector::{FaultInjector, blocking};
use crate::operate::coverage;
use crate::operate::failure::{Checked, eventually};
use crate::operate::layout::MIB;
use crate::operate::sickness::Sickness;
use crate::operate::site::{NONE, items, number, text};
use crate::operate::volume::serial;
use crate::simulation::is_simulated;
use crate::small_disk::SmallDisk;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::pin::pin;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

const SPARE_BYTES: u64 = 256 << 20;
/// `disk drain` gives up after a stalled disk has kept its old replicas for 30 s.
const DELETION_MAX: Duration = Duration::from_secs(60);

impl Trial<'_> {
    /// Convicts each replica that appears on a sick one of `disks`, until it is cancelled.
    pub(super) async fn watch_placement<T>(&self, disks: &[Value]) -> T {
        let is_sick = |it: &&Value| {
            node_index(text(&it["node"])).is_some_and(|it| self.part.repels_replicas(it))
        };
        let sick = Vec::from_iter(disks.iter().filter(is_sick).map(|it| &it["id"]));
        let mut known = BTreeMap::new();
        while !sick.is_empty() {
            let is_first = known.is_empty();
            for volume in items(&self.observe("list_volumes", &[]).await.unwrap_or_default()) {
                let replicas = items(&volume["replicas"]).iter();
                let held = replicas.filter(|it| sick.contains(&&it["disk"])).count();
                // A clone stays with its source, and a new volume takes any disk if too few remain.
                let has_choice = volume["origin"].is_null()
                    && number(&volume["replicas_wanted"]) <= self.fit_nodes().len() as u64;
                let before = known.insert(text(&volume["id"]).to_owned(), held);
                let is_misplaced =
                    before.map_or(held > 0 && has_choice && !is_first, |it| held > it);
                if is_misplaced {
                    self.convict(Verdict::Misplaced, "a replica", &volume.to_string());
                }
            }
            self.site.journal.count("placements compared");
            sleep(2 * POLL).await;
        }
        std::future::pending().await
    }

    /// Returns whether the disk has left again.
    pub(super) async fn borrow_disk(&self) -> Checked<bool> {
        let (part, random) = (self.part, &self.world.random);
        let mut nodes = Vec::from_iter(0..part.nodes);
        nodes.retain(|it| part.has_metadata(*it) || part.kind == Sickness::FullDataDirectory);
        let named = Involved { named: random.pick(&nodes).copied(), ..Involved::default() };
        let path = tempfile::tempdir_in(self.world.dir).map_err(Error::io("create a disk"))?.keep();
        let add = json!({"path": path, "capacity_bytes": 64 * MIB});
        let Ok(disk) = self.ask("add_disk", &[], add, named.clone()).await else {
            let is_untouched = std::fs::read_dir(&path).is_ok_and(|mut it| it.next().is_none());
            if !is_untouched && part.kind == Sickness::FullDataDirectory {
                self.convict(Verdict::RefusalChanged, "add_disk", "the disk has been formatted");
            }
            return Ok(is_untouched);
        };
        // A replica may move to the new disk meanwhile.
        sleep(POLL * random.index(5) as u32).await;
        self.empty_disk(text(&disk["id"]), named).await
    }

    /// A spare disk hangs once it is empty. Its removal must end in time, must be refused once the hang
    /// is known, and must work after the repair.
    pub(super) async fn remove_hung_disk(&self) -> Checked {
        let (site, node) = (self.site, self.witness);
        if !is_simulated() || self.part.touches(node) {
            return Ok(());
        }
        let spare = SmallDisk::new(self.world.dir, &format!("spare{}", serial()), SPARE_BYTES)?;
        let add = json!({"path": spare.disk(), "capacity_bytes": SPARE_BYTES / 2});
        let named = Involved { named: Some(node), ..Involved::default() };
        let Ok(disk) = self.ask("add_disk", &[], add, named).await else { return Ok(()) };
        let id = text(&disk["id"]);
        site.turn.set(node);
        site.must("drain_disk", &[id], NONE).await?;
        site.journal.fault(None, &format!("the spare disk of {} hangs", site.path(node)));
        spare.hang()?;
        let is_named = |it: &Value| {
            items(&it["conditions"])
                .iter()
                .any(|it| it["disk"] == id && text(&it["summary"]).contains("stalled"))
        };
        let is_known = self.world.random.one_in(2)
            && self.await_end("the report of a hung disk", None, is_named).await?.is_some();
        sleep(POLL * self.world.random.index(10) as u32).await;
        let began = Instant::now();
        let answer = site.call_at(node, "remove_disk", &[id], NONE).await;
        if began.elapsed() >= coverage::operation("remove_disk").promise.deadline {
            self.convict(Verdict::Late, "remove_disk", &format!("a hung disk gives {answer:?}"));
        }
        if is_known && !answer.as_ref().is_err_and(|it| it.status == 409) {
            let detail = format!("a stalled disk gives {answer:?}");
            self.convict(Verdict::WrongStatus, "remove_disk", &detail);
        }
        spare.thaw()?;
        site.turn.set(node);
        site.remove("remove_disk", &[id]).await
    }

    /// Drains a disk, and returns whether it could then be removed.
    async fn empty_disk(&self, id: &str, named: Involved) -> Checked<bool> {
        let is_empty = |it: &Value| !has_replica(it, "disk", id);
        if self.ask("drain_disk", &[id], NONE, named.clone()).await.is_ok() {
            let ended = self
                .await_end("a drain", None, |it| is_empty(it) || reports(it, "drain-stuck"))
                .await?;
            if ended.as_ref().is_some_and(is_empty) {
                // The disk's node deletes the replicas that the catalogue has dropped.
                sleep(5 * POLL).await;
                if self.ask("remove_disk", &[id], NONE, named).await.is_ok() {
                    return Ok(true);
                }
            }
        }
        self.site.attempt("cancel_disk_drain", &[id], NONE).await;
        Ok(false)
    }

    /// Adds a disk beside the sick one. It must work at once, although the node has unfinished steps
    /// on the other, which is then drained.
    pub(super) async fn replace_disk(&self) -> Checked {
        let (part, node) = (self.part, node_name(self.part.node));
        self.site.record("# upkeep: the sick disk is replaced");
        let disks = self.observe("list_disks", &[]).await?;
        let [doomed, name] = [(); 2].map(|()| format!("{PREFIX}-{}", serial()));
        let everywhere = Involved { new_replicas: part.nodes, ..Involved::default() };
        let create = json!({"name": doomed, "size_bytes": MIB, "replicas": part.nodes});
        if self.ask("create_volume", &[], create, everywhere).await.is_ok() {
            let _ = self.ask("delete_volume", &[&doomed], NONE, Involved::default()).await;
        }
        let named = Involved { named: Some(part.node), ..Involved::default() };
        let path = tempfile::tempdir_in(self.world.dir).map_err(Error::io("create a disk"))?.keep();
        let add = json!({"path": path, "capacity_bytes": SPARE_BYTES});
        let added = self.ask("add_disk", &[], add, named.clone()).await?;
        self.ask("tag_disk", &[text(&added["id"])], json!({"add": [name]}), named.clone()).await?;
        let create = json!({"name": name, "size_bytes": MIB, "replicas": 1, "tags": [name]});
        self.ask("create_volume", &[], create, named.clone()).await?;
        self.ask("attach_volume", &[&name], json!({"node": node}), named).await?;
        let write = async || write_block(&self.connect(part.node, &name).await?, serial(), 0).await;
        if timeout(SERVICE_MAX, eventually(write)).await.ok().transpose()?.is_none() {
            let detail = format!("{name} waits on a healthy disk");
            self.convict(Verdict::NeedlessFailure, "a client", &detail);
        }
        self.site.journal.count("disks replaced");
        let sick = self.site.injector.cluster.disk(part.node).unwrap_or_default();
        match items(&disks).iter().find(|it| sick.as_os_str() == text(&it["path"])) {
            Some(disk) => self.drain_sick_disk(text(&disk["id"])).await,
            None => Ok(()),
        }
    }

    /// The command must end once the volumes have moved, and may succeed only if the disk can be removed.
    async fn drain_sick_disk(&self, id: &str) -> Checked {
        let (witness, disk) = (self.witness, id.to_owned());
        let drain =
            move |it: &FaultInjector| it.cluster.try_cli(witness, &["disk", "drain", &disk]);
        let mut command = pin!(blocking(&self.site.injector, drain));
        let is_empty = |status: &Value| {
            let active = items(&status["volumes"]).iter().filter(|it| it["phase"] == "active");
            !has_replica(&json!({"volumes": Vec::from_iter(active)}), "disk", id)
        };
        let patience = async {
            let ended = self
                .await_end("a drain", None, |it| is_empty(it) || reports(it, "drain-stuck"))
                .await?;
            sleep(DELETION_MAX).await;
            self.site.turn.set(witness);
            self.site.must("cancel_disk_drain", &[id], NONE).await?;
            Checked::Ok(ended.as_ref().is_some_and(is_empty))
        };
        let (is_overdue, output) = tokio::select! {
            biased;
            output = &mut command => (false, output?),
            has_emptied = patience => (has_emptied?, command.await?),
        };
        if is_overdue && !self.part.is_halfway() {
            self.convict(Verdict::Stuck, "disk drain", &format!("it says {:?}", output.err));
        }
        let named = Involved { named: Some(self.part.node), ..Involved::default() };
        if let (Err(error), 0) = (self.ask("remove_disk", &[id], NONE, named).await, output.code) {
            let detail = format!("{:?} precedes {error}", output.err);
            self.convict(Verdict::Misreported, "disk drain", &detail);
        }
        self.site.journal.count("drains of sick disks judged");
        Ok(())
    }
}
