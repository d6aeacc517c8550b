//! The admission policy that keeps the application stopped.

use crate::{
    cluster::Cluster,
    error::{Error, Result},
    manifests::{ORIGIN, named, texts},
    migration::Migration,
    objects::{Binding, Claim, Object, Policy},
};
use k8s_openapi::{
    api::{
        admissionregistration::v1::{
            MatchResources, NamedRuleWithOperations, ValidatingAdmissionPolicyBindingSpec,
            ValidatingAdmissionPolicySpec, Validation,
        },
        apps::v1::{DaemonSet, ReplicaSet, StatefulSet},
    },
    apimachinery::pkg::apis::meta::v1::LabelSelector,
};
use serde_json::json;

/// An annotation that exists only for a moment.
const TOUCHED: &str = "holdfast.internal/touched";

impl<C: Cluster> Migration<C> {
    fn fence_name(&self) -> String {
        format!("holdfast-migrate.{}.{}", self.namespace, self.claim)
    }

    /// Refuses the claim's pods, and any claim of its name but the new one.
    pub(crate) fn policy(&self) -> Policy {
        let (name, claim, old, command) =
            (&self.name, &self.claim, &self.state.old, self.command());
        let expression = format!(
            "request.kind.kind == 'Pod' \
             ? object.metadata.name == '{name}' || !has(dyn(object).spec.volumes) || \
               !dyn(object).spec.volumes.exists(it, has(it.persistentVolumeClaim) && \
               it.persistentVolumeClaim.claimName == '{claim}') \
             : object.metadata.name != '{claim}' || has(object.metadata.annotations) && \
               '{ORIGIN}' in object.metadata.annotations && \
               object.metadata.annotations['{ORIGIN}'] == '{old}'"
        );
        let message = format!(
            "the claim {claim} is moving to Holdfast; if that was interrupted, run: {command}"
        );
        let rule = NamedRuleWithOperations {
            api_groups: Some(texts(&[""])),
            api_versions: Some(texts(&["v1"])),
            operations: Some(texts(&["CREATE"])),
            resources: Some(texts(&["pods", "persistentvolumeclaims"])),
            ..Default::default()
        };
        let match_labels =
            Some([("kubernetes.io/metadata.name".into(), self.namespace.clone())].into());
        let spec = ValidatingAdmissionPolicySpec {
            match_constraints: Some(MatchResources {
                namespace_selector: Some(LabelSelector { match_labels, ..Default::default() }),
                resource_rules: Some(vec![rule]),
                ..Default::default()
            }),
            validations: Some(vec![Validation {
                message: Some(message),
                expression,
                ..Default::default()
            }]),
            ..Default::default()
        };
        Policy { metadata: named(&self.fence_name()), spec: Some(spec), status: None }
    }

    pub(crate) fn binding(&self) -> Binding {
        let spec = ValidatingAdmissionPolicyBindingSpec {
            policy_name: self.fence_name(),
            validation_actions: texts(&["Deny"]),
            ..Default::default()
        };
        Binding { metadata: named(&self.fence_name()), spec }
    }

    /// The UIDs of the fence's objects. While they are unchanged, no pod has been admitted.
    pub(crate) fn fence_id(&self) -> Result<String> {
        let binding = self.find::<Binding>(&self.fence_name())?.unwrap_or_default();
        let policy = self.find::<Policy>(&self.fence_name())?.unwrap_or_default();
        Ok(format!("{} {}", binding.uid(), policy.uid()))
    }

    /// The API server takes a moment to apply a policy. A denial has no field for its policy, so only
    /// the name in its message tells this one from others.
    fn is_fenced(&self) -> Result<bool> {
        let mut probe =
            Claim { metadata: named(&self.claim), ..self.temporary_claim(&Claim::default()) };
        probe.spec.get_or_insert_default().access_modes = Some(texts(&["ReadWriteOnce"]));
        match self.may_create(&probe) {
            Err(Error::Api(status)) => {
                Ok(status.is_invalid() && status.message.contains(&self.fence_name()))
            }
            answer => answer.map(|()| false),
        }
    }

    pub(crate) fn raise_fence(&self) -> Result<String> {
        if self.find::<Binding>(&self.fence_name())?.is_none() {
            self.create(&self.binding())?;
        }
        if self.find::<Policy>(&self.fence_name())?.is_none() {
            self.create(&self.policy())?;
        }
        let mut id = String::new();
        self.wait_for("the admission policy to take effect", |_| {
            id = self.fence_id()?;
            self.is_fenced()
        })?;
        Ok(id)
    }

    pub(crate) fn delete_fence(&self) -> Result<()> {
        self.delete::<Binding>(&self.fence_name())?;
        self.delete::<Policy>(&self.fence_name())
    }

    pub(crate) fn lift_fence(&self) -> Result<()> {
        self.delete_fence()?;
        self.wait_for("the admission policy to end", |_| Ok(!self.is_fenced()?))?;
        // A controller whose pods were refused backs off for minutes, but reacts to a change at once.
        for owner in self.state.owners.split_whitespace() {
            match owner.split_once(".apps/") {
                Some((StatefulSet::KIND, name)) => _ = self.touch::<StatefulSet>(name),
                Some((ReplicaSet::KIND, name)) => _ = self.touch::<ReplicaSet>(name),
                Some((DaemonSet::KIND, name)) => _ = self.touch::<DaemonSet>(name),
                _ => {}
            }
        }
        Ok(())
    }

    /// Gives an object a new resource version, and returns it.
    pub(crate) fn touch<K: Object>(&self, name: &str) -> Result<K> {
        let annotate = |value: Option<&str>| {
            self.patch::<K>(name, &json!({"metadata": {"annotations": {TOUCHED: value}}}))
        };
        annotate(Some(&self.state.runner)).and_then(|_| annotate(None))
    }
}
