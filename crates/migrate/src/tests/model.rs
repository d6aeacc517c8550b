//! A model of Kubernetes, with a StatefulSet that writes all the time and the pod that copies.
//! Its controllers take one step after each request.

use super::fields::{CLAIM, FENCE, Fields as _, POD, VOLUME};
use crate::{
    cluster::{Cluster, Mode},
    error::{Error, Result, require},
    manifests::{ORIGIN, UNSTORED_SUCCESSOR},
    objects::{DRIVER, Object},
};
use k8s_openapi::api::apps::v1::DaemonSet;
use kube::{
    api::{ListParams, Preconditions},
    core::Status,
};
use serde_json::{Value, json};
use std::{cell::RefCell, collections::BTreeMap, time::Duration};

pub(super) const COPIER: &str = "holdfast-migrate-data";
pub(super) const FENCE_NAME: &str = "holdfast-migrate.shop.data";
const PINNED: &str = "/spec/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution\
                      /nodeSelectorTerms/0/matchFields/0/values/0";

#[derive(Clone, Default)]
pub(super) struct World {
    objects: BTreeMap<(String, String), Value>,
    version: u64,
    /// How many of the application's writes each volume holds. The old one is a host path on `b`.
    pub(super) data: BTreeMap<String, u64>,
    pub(super) written: u64,
    pub(super) is_stopped: bool,
    /// The fence takes effect a few steps after it exists.
    fenced_for: u32,
    /// The directory that the path on `b` leads to, unless it is the application's, and its files.
    pub(super) other_directory: Option<(&'static str, u64)>,
    /// The pod that copies has the image of release 0.7.
    pub(super) has_old_image: bool,
    /// The steps that the backup targets still need to store the old volume's successor.
    pub(super) succession_steps: u32,
    /// Everything that the user has been shown.
    pub(super) output: String,
}

fn merge(into: &mut Value, patch: &Value) {
    match patch.as_object() {
        Some(fields) => {
            if into.is_null() {
                *into = json!({});
            }
            fields.iter().for_each(|(key, value)| merge(&mut into[key], value));
            into.as_object_mut().unwrap().retain(|_, value| !value.is_null());
        }
        None => into.clone_from(patch),
    }
}

impl World {
    pub(super) fn new() -> Self {
        let mut world = Self::default();
        for name in ["a", "b"] {
            world.put(
                "node",
                name,
                &json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}}),
            );
            world.put("csinode", name, &json!({"spec": {"drivers": [{"name": DRIVER}]}}));
        }
        world.put("storageclass", "holdfast", &json!({"provisioner": DRIVER}));
        let requests = json!({"requests": {"storage": "1288490188800m"}});
        world.put(
            CLAIM,
            "data",
            &json!({"spec": {"accessModes": ["ReadWriteOnce"], "resources": requests}}),
        );
        world.set_creator("kube-controller-manager");
        world.provision("data", "old", &json!({"hostPath": {"path": "/srv"}}));
        world.settle();
        world
    }

    pub(super) fn set_creator(&mut self, manager: &str) {
        let entry = |manager: &str, field: &str| json!({"manager": manager, "fieldsV1": {"f:spec": {field: {}}}});
        let managers =
            [entry(manager, "f:accessModes"), entry("kube-controller-manager", "f:volumeName")];
        self.put(CLAIM, "data", &json!({"metadata": {"managedFields": managers}}));
    }

    pub(super) fn get(&self, kind: &str, name: &str) -> Value {
        self.objects.get(&(kind.into(), name.into())).cloned().unwrap_or_default()
    }

    pub(super) fn list(&self, kind: &str) -> Vec<Value> {
        self.objects.iter().filter(|(key, _)| key.0 == kind).map(|(_, it)| it.clone()).collect()
    }

    pub(super) fn put(&mut self, kind: &str, name: &str, patch: &Value) -> Value {
        self.version += 1;
        let new = json!({"metadata": {"name": name, "uid": self.version.to_string()}});
        let object = self.objects.entry((kind.into(), name.into())).or_insert(new);
        merge(object, patch);
        object["metadata"]["resourceVersion"] = json!(self.version.to_string());
        object.clone()
    }

    fn remove(&mut self, kind: &str, name: &str) {
        self.objects.remove(&(kind.into(), name.into()));
    }

    pub(super) fn delete(&mut self, kind: &str, name: &str) {
        match kind {
            _ if self.get(kind, name).is_null() => {}
            POD | CLAIM => drop(self.put(
                kind,
                name,
                &json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}, "deletedAt": self.version}),
            )),
            _ => self.remove(kind, name),
        }
    }

    fn provision(&mut self, claim: &str, name: &str, source: &Value) {
        let reference = json!({"namespace": "shop", "name": claim});
        let mut spec = json!({"persistentVolumeReclaimPolicy": "Delete", "claimRef": reference});
        merge(&mut spec, source);
        self.put(VOLUME, name, &json!({"spec": spec}));
        self.put(CLAIM, claim, &json!({"spec": {"volumeName": name}}));
        self.data.insert(name.into(), 0);
    }

    pub(super) fn volume_of(&self, claim: &str) -> String {
        self.get(CLAIM, claim).text("/spec/volumeName").to_owned()
    }

    pub(super) fn settle(&mut self) {
        (0..10).for_each(|_| self.step());
    }

    fn step(&mut self) {
        self.version += 1;
        let has_fence = FENCE.iter().all(|kind| !self.get(kind, FENCE_NAME).is_null());
        self.fenced_for = if has_fence { self.fenced_for + 1 } else { 0 };
        self.run_pods();
        self.bind_volumes();
        self.store_succession();
        assert!(self.data.values().any(|it| *it == self.written), "the only copy was deleted");
    }

    fn store_succession(&mut self) {
        if self.succession_steps > 0
            && self.get(VOLUME, "old")["metadata"]["annotations"][UNSTORED_SUCCESSOR].is_string()
        {
            self.succession_steps -= 1;
            if self.succession_steps == 0 {
                self.put(VOLUME, "old", &json!({"metadata": {"annotations": null}}));
            }
        }
    }

    fn is_fenced(&self) -> bool {
        self.fenced_for > 20
    }

    fn run_pods(&mut self) {
        let claim = self.get(CLAIM, "data");
        if !self.get(POD, "app").is_null() {
            let held = self.data.get_mut(claim.text("/spec/volumeName")).unwrap();
            assert_eq!(*held, self.written, "the application has lost writes");
            (*held, self.written) = (*held + 1, *held + 1);
        } else if !self.is_stopped
            && !self.is_fenced()
            && claim.at("/status/phase") == "Bound"
            && !claim.is_deleted()
        {
            let owner = json!({"controller": true, "apiVersion": "apps/v1", "kind": "StatefulSet", "name": "app"});
            let spec = json!({"nodeName": "b", "volumes": [{"persistentVolumeClaim": {"claimName": "data"}}]});
            self.put(POD, "app", &json!({"metadata": {"ownerReferences": [owner]}, "spec": spec}));
        }
        for pod in self.list(POD) {
            if pod.at("/deletedAt").as_u64().is_some_and(|at| self.version > at + 6) {
                self.remove(POD, pod.name());
            } else if pod.name() == COPIER && !pod.has("/status") {
                let status = json!({
                    "conditions": [{"type": "Ready", "status": "True"}],
                    "containerStatuses": [{"name": "copy", "state": {"running": {}}}],
                });
                let node = pod.at(PINNED).as_str().unwrap_or("a");
                self.put(POD, COPIER, &json!({"spec": {"nodeName": node}, "status": status}));
            }
        }
    }

    fn bind_volumes(&mut self) {
        for claim in self.list(CLAIM) {
            let (name, volume) = (claim.name(), self.get(VOLUME, claim.text("/spec/volumeName")));
            let uses = |pod: &Value| {
                pod.items("/spec/volumes")
                    .any(|it| it.at("/persistentVolumeClaim/claimName") == name)
            };
            if claim.is_deleted() && !self.list(POD).iter().any(uses) {
                self.remove(CLAIM, name);
            } else if !claim.has("/spec/volumeName") {
                let source = json!({"csi": {"driver": DRIVER}, "storageClassName": "holdfast"});
                self.provision(name, &format!("new-{}", claim.uid()), &source);
            } else if volume.at("/spec/claimRef/name") == name && !volume.has("/spec/claimRef/uid")
            {
                self.put(
                    VOLUME,
                    volume.name(),
                    &json!({"spec": {"claimRef": {"uid": claim.uid()}}}),
                );
                self.put(
                    CLAIM,
                    name,
                    &json!({"status": {"phase": "Bound", "capacity": {"storage": "2Gi"}}}),
                );
            }
        }
        for volume in self.list(VOLUME) {
            let claim = volume.at("/spec/claimRef");
            let is_released =
                claim.has("/uid") && claim["uid"] != self.get(CLAIM, claim.text("/name")).uid();
            if is_released && volume.at("/spec/persistentVolumeReclaimPolicy") == "Delete" {
                self.remove(VOLUME, volume.name());
                self.data.remove(volume.name());
            }
        }
    }

    /// Unlike the real script, this one copies from any source, so only the command protects the copy.
    fn copy(&mut self, args: &[&str]) -> Result<String> {
        let (pod, target) = (self.get(POD, COPIER), self.volume_of(COPIER));
        require(pod.has("/status/containerStatuses/0/state/running"), refusal("BadRequest"))?;
        let (origin, found) = match pod.text("/spec/nodeName") {
            "b" => self.other_directory.unwrap_or(("first", self.data["old"])),
            _ => ("first", 0),
        };
        match args {
            ["await", "--survey"] if !self.has_old_image => {
                let contents = match (found, self.data[&target]) {
                    (0, 0) => "empty",
                    (0, _) => "lost",
                    _ => "present",
                };
                return Ok(json!({"origin": origin, "contents": contents}).to_string());
            }
            ["await", ..] => return Ok("ready".into()),
            ["finish", fence] => {
                let report = json!({"verified": {"fence": fence, "totals": {"bytes": found}}});
                let message = if self.has_old_image {
                    format!("verified {fence}")
                } else {
                    report.to_string()
                };
                let state = json!({"terminated": {"exitCode": 0, "message": message}});
                self.put(
                    POD,
                    COPIER,
                    &json!({"status": {"containerStatuses": [{"name": "copy", "state": state}]}}),
                );
            }
            _ => {}
        }
        self.data.insert(target, found);
        Ok(String::new())
    }

    fn write<K: Object>(&mut self, name: &str, patch: &Value, mode: Mode) -> K {
        typed(if mode == Mode::Real { self.put(&kind::<K>(), name, patch) } else { patch.clone() })
    }

    fn check_version<K: Object>(&self, name: &str, version: Option<&str>) -> Result<()> {
        let found = self.get(&kind::<K>(), name);
        require(
            version.is_none_or(|it| found.at("/metadata/resourceVersion") == it),
            refusal("Conflict"),
        )
    }
}

fn kind<K: Object>() -> String {
    K::KIND.to_lowercase()
}

fn typed<T: serde::de::DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

fn refusal(reason: &str) -> Error {
    Error::Api(Status::failure(reason, reason).boxed())
}

/// What happens at one request of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// Neither this request nor any later one arrives.
    Crash,
    LostRequest,
    LostReply,
    Signal,
}

/// One run's connection to the model.
pub(super) struct Link<'a> {
    pub(super) world: &'a RefCell<World>,
    pub(super) sent: std::cell::Cell<u64>,
    pub(super) fault: Option<(Fault, u64)>,
}

impl Link<'_> {
    fn send<T>(&self, serve: impl FnOnce(&mut World) -> Result<T>) -> Result<T> {
        let (mut world, number) = (self.world.borrow_mut(), self.sent.replace(self.sent.get() + 1));
        let lost = Err(Error::Io(std::io::ErrorKind::ConnectionReset.into()));
        let answer = match self.fault {
            Some((Fault::Crash, at)) if number >= at => lost,
            Some((Fault::LostRequest, at)) if number == at => lost,
            Some((Fault::LostReply, at)) if number == at => serve(&mut world).and(lost),
            _ => serve(&mut world),
        };
        world.step();
        answer
    }
}

impl Cluster for &Link<'_> {
    fn get<K: Object>(&self, name: &str) -> Result<Option<K>> {
        self.send(|world| Ok(typed(world.get(&kind::<K>(), name))))
    }

    fn list<K: Object>(&self, _: &ListParams) -> Result<Vec<K>> {
        self.send(|world| Ok(typed(world.list(&kind::<K>()).into())))
    }

    fn create<K: Object>(&self, object: &K, mode: Mode) -> Result<K> {
        self.send(|world| {
            let is_denied =
                world.is_fenced() && object.name() == "data" && !object.has_annotation(ORIGIN);
            require(!is_denied, Error::Api(Status::failure(FENCE_NAME, "Invalid").boxed()))?;
            require(world.get(&kind::<K>(), object.name()).is_null(), refusal("AlreadyExists"))?;
            Ok(world.write(object.name(), &json!(object), mode))
        })
    }

    fn patch<K: Object>(&self, name: &str, patch: &Value, mode: Mode) -> Result<K> {
        self.send(|world| {
            require(!world.get(&kind::<K>(), name).is_null(), refusal("NotFound"))?;
            world.check_version::<K>(name, patch.at("/metadata/resourceVersion").as_str())?;
            Ok(world.write(name, patch, mode))
        })
    }

    fn delete<K: Object>(&self, name: &str, only_if: Option<Preconditions>) -> Result<()> {
        self.send(|world| {
            world
                .check_version::<K>(name, only_if.and_then(|it| it.resource_version).as_deref())?;
            world.delete(&kind::<K>(), name);
            Ok(())
        })
    }

    fn node_pods(&self) -> Result<DaemonSet> {
        let spec = json!({
            "imagePullSecrets": [{"name": "registry"}],
            "tolerations": [{"key": "storage"}, {"key": "node.kubernetes.io/out-of-service"}],
        });
        self.send(|_| Ok(typed(json!({"spec": {"template": {"spec": spec}}}))))
    }

    fn copy(&self, _: &str, args: &[&str]) -> Result<String> {
        self.send(|world| world.copy(args))
    }

    fn log(&self, _: &str) -> Result<String> {
        self.send(|_| Ok(String::new()))
    }

    fn pause(&self) -> Duration {
        Duration::from_secs(10 * self.sent.get())
    }

    fn is_interrupted(&self) -> bool {
        matches!(self.fault, Some((Fault::Signal, at)) if self.sent.get() >= at)
    }

    fn say(&self, text: &str) {
        self.print(text);
    }

    fn print(&self, text: &str) {
        self.world.borrow_mut().output.push_str(text);
    }

    fn confirm(&self) -> bool {
        true
    }
}
