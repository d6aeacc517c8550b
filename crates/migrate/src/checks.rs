//! Decides whether a claim can be migrated.

use crate::{
    cluster::{Cluster, Mode},
    error::{Refusal, Result, require},
    migration::Migration,
    objects::{
        Claim, DRIVER, Object as _, Volume, access_modes, capacity, has_finished, is_bound,
        request, volume_name,
    },
    quantity::bytes,
};
use k8s_openapi::api::{
    core::v1::{Container, Node, Pod, SELinuxOptions},
    storage::v1::{CSINode, StorageClass},
};
use kube::api::ListParams;
use serde_json::json;
use std::collections::BTreeSet;

/// The pods that name the claim, except for the one that copies.
#[derive(Default)]
pub(crate) struct Users {
    pub(crate) pods: Vec<String>,
    /// The controllers of those that have not finished, as `KIND.apps/NAME`.
    pub(crate) owners: BTreeSet<String>,
    pub(crate) node: Option<String>,
    /// The label with which they use the claim's files, and how Kubernetes applies it.
    pub(crate) se_linux: Option<SELinuxOptions>,
    pub(crate) se_linux_change_policy: Option<String>,
}

impl<C: Cluster> Migration<C> {
    /// Checks a new migration, fills in its state, and shows the plan. Returns false if the claim
    /// has moved already.
    pub(crate) fn plan(&mut self) -> Result<bool> {
        let claim: Claim = self.get(&self.claim)?;
        self.state.uid.pin(claim.uid());
        self.state.old = volume_name(&claim).ok_or(Refusal::Unbound)?.to_owned();
        if self.state.size.is_empty() {
            self.state.size = capacity(&claim).ok_or(Refusal::Unbound)?.to_owned();
        }
        let spec = self.get::<Volume>(&self.state.old)?.spec.unwrap_or_default();
        let class = self.state.class.clone();
        if spec.csi.is_some_and(|it| it.driver == DRIVER)
            && spec.storage_class_name.as_ref() == Some(&class)
        {
            self.cluster.print(&format!("The claim {self} is in the class {class} already."));
            return Ok(false);
        }
        let is_ours = self.find::<StorageClass>(&class)?.is_some_and(|it| it.provisioner == DRIVER);
        require(is_ours, Refusal::Class(class.clone()))?;
        let source = self.source()?;
        let (name, old, size, users) =
            (&self.name, &self.state.old, &self.state.size, &source.users);
        let is_free = self.find::<Claim>(name)?.is_none() && self.find::<Pod>(name)?.is_none();
        require(is_free, Refusal::NameTaken(name.clone()))?;
        let is_exclusive = access_modes(&claim) == ["ReadWriteOncePod"];
        require(!is_exclusive || users.node.is_none() || self.state.offline, Refusal::Exclusive)?;
        for (what, answer) in [
            (
                "the pod that copies, as root within the Pod Security level baseline,",
                self.may_create(&self.copy_pod(&source)?),
            ),
            ("the new claim", self.may_create(&self.new_claim(&claim, old))),
            ("the temporary claim", self.may_create(&self.temporary_claim(&claim))),
            ("the admission policy that keeps its pods stopped", self.may_create(&self.policy())),
            ("the binding of that admission policy", self.may_create(&self.binding())),
            (
                "a change of its PersistentVolume",
                self.api()?.patch::<Volume>(old, &json!({}), Mode::DryRun).map(drop),
            ),
        ] {
            answer.map_err(|cause| Refusal::NotAdmitted(what, Box::new(cause)))?;
        }
        self.cluster.say(&format!(
            "The claim {self} moves from the volume {old} to a new one of {size} in the class {class}."
        ));
        if let Some(node) = source.node_name().filter(|_| source.is_ambiguous) {
            self.cluster.say(&format!(
                "Its path is copied from the node {node}. After an interruption, Kubernetes may start \
                 its pods on another node, where the path has other contents."
            ));
        }
        if !users.pods.is_empty() {
            self.cluster.say(&format!(
                "These pods will be deleted, and those that run now will start again after a pause: {}",
                users.pods.join(" ")
            ));
        }
        Ok(true)
    }

    pub(crate) fn check_claim(&self, claim: &Claim) -> Result<()> {
        let (metadata, size) = (&claim.metadata, &self.state.size);
        require(is_bound(claim) && !claim.is_deleted(), Refusal::Unbound)?;
        let is_for_one_node = |it: &String| it == "ReadWriteOnce" || it == "ReadWriteOncePod";
        require(access_modes(claim).iter().all(is_for_one_node), Refusal::Shared)?;
        let is_ephemeral = metadata.owner_references.iter().flatten().any(|it| it.kind == "Pod");
        require(!is_ephemeral, Refusal::Ephemeral)?;
        for finalizer in metadata.finalizers.iter().flatten() {
            let is_harmless = finalizer == "kubernetes.io/pvc-protection";
            require(is_harmless, Refusal::Finalizer(finalizer.clone()))?;
        }
        let fits = bytes(size)? >= request(claim).map_or(Ok(0), bytes)?;
        require(fits, Refusal::TooSmall(size.clone()))
    }

    /// Reads a node, on which the claim's pods must be able to use the new volume.
    pub(crate) fn usable_node(&self, name: &str) -> Result<Node> {
        let node: Node = self.get(name)?;
        let mut conditions = node.status.iter().flat_map(|it| it.conditions.iter().flatten());
        let is_ready = conditions.any(|it| it.type_ == "Ready" && it.status == "True");
        let is_cordoned = node.spec.as_ref().is_some_and(|it| it.unschedulable == Some(true));
        require(is_ready && !is_cordoned, Refusal::NodeUnready(name.to_owned()))?;
        let drivers = self.find::<CSINode>(name)?.unwrap_or_default().spec.drivers;
        require(drivers.iter().any(|it| it.name == DRIVER), Refusal::NoDriver(name.to_owned()))?;
        Ok(node)
    }

    pub(crate) fn users(&self) -> Result<Users> {
        let (mut users, mut bare, mut nodes) = (Users::default(), Vec::new(), BTreeSet::new());
        for pod in self.api()?.list::<Pod>(&ListParams::default())? {
            let Some(spec) = pod.spec.as_ref().filter(|_| pod.name() != self.name) else {
                continue;
            };
            let volume = spec.volumes.iter().flatten().find(|it| {
                it.persistent_volume_claim.as_ref().is_some_and(|it| it.claim_name == self.claim)
            });
            let Some(volume) = volume else { continue };
            users.pods.push(pod.name().to_owned());
            if has_finished(&pod) {
                continue;
            }
            let mut owners = pod.metadata.owner_references.iter().flatten();
            match owners.find(|it| it.controller == Some(true) && it.api_version == "apps/v1") {
                Some(it) => users.owners.extend([format!("{}.apps/{}", it.kind, it.name)]),
                None => bare.push(pod.name().to_owned()),
            }
            nodes.extend(spec.node_name.clone());
            let mounts_it = |it: &&Container| {
                it.volume_mounts.iter().flatten().any(|it| it.name == volume.name)
            };
            let mut mounting = spec.containers.iter().filter(mounts_it);
            let own =
                mounting.find_map(|it| it.security_context.as_ref()?.se_linux_options.clone());
            let shared = spec.security_context.clone().unwrap_or_default();
            users.se_linux = own.or(shared.se_linux_options).or(users.se_linux);
            users.se_linux_change_policy = shared.se_linux_change_policy;
        }
        require(bare.is_empty(), Refusal::BarePods(bare))?;
        users.node = nodes.first().cloned();
        require(nodes.len() <= 1, Refusal::SeveralNodes(Vec::from_iter(nodes)))?;
        Ok(users)
    }
}
