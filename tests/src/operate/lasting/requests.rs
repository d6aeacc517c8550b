//! Lists the requests that are valid in a state, so that only a fault can make one fail. This does
//! no I/O.

use super::subject::{BASE, Kind, users};
use super::truth::{Involved, Placement, node_name};
use crate::operate::coverage;
use crate::operate::layout::MIB;
use crate::operate::site::{NONE, items, number, text};
use crate::operate::world::TARGET;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The interval of schedules and the term of the trash, which outlast a fault.
pub(super) const LONG_S: u64 = 24 * 3600;
/// A volume grows up to this size, because its comparison reads all of it.
const SIZE_BYTES_MAX: u64 = 3 * MIB as u64;

/// Something that one request creates, and another removes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Object {
    Snapshot,
    Group,
    Schedule,
    BackupSchedule,
    Backup,
    /// A further volume.
    Sibling,
    Trashed,
    Target,
    Token,
    Client,
}

impl Object {
    /// The operation that lists such objects without reading the bucket.
    pub(super) fn listing(self) -> Option<&'static str> {
        Some(match self {
            Self::Snapshot => "list_snapshots",
            Self::Group => "list_snapshot_groups",
            Self::Schedule => "list_schedules",
            Self::BackupSchedule => "list_backup_schedules",
            Self::Backup => return None,
            Self::Sibling => "list_volumes",
            Self::Trashed => "list_deleted_volumes",
            Self::Target => "list_backup_targets",
            Self::Token => "list_tokens",
            Self::Client => "list_clients",
        })
    }
}

#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) id: &'static str,
    pub(super) args: Vec<String>,
    pub(super) body: Value,
    pub(super) involved: Involved,
    pub(super) creates: Option<(Object, String)>,
    pub(super) removes: Option<Object>,
}

impl Request {
    pub(super) fn new(id: &'static str, args: &[&str], body: Value, involved: Involved) -> Self {
        let args = args.iter().map(|it| (*it).to_owned()).collect();
        Request { id, args, body, involved, creates: None, removes: None }
    }

    fn creating(self, object: Object, name: &str) -> Self {
        Self { creates: Some((object, name.to_owned())), ..self }
    }

    fn removing(self, object: Object) -> Self {
        Self { removes: Some(object), ..self }
    }

    fn with(mut self, change: impl FnOnce(&mut Involved)) -> Self {
        change(&mut self.involved);
        self
    }
}

/// A state, and the random choices for its requests.
pub(super) struct Menu<'a> {
    /// The status of the volume, or the nodes and disks of the cluster.
    pub(super) shown: &'a Value,
    /// The names of the objects that are known to exist.
    pub(super) objects: &'a BTreeMap<Object, String>,
    /// A name and a number that no request has used.
    pub(super) fresh: &'a str,
    pub(super) serial: u32,
    /// The node to name, and the number of storage nodes.
    pub(super) node: usize,
    pub(super) nodes: usize,
}

impl Menu<'_> {
    fn request(&self, id: &'static str, args: &[&str], body: Value) -> Request {
        let volume = self.shown.get("replicas").map(|_| Placement::of(self.shown));
        let is_encrypted = self.shown["wrapped_by"].is_string();
        let involved =
            Involved { volume: volume.unwrap_or_default(), is_encrypted, ..Involved::default() };
        Request::new(id, args, body, involved)
    }

    fn name(&self) -> &str {
        text(&self.shown["name"])
    }

    fn change(&self, id: &'static str, body: Value) -> Request {
        self.request(id, &[self.name()], body)
    }

    pub(super) fn of_volume(&self, kind: Kind) -> Vec<Request> {
        let reads = holdfast_api::operations::all()
            .filter(|it| coverage::is_routine_read(it) && it.route.path.contains("{name}"))
            .filter(|it| it.id != "show_protection");
        let mut all: Vec<_> = reads.map(|it| self.change(it.id, NONE)).collect();
        all.extend(self.settings(kind));
        all.extend(self.attachments());
        all.extend(self.snapshots());
        all.extend(self.backups(kind));
        all.extend(self.siblings(kind));
        self.completed(all)
    }

    /// Offers the removal of each existing object instead of the creation of a second one.
    fn completed(&self, mut all: Vec<Request>) -> Vec<Request> {
        all.extend(self.objects.iter().flat_map(|(object, name)| self.uses(*object, name)));
        all.retain(|it| it.creates.as_ref().is_none_or(|it| !self.objects.contains_key(&it.0)));
        all
    }

    fn settings(&self, kind: Kind) -> Vec<Request> {
        let size_bytes = SIZE_BYTES_MAX.min(number(&self.shown["size_bytes"]) + MIB as u64);
        let replicas = match (kind, number(&self.shown["replicas_wanted"])) {
            (Kind::Striped | Kind::Clone, 3) => 2,
            _ => kind.replicas(),
        };
        let is_locked = self.shown["deletion_protection"] == true;
        let reserves = |it: &mut Involved| it.reserves = kind == Kind::Reserved;
        vec![
            self.change("resize_volume", json!({"size_bytes": size_bytes})).with(reserves),
            self.change("set_replicas", json!({"replicas": replicas}))
                .with(|it| it.new_replicas = replicas),
            self.change("set_placement", json!({"spread_group": self.fresh})),
            self.change("set_qos", json!({"max_iops": 1000 + self.serial})),
            self.change(
                "change_settings",
                json!({"qos": {"max_iops": 500 + self.serial}, "labels": {"patch": self.fresh}}),
            ),
            self.change("label_volume", json!({"labels": {"change": self.fresh}})),
            self.change("set_deletion_protection", json!({"enabled": !is_locked})),
            self.change("scrub_volume", NONE),
            self.change("verify_volume", NONE),
        ]
    }

    fn attachments(&self) -> Vec<Request> {
        let attached = &self.shown["attached"];
        let at = |id, node: usize| {
            self.change(id, json!({"node": node_name(node)})).with(|it| it.named = Some(node))
        };
        let mut all = vec![at("attach_volume", self.node)];
        if attached.is_null() || attached["shared"] == true {
            all.push(at("share_volume", self.node));
        }
        if let Some(user) = attached["users"].as_object().and_then(|it| it.keys().next()) {
            all.extend([
                self.change("detach_volume", NONE),
                self.change("release_volume", json!({"node": user})).with(|it| {
                    it.successors =
                        it.volume.relays.iter().copied().chain(users(self.shown)).collect();
                }),
                at("move_volume", self.node % self.nodes),
                at("relay_volume", self.node.min(self.nodes)),
            ]);
        }
        all
    }

    fn snapshots(&self) -> Vec<Request> {
        let (base, fresh) = (format!("{}@{BASE}", self.name()), self.fresh);
        let schedule = json!({"name": fresh, "interval_s": LONG_S, "keep": 2});
        let put =
            json!({"name": fresh, "volume": self.name(), "interval_s": LONG_S, "keep_daily": 1});
        let node = self.node.min(self.nodes);
        let mut all = vec![
            self.change("create_snapshot", json!({"name": fresh}))
                .creating(Object::Snapshot, fresh),
            self.request(
                "create_snapshot_group",
                &[],
                json!({"name": fresh, "volumes": [self.name()]}),
            )
            .creating(Object::Group, fresh),
            self.change("set_schedule", schedule).creating(Object::Schedule, fresh),
            self.request("put_schedule", &["snapshot"], put).creating(Object::Schedule, fresh),
            self.request("show_snapshot", &[&base], NONE),
            self.request("diff_snapshot", &[&base], NONE),
            self.request("preview_snapshot_deletion", &[&format!("snapshots={base}")], NONE),
            self.request("attach_snapshot", &[&base], json!({"node": node_name(node)}))
                .with(|it| it.named = Some(node)),
            self.request("detach_snapshot", &[&base], NONE),
        ];
        if self.shown["attached"].is_null() {
            all.push(self.request("revert_snapshot", &[&base], NONE));
        }
        all
    }

    fn backups(&self, kind: Kind) -> Vec<Request> {
        let (name, fresh) = (self.name(), self.fresh);
        let base = format!("{name}@{BASE}");
        let schedule = json!({"name": fresh, "interval_s": LONG_S, "keep": 2, "target": TARGET});
        let mut all = vec![
            self.request("create_backup", &[TARGET], json!({"sources": [name], "name": fresh}))
                .creating(Object::Backup, fresh),
            self.change("set_backup_schedule", schedule).creating(Object::BackupSchedule, fresh),
            self.request("show_backup", &[TARGET, &base], NONE),
            self.request("verify_backup", &[TARGET, &base], NONE),
            self.request("verify_stored", &[TARGET], json!({"volume": name, "quick": true})),
            self.request("start_drill", &[name, TARGET], NONE),
            self.request("cancel_drill", &[name, TARGET], NONE),
            self.change("protect_volume", json!({"target": TARGET, "keep_s": LONG_S})),
        ];
        if kind == Kind::Protected {
            all.push(self.change("show_protection", NONE));
        } else {
            all.push(self.change("unprotect_volume", NONE));
        }
        all
    }

    fn siblings(&self, kind: Kind) -> Vec<Request> {
        let (name, fresh) = (self.name(), self.fresh);
        let is_new = |it: &mut Involved| {
            (it.volume, it.new_replicas) = (Placement::default(), kind.replicas());
        };
        let clone = |source: Value| {
            self.request(
                "create_volume",
                &[],
                json!({"name": fresh, "size_bytes": 0, "source": source}),
            )
        };
        let restore = kind.restoration(fresh, name);
        let creations = [
            self.request("create_volume", &[], kind.creation(fresh)).with(is_new),
            clone(json!({"volume": name})),
            clone(json!({"snapshot": format!("{name}@{BASE}")})).with(|it| it.volume.engine = None),
            self.request("restore_volume", &[TARGET], restore.clone()).with(is_new),
        ];
        let mut all = creations.map(|it| it.creating(Object::Sibling, fresh)).to_vec();
        all.push(self.request("preview_restore", &[TARGET], restore).with(is_new));
        all
    }

    fn uses(&self, object: Object, name: &str) -> Vec<Request> {
        let (volume, full) = (self.name(), format!("{}@{name}", self.name()));
        let remove = |id, args: &[&str]| self.request(id, args, NONE).removing(object);
        match object {
            Object::Snapshot => vec![remove("delete_snapshot", &[&full])],
            Object::Group => vec![
                self.request("show_snapshot_group", &[name], NONE),
                remove("delete_snapshot_group", &[name]),
            ],
            Object::Schedule => vec![
                remove("delete_schedule", &[volume, name]),
                remove("remove_schedule", &["snapshot", name, &format!("volume={volume}")]),
            ],
            Object::BackupSchedule => vec![remove("delete_backup_schedule", &[volume, name])],
            Object::Backup => vec![remove("delete_backup", &[TARGET, &full])],
            Object::Sibling => vec![
                remove("delete_volume", &[name]),
                remove("trash_volume", &[name]).creating(Object::Trashed, name),
            ],
            Object::Trashed => vec![
                remove("undelete_volume", &[name]).creating(Object::Sibling, name),
                remove("purge_deleted_volume", &[name]),
            ],
            Object::Target => vec![remove("remove_backup_target", &[name])],
            Object::Token => vec![remove("revoke_token", &[name])],
            Object::Client => vec![remove("revoke_client", &[name])],
        }
    }

    /// `target` is the body that adds a target with the fresh name.
    pub(super) fn of_cluster(&self, target: Value, is_secure: bool) -> Vec<Request> {
        let (node, fresh) = (node_name(self.node % self.nodes), self.fresh);
        let disk = items(&self.shown["disks"]).iter().find(|it| it["node"] == node);
        let disk = disk.map_or("", |it| text(&it["id"]));
        let reads = holdfast_api::operations::all().filter(|it| {
            let needs_volume =
                it.route.path.contains("{name}") || it.id == "preview_snapshot_deletion";
            coverage::is_routine_read(it) && !needs_volume
        });
        let reads = reads.map(|it| {
            let args = coverage::parameters(it).flatten().map(|at| ["", &node, disk, TARGET][at]);
            self.request(it.id, &Vec::from_iter(args), NONE)
        });
        let verb = if self.serial.is_multiple_of(2) { "add" } else { "remove" };
        let limits = json!({"nearly_full": 80 + self.serial % 10, "full": 95});
        let mut all = vec![
            self.request("list_schedules_of", &["backup"], NONE),
            self.request("tag_node", &[&node], json!({verb: ["ssd"]})),
            self.request("tag_disk", &[disk], json!({verb: ["ssd"]})),
            self.request("set_disk_limits", &[disk], limits),
            self.request("set_duty", &[&node], json!({"duty": "full"})),
            self.request("cancel_disk_drain", &[disk], NONE),
            self.request("set_defaults", &[], json!({"min_replicas": 2})),
            self.request("rebalance", &[], json!({"preview": true})),
            self.request("raise_level", &[], NONE),
            self.request("collect_garbage", &[TARGET], NONE),
            self.request("add_backup_target", &[], target)
                .creating(Object::Target, fresh)
                .with(|it| it.probes_target = true),
        ];
        all.extend(reads);
        if is_secure {
            let client = json!({"name": fresh, "volumes": [crate::cluster::VOLUME]});
            all.extend([
                self.request("create_token", &[], json!({"name": fresh, "role": "viewer"}))
                    .creating(Object::Token, fresh),
                self.request("create_client", &[], client).creating(Object::Client, fresh),
                self.request("rewrap", &[], NONE).with(|it| it.is_encrypted = true),
                self.request("secure_cluster", &[], NONE),
                self.request("rotate_keys", &[], NONE),
            ]);
        }
        self.completed(all)
    }
}
