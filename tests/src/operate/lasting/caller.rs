//! Sends one request after the other about one volume or about the cluster, and has each judged.

use super::Trial;
use super::judge::{self, DETECTION_MAX, Verdict};
use super::pairs::{Factor, OF_RESTRICTED, Role};
use super::requests::{Menu, Object, Request};
use super::subject::{Attachment, PREFIX, Subject, users};
use super::truth::{Placement, node_name};
use crate::cluster::api::ApiError;
use crate::operate::coverage;
use crate::operate::failure::Checked;
use crate::operate::model::{History, now_ms};
use crate::operate::scenario::Random;
use crate::operate::site::{NONE, items, text};
use crate::operate::volume::serial;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The pause between two requests about a volume, in which the last change reaches every catalogue.
const VOLUME_PAUSE: Duration = Duration::from_secs(4);
/// The cluster has more operations, and only one caller.
const CLUSTER_PAUSE: Duration = Duration::from_millis(1500);
/// The time for a backup or a restore of a few blocks, which allows for a failover of its engine.
const TRANSFER_MAX: Duration = Duration::from_secs(60);
/// The objects that a caller creates before the fault, so that their removal can meet it.
const FIRST_OBJECTS: usize = 3;
/// The fields of a volume, a node or a disk that only a request changes.
const SETTINGS: [&str; 12] = [
    "/id",
    "/size_bytes",
    "/attachment",
    "/attached/users",
    "/replicas_wanted",
    "/placement/spread_group",
    "/labels",
    "/qos/max_iops",
    "/deletion_protection",
    "/tags",
    "/limits",
    "/duty",
];

fn settings(shown: &Value) -> Value {
    let all = [shown].into_iter().chain(items(&shown["nodes"])).chain(items(&shown["disks"]));
    let of = |it: &Value| -> Value {
        SETTINGS.iter().filter_map(|field| Some((*field, it.pointer(field)?.clone()))).collect()
    };
    all.map(of).collect()
}

/// Whether the API's conventions promise that nothing was changed.
pub(super) fn is_refusal(error: &ApiError) -> bool {
    matches!(error.status, 400..500 | 503) && !error.is("overtaken")
}

pub(super) struct Caller<'a> {
    pub(super) trial: &'a Trial<'a>,
    /// `None` stands for the cluster.
    pub(super) subject: Option<&'a Subject>,
    pub(super) random: Random,
    objects: BTreeMap<Object, String>,
    /// The last change, if it was refused, and the settings before it.
    refused: Option<(&'static str, Value)>,
    /// The objects whose creation was refused, each with the operation.
    never_created: Vec<(&'static str, Object, String)>,
    /// The objects whose creation was requested, each with the operation, the node that was asked and the time.
    created: Vec<(&'static str, String, usize, u64)>,
    /// Whether a change has timed out, and may still take effect.
    pub(super) is_in_doubt: bool,
}

impl<'a> Caller<'a> {
    /// A caller for each subject, and one for the cluster.
    pub(super) async fn of_all(
        trial: &'a Trial<'a>,
        subjects: &'a [Subject],
    ) -> Checked<Vec<Self>> {
        let mut all = Vec::new();
        for subject in subjects.iter().map(Some).chain([None]) {
            all.push(Caller::new(trial, subject).await?);
        }
        Ok(all)
    }

    pub(super) fn without_objects(trial: &'a Trial<'a>, subject: Option<&'a Subject>) -> Self {
        Caller {
            trial,
            subject,
            random: trial.world.random.fork(),
            objects: BTreeMap::new(),
            refused: None,
            never_created: Vec::new(),
            created: Vec::new(),
            is_in_doubt: false,
        }
    }

    async fn new(trial: &'a Trial<'a>, subject: Option<&'a Subject>) -> Checked<Self> {
        let mut caller = Self::without_objects(trial, subject);
        let shown = caller.look().await?;
        for _ in 0..FIRST_OBJECTS {
            let mut creations = caller.menu(&shown);
            creations.retain(|it| it.creates.is_some());
            if let Some(request) = caller.random.pick(&creations) {
                let error = caller.send(request).await.err();
                caller.update_model(request, &shown, error.as_ref());
            }
        }
        Ok(caller)
    }

    pub(super) async fn run(&mut self) -> Checked {
        self.run_until(self.trial.hold).await
    }

    /// Starts requests until the fault has this age.
    pub(super) async fn run_until(&mut self, age: Duration) -> Checked {
        while self.trial.age() < age {
            sleep(self.subject.map_or(CLUSTER_PAUSE, |_| VOLUME_PAUSE)).await;
            let shown = self.look().await?;
            self.check_settings(&shown);
            match self.subject {
                Some(subject) if !shown["attached"].is_null() && self.random.one_in(6) => {
                    self.trial.probe(subject, &shown, &self.random).await?;
                }
                _ => self.step(&shown).await?,
            }
        }
        Ok(())
    }

    /// A refused change must not take effect after the repair either.
    pub(super) async fn audit(&mut self) -> Checked {
        let shown = self.look().await?;
        self.check_settings(&shown);
        for (id, object, name) in &self.never_created {
            self.check_object(id, *object, name, false).await;
        }
        self.check_audit_log().await?;
        let Some(subject) = self.subject else { return Ok(()) };
        subject.audit().await
    }

    /// A node records each request for a change, if only after the repair. One of the sick node stands for all.
    async fn check_audit_log(&self) -> Checked {
        let trial = self.trial;
        let sample = self.created.iter().max_by_key(|it| trial.part.is_sick(it.2));
        let Some((id, name, asked, sent_ms)) = sample else { return Ok(()) };
        let since = format!("since_ms={sent_ms}");
        let is_recorded = |it: &Value| {
            it["node"] == node_name(*asked) && text(&it["what"]).contains(name.as_str())
        };
        while !items(&trial.site.get("audit", &[&since]).await?).iter().any(is_recorded) {
            if trial.repaired.get().is_none_or(|it| it.elapsed() >= DETECTION_MAX) {
                trial.convict(
                    Verdict::Unaudited,
                    id,
                    &format!("{} lacks {name}", node_name(*asked)),
                );
                break;
            }
            sleep(VOLUME_PAUSE).await;
        }
        trial.site.journal.count("audit entries compared");
        Ok(())
    }

    pub(super) async fn look(&self) -> Checked<Value> {
        let trial = self.trial;
        match self.subject {
            Some(subject) => trial.observe("show_volume", &[&subject.volume.name]).await,
            None => Ok(json!({
                "nodes": trial.observe("list_nodes", &[]).await?,
                "disks": trial.observe("list_disks", &[]).await?,
            })),
        }
    }

    pub(super) fn menu(&self, shown: &Value) -> Vec<Request> {
        let (injector, serial) = (&self.trial.site.injector, serial());
        let fresh = &format!("{PREFIX}-{serial}");
        let (node, nodes) =
            (self.random.index(injector.cluster.guests().end), self.trial.part.nodes);
        let menu = Menu { shown, objects: &self.objects, fresh, serial, node, nodes };
        match self.subject {
            Some(subject) => menu.of_volume(subject.kind),
            None => menu.of_cluster(self.trial.world.target(fresh), injector.campaign.secure),
        }
    }

    /// The factors of a request to `asked`, apart from the operation.
    fn factors(&self, shown: &Value, asked: usize) -> Vec<Factor> {
        let (part, is_leader) = (self.trial.part, self.trial.leader.get() == Some(asked));
        let role = match asked {
            _ if asked > part.nodes => Role::Restricted,
            _ if asked == part.nodes => Role::Compute,
            _ if is_leader => Role::Leader,
            _ => Role::Follower,
        };
        let mut all = vec![Factor::Fault(part.kind), Factor::Asked(role)];
        all.extend(part.is_sick(asked).then_some(Factor::Asked(Role::Sick)));
        if let Some(subject) = self.subject {
            let has_engine = Placement::of(shown).engine == Some(asked);
            all.extend(has_engine.then_some(Factor::Asked(Role::Engine)));
            all.push(Factor::Volume(subject.kind));
            all.push(Factor::Attachment(Attachment::of(shown, part.nodes)));
        }
        all
    }

    /// Draws a node for each valid request, and takes the request whose pairs have met least.
    fn choose(&self, shown: &Value) -> Option<Request> {
        let (trial, mut pairs) = (self.trial, self.trial.site.journal.pairs());
        let is_user = |node| self.subject.is_none() || users(shown).contains(&node);
        let candidates = self.menu(shown).into_iter().filter_map(|mut request| {
            let mut nodes = trial.running_nodes();
            nodes.retain(|it| {
                *it <= trial.part.nodes || (OF_RESTRICTED.contains(&request.id) && is_user(*it))
            });
            request.involved.asked = *self.random.pick(&nodes)?;
            let mut factors = self.factors(shown, request.involved.asked);
            factors.push(Factor::Operation(request.id));
            Some(((pairs.novelty(&factors), self.random.index(1000)), request, factors))
        });
        let (_, request, factors) = candidates.max_by_key(|it| it.0)?;
        if trial.age() >= DETECTION_MAX {
            pairs.add(&factors);
        }
        Some(request)
    }

    pub(super) async fn send(&self, request: &Request) -> Result<Value, ApiError> {
        let args: Vec<_> = request.args.iter().map(String::as_str).collect();
        self.trial
            .site
            .call_at(request.involved.asked, request.id, &args, request.body.clone())
            .await
    }

    async fn step(&mut self, shown: &Value) -> Checked {
        let Some(request) = self.choose(shown) else { return Ok(()) };
        let (trial, Request { id, involved, .. }) = (self.trial, &request);
        let (sent, promise) = (trial.age(), coverage::operation(id).promise);
        let sent_ms = now_ms();
        let error = trial.request(&request, self.is_in_doubt).await.err();
        if let Some((_, name)) = request.creates.as_ref().filter(|_| request.removes.is_none()) {
            self.created.push((id, name.clone(), involved.asked, sent_ms));
        }
        match &error {
            Some(error) if error.status == 404 => {
                self.objects.retain(|object, _| request.removes != Some(*object));
            }
            Some(error) if is_refusal(error) => {
                if let Some((object, name)) =
                    request.removes.and_then(|it| self.objects.get_key_value(&it))
                {
                    self.check_object(id, *object, name, true).await;
                }
            }
            Some(error) if error.status == 504 && *id == "attach_volume" => {
                // Whatever keeps the attach waiting must show, once the catalogue has the attachment.
                let now = self.look().await?;
                if now["attachment"] != shown["attachment"]
                    && trial.part.has_metadata(involved.asked)
                {
                    trial.require_unhealthy(&now, &error.to_string());
                }
            }
            None if sent >= DETECTION_MAX
                && !promise.dependencies.iter().any(|it| trial.part.breaks(*it, involved)) =>
            {
                self.await_transfer(&request).await?
            }
            _ => {}
        }
        self.update_model(&request, shown, error.as_ref());
        Ok(())
    }

    /// A backup and a restore continue after their request, and must not wait for the repair either.
    async fn await_transfer(&self, request: &Request) -> Checked {
        let (field, name) = match (request.id, &request.creates) {
            ("create_backup", Some((_, name))) => ("backup", name),
            ("restore_volume", Some((_, name))) => ("volume", name),
            _ => return Ok(()),
        };
        let began = Instant::now();
        loop {
            sleep(VOLUME_PAUSE).await;
            let all = self.trial.observe("list_transfers", &[]).await?;
            let Some(transfer) = items(&all).iter().find(|it| it[field] == *name) else {
                return Ok(());
            };
            if judge::excuses_transfer(self.trial.part, self.trial.witness, transfer, items(&all)) {
                self.trial.site.journal.count("waiting transfers explained");
                return Ok(());
            }
            if began.elapsed() >= TRANSFER_MAX {
                let detail = format!("{transfer} does not end, given {}", request.involved.volume);
                self.trial.convict(Verdict::Late, request.id, &detail);
                return Ok(());
            }
        }
    }

    pub(super) fn update_model(
        &mut self,
        request: &Request,
        before: &Value,
        error: Option<&ApiError>,
    ) {
        if coverage::is_read(coverage::operation(request.id)) {
            return;
        }
        if error.is_some_and(is_refusal) {
            self.trial.site.journal.count("refusals compared");
            self.refused = (!self.is_in_doubt).then(|| (request.id, settings(before)));
            // An object that moves into or out of the trash may do so at a later request.
            let created = request.creates.clone().filter(|_| request.removes.is_none());
            self.never_created.extend(created.map(|(object, name)| (request.id, object, name)));
            return;
        }
        self.refused = None;
        self.is_in_doubt |= error.is_some();
        self.objects.retain(|object, _| request.removes != Some(*object));
        self.objects.extend(request.creates.clone().filter(|_| error.is_none()));
        if let Some(subject) = self.subject.filter(|_| request.id == "revert_snapshot") {
            let mut expected = subject.expected.borrow_mut();
            match error {
                None => *expected = History::of(subject.base.clone()),
                Some(_) => expected.push(subject.base.clone(), 0..u64::MAX),
            }
        }
    }

    pub(super) fn check_settings(&mut self, shown: &Value) {
        let now = settings(shown);
        if let Some((id, before)) = self.refused.take_if(|it| it.1 != now) {
            self.trial.convict(Verdict::RefusalChanged, id, &format!("{before} has become {now}"));
        }
    }

    async fn check_object(&self, id: &str, object: Object, name: &str, must_exist: bool) {
        let (trial, Some(listing)) = (self.trial, object.listing()) else { return };
        let Ok(all) = trial.site.call_at(trial.witness, listing, &[], NONE).await else { return };
        let exists =
            items(all.get("snapshots").unwrap_or(&all)).iter().any(|it| it["name"] == name);
        if exists != must_exist {
            let state = if exists { "exists" } else { "is gone" };
            trial.convict(Verdict::RefusalChanged, id, &format!("{name} {state}"));
        }
    }
}
