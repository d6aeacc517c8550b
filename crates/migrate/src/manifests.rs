//! The objects that a migration creates.

use crate::{
    cluster::Cluster,
    error::Result,
    migration::Migration,
    objects::{Claim, DRIVER, Object as _},
    source::Source,
};
use k8s_openapi::{
    api::core::v1::{
        Affinity, Capabilities, Container, NodeAffinity, NodeSelector, NodeSelectorRequirement,
        NodeSelectorTerm, PersistentVolumeClaimSpec, PersistentVolumeClaimVolumeSource, Pod,
        PodSecurityContext, PodSpec, ResourceRequirements, SeccompProfile, SecurityContext,
        ServiceAccount, Toleration, Volume, VolumeDevice, VolumeMount, VolumeResourceRequirements,
    },
    apimachinery::pkg::{
        api::resource::Quantity,
        apis::meta::v1::{ManagedFieldsEntry, ObjectMeta, OwnerReference},
    },
};

/// The script in Holdfast's image that copies and verifies.
pub(crate) const COPY: &str = "/usr/libexec/holdfast/copy";
/// The annotation of the new claim, whose value is the old PersistentVolume.
pub(crate) const ORIGIN: &str = "holdfast.internal/migrated-from";
/// The annotation of the old PersistentVolume, whose value is the new one. Holdfast's controller
/// removes it when the old volume's backup targets name that successor.
pub(crate) const UNSTORED_SUCCESSOR: &str = "csi.holdfast.internal/unstored-successor";
/// The annotation that makes Flux leave an object alone.
pub(crate) const FLUX_RECONCILE: &str = "kustomize.toolkit.fluxcd.io/reconcile";
/// The taints that the node pods tolerate although the machine is dead or leaving.
const DEPARTURE_TAINTS: [&str; 3] =
    ["csi.holdfast.internal/lost", "node.kubernetes.io/out-of-service", "karpenter.sh/disrupted"];
/// The prefixes of the annotations that tie a claim to its volume and provisioner.
const BINDING: [&str; 3] =
    ["pv.kubernetes.io/", "volume.kubernetes.io/", "volume.beta.kubernetes.io/"];
/// The field managers that create a claim once and never replace it: `kubectl create`, and the
/// StatefulSet controller in Kubernetes, k3s and MicroK8s.
const ONE_TIME_CREATORS: [&str; 4] =
    ["kubectl-create", "kube-controller-manager", "k3s", "kubelite"];

/// Whether a tool may declare the claim, and would delete the new one to force the old class. Terraform
/// and operators leave no mark but their field manager, so every unknown creator counts.
pub(crate) fn is_declared(claim: &Claim) -> bool {
    let marks = ["meta.helm.sh/release-name", "kubectl.kubernetes.io/last-applied-configuration"];
    let managers = claim.metadata.managed_fields.as_deref().unwrap_or_default();
    let has_created_once = |it: &ManagedFieldsEntry| {
        it.manager.as_deref().is_some_and(|name| ONE_TIME_CREATORS.contains(&name))
            && it.fields_v1.as_ref().is_some_and(|it| it.0["f:spec"].get("f:accessModes").is_some())
    };
    marks.iter().any(|key| claim.has_annotation(key))
        || managers.iter().any(|it| it.operation.as_deref() == Some("Apply"))
        || !managers.iter().any(has_created_once)
}

pub(crate) fn named(name: &str) -> ObjectMeta {
    ObjectMeta { name: Some(name.to_owned()), ..ObjectMeta::default() }
}

pub(crate) fn texts(all: &[&str]) -> Vec<String> {
    all.iter().copied().map(String::from).collect()
}

impl<C: Cluster> Migration<C> {
    /// The command that resumes this migration.
    pub(crate) fn command(&self) -> String {
        format!("kubectl holdfast migrate {} -n {}", self.claim, self.namespace)
    }

    fn spec_like(&self, old: &Claim) -> PersistentVolumeClaimSpec {
        let PersistentVolumeClaimSpec { access_modes, volume_mode, resources, .. } =
            old.spec.clone().unwrap_or_default();
        let storage_class_name = Some(self.state.class.clone());
        PersistentVolumeClaimSpec {
            access_modes,
            volume_mode,
            resources,
            storage_class_name,
            ..Default::default()
        }
    }

    /// The claim under its old name and with its old field managers, bound to `volume`.
    pub(crate) fn new_claim(&self, old: &Claim, volume: &str) -> Claim {
        let ObjectMeta { labels, annotations, owner_references, mut managed_fields, .. } =
            old.metadata.clone();
        let mut annotations = annotations.unwrap_or_default();
        annotations.retain(|key, _| !BINDING.iter().any(|prefix| key.starts_with(prefix)));
        annotations.insert(ORIGIN.into(), self.state.old.clone());
        if labels.as_ref().is_some_and(|it| it.contains_key("kustomize.toolkit.fluxcd.io/name")) {
            annotations.insert(FLUX_RECONCILE.into(), "disabled".into());
        }
        // A manifest can then drop the old volume's name without unbinding the claim.
        let fields = managed_fields.iter_mut().flatten().filter_map(|it| it.fields_v1.as_mut());
        for spec in fields.filter_map(|it| it.0.get_mut("f:spec")?.as_object_mut()) {
            spec.remove("f:volumeName");
        }
        Claim {
            metadata: ObjectMeta {
                labels,
                annotations: Some(annotations),
                owner_references,
                managed_fields,
                ..named(&self.claim)
            },
            spec: Some(PersistentVolumeClaimSpec {
                volume_name: Some(volume.to_owned()),
                ..self.spec_like(old)
            }),
            status: None,
        }
    }

    /// Kubernetes deletes the temporary claim and the pod if someone deletes the state.
    fn metadata(&self) -> ObjectMeta {
        let owner = |uid| OwnerReference {
            api_version: "v1".into(),
            kind: "ConfigMap".into(),
            name: self.name.clone(),
            uid,
            ..Default::default()
        };
        ObjectMeta {
            labels: Some([("app.kubernetes.io/name".into(), "holdfast-migrate".into())].into()),
            owner_references: self.state_uid.clone().map(|uid| vec![owner(uid)]),
            ..named(&self.name)
        }
    }

    pub(crate) fn temporary_claim(&self, old: &Claim) -> Claim {
        let requests = Some([("storage".into(), Quantity(self.state.size.clone()))].into());
        let resources = Some(VolumeResourceRequirements { requests, limits: None });
        let spec = Some(PersistentVolumeClaimSpec { resources, ..self.spec_like(old) });
        Claim { metadata: self.metadata(), spec, status: None }
    }

    /// The pod has no `fsGroup`, with which the kubelet would change the files.
    pub(crate) fn copy_pod(&self, source: &Source) -> Result<Pod> {
        let template = self.api()?.node_pods()?.spec.template.spec.unwrap_or_default();
        let image =
            template.containers.into_iter().find(|it| it.name == "node").and_then(|it| it.image);
        // A pod that names pull secrets no longer inherits those of its service account.
        let account = self.get::<ServiceAccount>("default").unwrap_or_default();
        let secrets = [template.image_pull_secrets, account.image_pull_secrets];
        let mut secrets: Vec<_> = secrets.into_iter().flatten().flatten().collect();
        secrets.sort_by(|a, b| a.name.cmp(&b.name));
        secrets.dedup();
        let (affinity, tolerations) =
            placement(source.node_name(), template.tolerations.unwrap_or_default());
        let is_block =
            source.claim.spec.as_ref().is_some_and(|it| it.volume_mode.as_deref() == Some("Block"));
        // The kubelet gives a file system the pod's SELinux label unless the pod's volume is read-only,
        // whatever its mount says. That would lock a running application out of its files. An offline
        // copy needs that label, and the application's next start restores its own.
        let keeps_labels = !is_block && !self.state.offline;
        let volume = |name: &str, claim: &str, read_only| Volume {
            name: name.into(),
            persistent_volume_claim: Some(PersistentVolumeClaimVolumeSource {
                claim_name: claim.into(),
                read_only: Some(read_only),
            }),
            ..Default::default()
        };
        let work = Volume {
            name: "work".into(),
            empty_dir: Some(Default::default()),
            ..Default::default()
        };
        let spec = PodSpec {
            restart_policy: Some("Never".into()),
            termination_grace_period_seconds: Some(1),
            automount_service_account_token: Some(false),
            enable_service_links: Some(false),
            image_pull_secrets: Some(secrets),
            tolerations: Some(tolerations),
            affinity: Some(affinity),
            security_context: Some(PodSecurityContext {
                run_as_user: Some(0),
                seccomp_profile: Some(SeccompProfile {
                    type_: "RuntimeDefault".into(),
                    ..Default::default()
                }),
                se_linux_options: source.users.se_linux.clone(),
                se_linux_change_policy: source.users.se_linux_change_policy.clone(),
                ..Default::default()
            }),
            containers: vec![container(image, is_block)],
            volumes: Some(vec![
                volume("source", &self.claim, keeps_labels),
                volume("target", &self.name, false),
                work,
            ]),
            ..Default::default()
        };
        let mut metadata = self.metadata();
        let labels = metadata.labels.get_or_insert_default();
        labels.insert("sidecar.istio.io/inject".into(), "false".into());
        metadata.annotations = Some([("linkerd.io/inject".into(), "disabled".into())].into());
        Ok(Pod { metadata, spec: Some(spec), status: None })
    }
}

/// The pod is placed by affinity, because only the scheduler triggers the provisioning of its claim.
fn placement(node: Option<&str>, mut tolerations: Vec<Toleration>) -> (Affinity, Vec<Toleration>) {
    let requires = |key, operator: &str, values| {
        Some(vec![NodeSelectorRequirement { key, operator: operator.into(), values }])
    };
    let mut term = NodeSelectorTerm::default();
    if let Some(node) = node {
        term.match_fields = requires("metadata.name".into(), "In", Some(texts(&[node])));
        tolerations = vec![Toleration { operator: Some("Exists".into()), ..Default::default() }];
    } else {
        term.match_expressions = requires(format!("{DRIVER}/serves"), "Exists", None);
        tolerations
            .retain(|it| it.key.as_deref().is_none_or(|key| !DEPARTURE_TAINTS.contains(&key)));
    }
    let required = Some(NodeSelector { node_selector_terms: vec![term] });
    let node_affinity = Some(NodeAffinity {
        required_during_scheduling_ignored_during_execution: required,
        ..Default::default()
    });
    (Affinity { node_affinity, ..Default::default() }, tolerations)
}

fn container(image: Option<String>, is_block: bool) -> Container {
    let mount = |name: &str| VolumeMount {
        name: name.into(),
        mount_path: format!("/{name}"),
        read_only: Some(name == "source"),
        ..Default::default()
    };
    let device =
        |name: &str| VolumeDevice { name: name.into(), device_path: format!("/dev/{name}") };
    let (mounts, devices) = match is_block {
        true => (vec![mount("work")], vec![device("source"), device("target")]),
        false => (vec![mount("work"), mount("source"), mount("target")], Vec::new()),
    };
    let requests =
        [("cpu", "100m"), ("memory", "128Mi")].map(|(key, it)| (key.into(), Quantity(it.into())));
    let capabilities = texts(&["CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "MKNOD", "SETFCAP"]);
    Container {
        name: "copy".into(),
        image,
        image_pull_policy: Some("IfNotPresent".into()),
        command: Some(texts(&[COPY, "serve"])),
        resources: Some(ResourceRequirements {
            requests: Some(requests.into()),
            ..Default::default()
        }),
        security_context: Some(SecurityContext {
            allow_privilege_escalation: Some(false),
            read_only_root_filesystem: Some(true),
            capabilities: Some(Capabilities {
                drop: Some(texts(&["ALL"])),
                add: Some(capabilities),
            }),
            ..Default::default()
        }),
        volume_mounts: Some(mounts),
        volume_devices: Some(devices),
        ..Default::default()
    }
}
