//! Collects the conditions that the rules find.

use super::{
    Evidence, StripeEvidence,
    conditions::{Entry, VOLUMES_NAMED_MAX},
};
use holdfast_api::types::{
    Cause, Condition, ConditionSource, ConditionSubject, DrainProgress, Measurement, Severity,
    SubjectKind,
};
use holdfast_cluster::peer::Subject;
use holdfast_types::{DriveId, NodeId, StripeId, VolumeId};
use std::collections::{BTreeMap, BTreeSet};

/// The component in which a cause lies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Component {
    Cluster,
    Node(NodeId),
    Disk(DriveId),
}

/// A builder for a condition.
pub(super) struct Draft {
    component: Component,
    condition: Condition,
    #[cfg(test)]
    drafted_at: &'static std::panic::Location<'static>,
}

impl Draft {
    /// Each caller needs a case in `tests/endings.rs`, which shows how its condition ends.
    #[track_caller]
    pub(super) fn new(
        cause: Cause,
        severity: Severity,
        component: Component,
        summary: String,
    ) -> Self {
        let condition = Condition {
            subject: ConditionSubject::default(),
            category: String::new(),
            cause,
            severity,
            node: None,
            disk: None,
            summary,
            evidence: Vec::new(),
            remedy: String::new(),
            volumes: Vec::new(),
            since_ms: u64::MAX,
            symptom: false,
            follows: None,
            progress: None,
        };
        Self {
            component,
            condition,
            #[cfg(test)]
            drafted_at: std::panic::Location::caller(),
        }
    }

    pub(super) fn fact(self, label: impl Into<String>, value: impl ToString) -> Self {
        self.facts([measurement(label, value)])
    }

    pub(super) fn optional_fact(self, label: &str, value: Option<impl ToString>) -> Self {
        self.facts(value.map(|value| measurement(label, value)))
    }

    pub(super) fn facts(mut self, facts: impl IntoIterator<Item = Measurement>) -> Self {
        self.condition.evidence.extend(facts);
        self
    }

    pub(super) fn remedy(mut self, remedy: impl Into<String>) -> Self {
        self.condition.remedy = remedy.into();
        self
    }

    /// Replaces the category that follows from the cause.
    pub(super) fn category(mut self, category: &str) -> Self {
        category.clone_into(&mut self.condition.category);
        self
    }

    /// Sets the condition's start time, which is otherwise that of the first survey that finds it.
    pub(super) fn since(mut self, since_ms: u64) -> Self {
        self.condition.since_ms = since_ms;
        self
    }

    pub(super) fn symptom(mut self, symptom: bool) -> Self {
        self.condition.symptom = symptom;
        self
    }

    pub(super) fn follows(mut self, source: Option<ConditionSource>) -> Self {
        self.condition.follows = source;
        self
    }

    pub(super) fn progress(mut self, progress: DrainProgress) -> Self {
        self.condition.progress = Some(progress);
        self
    }
}

pub(super) fn measurement(label: impl Into<String>, value: impl ToString) -> Measurement {
    Measurement { label: label.into(), value: value.to_string() }
}

/// Identifies a condition in the history.
pub(super) fn key_of(
    kind: SubjectKind,
    name: &str,
    cause: Cause,
    node: &str,
    category: &str,
) -> String {
    format!("{kind}/{name}/{cause}/{node}/{category}")
}

/// The conditions so far.
pub(super) struct Report<'a> {
    pub(super) evidence: &'a Evidence,
    pub(super) entries: Vec<Entry>,
    /// The volumes that this node cannot judge, with the reason.
    pub(super) unknown: BTreeMap<VolumeId, &'static str>,
    problems: BTreeSet<(Component, Cause)>,
}

impl<'a> Report<'a> {
    pub(super) fn new(evidence: &'a Evidence) -> Self {
        Self { evidence, entries: Vec::new(), unknown: BTreeMap::new(), problems: BTreeSet::new() }
    }

    /// Adds a condition about the draft's component, and names the volumes that use that component.
    pub(super) fn add(&mut self, mut draft: Draft) {
        let affected =
            self.evidence.volumes.iter().filter(|it| it.is_shown && it.uses(draft.component));
        let mut names: Vec<_> = affected.map(|it| &it.name).collect();
        names.dedup();
        draft.condition.volumes = names.into_iter().take(VOLUMES_NAMED_MAX).cloned().collect();
        let (subject, name) = match draft.component {
            Component::Cluster => (Subject::Cluster, String::new()),
            Component::Node(id) => (Subject::Node(id), self.evidence.name(id)),
            Component::Disk(id) => (Subject::Disk(id), id.to_string()),
        };
        self.add_about(subject, &name, draft);
    }

    pub(super) fn add_for(&mut self, volume: &StripeEvidence, draft: Draft) {
        self.add_about(Subject::Volume(volume.id.volume()), &volume.name, draft);
    }

    pub(super) fn add_about(&mut self, subject: Subject, name: &str, draft: Draft) {
        #[cfg(test)]
        let drafted_at = draft.drafted_at;
        let (evidence, Draft { component, mut condition, .. }) = (self.evidence, draft);
        let kind = match subject {
            Subject::Cluster => SubjectKind::Cluster,
            Subject::Node(_) => SubjectKind::Node,
            Subject::Disk(_) => SubjectKind::Disk,
            Subject::Volume(_) => SubjectKind::Volume,
            Subject::Target(_) => SubjectKind::Target,
        };
        condition.subject = ConditionSubject { kind, name: name.to_owned() };
        condition.volumes.extend((kind == SubjectKind::Volume).then(|| name.to_owned()));
        (condition.node, condition.disk) = match component {
            Component::Cluster => (None, None),
            Component::Node(id) => (Some(evidence.name(id)), None),
            Component::Disk(id) => {
                (evidence.disks.get(&id).map(|it| evidence.name(it.node)), Some(id.to_string()))
            }
        };
        let node = condition.node.as_deref().unwrap_or_default();
        let key = key_of(kind, name, condition.cause, node, &condition.category);
        let known = evidence.history.onsets.get(&key).map(|onset| onset.since_ms);
        condition.since_ms = known.unwrap_or(condition.since_ms.min(evidence.now_ms));
        if condition.is_problem() {
            self.problems.insert((component, condition.cause));
        }
        self.entries.push(Entry {
            subject,
            key,
            condition,
            #[cfg(test)]
            drafted_at,
        });
    }

    /// Whether a problem with one of `causes` has been found at `component`.
    pub(super) fn blames(&self, component: Component, causes: &[Cause]) -> bool {
        causes.iter().any(|cause| self.problems.contains(&(component, *cause)))
    }

    pub(super) fn is_partitioned(&self, node: NodeId) -> bool {
        self.blames(Component::Node(node), &[Cause::NetworkPartition])
    }

    pub(super) fn is_starved(&self, node: NodeId) -> bool {
        self.blames(Component::Node(node), &[Cause::Cpu])
    }

    /// The first failure that has been found at one of `components`.
    pub(super) fn failure_at(
        &self,
        components: impl IntoIterator<Item = Component>,
    ) -> Option<ConditionSource> {
        const FAILURES: [Cause; 4] =
            [Cause::NodeDown, Cause::NetworkPartition, Cause::DiskFailed, Cause::DiskFull];
        components.into_iter().find_map(|component| {
            let cause = FAILURES.into_iter().find(|cause| self.blames(component, &[*cause]))?;
            let (kind, name) = match component {
                Component::Cluster => return None,
                Component::Node(id) => (SubjectKind::Node, self.evidence.name(id)),
                Component::Disk(id) => (SubjectKind::Disk, id.to_string()),
            };
            Some(ConditionSource { subject: ConditionSubject { kind, name }, cause })
        })
    }

    pub(super) fn is_critical(&self, source: &ConditionSource) -> bool {
        let mut all = self.entries.iter().map(|it| &it.condition);
        let found = all.find(|it| it.subject == source.subject && it.cause == source.cause);
        found.is_some_and(|it| it.severity == Severity::Critical)
    }

    /// Makes it critical that `drive` is slow or has stalled, if that has been found.
    pub(super) fn escalate_slow_disk(&mut self, drive: DriveId) {
        let is_it = |it: &&mut Entry| {
            it.subject == Subject::Disk(drive) && it.condition.cause == Cause::SlowDisk
        };
        if self.blames(Component::Disk(drive), &[Cause::SlowDisk])
            && let Some(entry) = self.entries.iter_mut().find(is_it)
        {
            entry.condition.severity = Severity::Critical;
        }
    }

    pub(super) fn has_problems(&self) -> bool {
        !self.problems.is_empty()
    }

    /// A failure at `component` is critical if a volume that uses it is unavailable or in danger.
    pub(super) fn severity_of_failure(&self, component: Component) -> Severity {
        let mut affected =
            self.evidence.volumes.iter().filter(|it| it.is_shown && it.uses(component));
        let waits = |id: StripeId| self.evidence.long_waits.contains_key(&id);
        match affected.any(|it| it.not_serving.is_some() || it.lacks_majority() || waits(it.id)) {
            true => Severity::Critical,
            false => Severity::Warning,
        }
    }
}
