//! The list of conditions, and the views of it.

use super::{Evidence, Report, apply_rules, blind_spots};
use holdfast_api::types::{Cause, Condition, Health, HealthCounts, HealthState, SubjectKind};
use holdfast_cluster::peer::Subject;
use holdfast_types::VolumeId;
use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

/// The most volumes that a condition names.
pub(super) const VOLUMES_NAMED_MAX: usize = 10;
/// The most conditions about volumes that a response lists in each category.
const LISTED_MAX: usize = 100;

/// A condition and its identity.
pub(crate) struct Entry {
    pub(crate) subject: Subject,
    /// The key that identifies the condition in the health history.
    pub(crate) key: String,
    pub(crate) condition: Condition,
    #[cfg(test)]
    pub(super) drafted_at: &'static std::panic::Location<'static>,
}

/// Everything that is wrong or unfinished, the most important first.
#[derive(Default)]
pub struct Conditions {
    entries: Vec<Entry>,
    /// The positions of each volume's entries.
    by_volume: BTreeMap<VolumeId, Vec<usize>>,
    /// The cluster's own temporary volumes, whose conditions appear only in their status.
    internal: BTreeSet<Subject>,
    /// The volumes that this node cannot judge, with the reason.
    unknown: BTreeMap<VolumeId, &'static str>,
    /// Why this node's reports may be out of date, even if it knows a leader.
    pub(crate) blind_spot: Option<&'static str>,
}

impl Conditions {
    pub(crate) fn of(evidence: &Evidence) -> Self {
        let mut report = Report::new(evidence);
        apply_rules(&mut report);
        let internal = evidence.volumes.iter().filter(|it| !it.is_shown);
        let internal = internal.map(|it| Subject::Volume(it.id.volume()));
        let hung = evidence.is_store_hung.then_some(blind_spots::STORE_HANGS);
        let blind_spot = hung.or_else(|| report.unknown.values().next().copied());
        let mut all = Self {
            entries: report.entries,
            by_volume: report.unknown.keys().map(|id| (*id, Vec::new())).collect(),
            unknown: report.unknown,
            blind_spot,
            internal: internal.collect(),
        };
        // Within a severity, throttling and client limits sort first, because they keep the volume
        // from using the capacity that the other causes concern.
        let is_of_capacity = |cause| !matches!(cause, Cause::Throttled | Cause::Client);
        all.entries.sort_by_cached_key(|Entry { condition: it, .. }| {
            let rank = (Reverse(it.severity), is_of_capacity(it.cause), it.cause);
            (rank, it.node.clone(), it.subject.name.clone())
        });
        // A volume reports each condition once, for the stripe on which it is most severe.
        let mut reported = BTreeSet::new();
        all.entries.retain(|entry| match entry.subject {
            Subject::Volume(id) if id.is_striped() => reported.insert((id, entry.key.clone())),
            _ => true,
        });
        for (at, entry) in all.entries.iter().enumerate() {
            if let Subject::Volume(id) = entry.subject {
                all.by_volume.entry(id).or_default().push(at);
            }
        }
        for at in 0..all.entries.len() {
            let state = match all.entries[at].subject {
                Subject::Volume(id) => all.state(id),
                _ => HealthState::Unknown,
            };
            let condition = &mut all.entries[at].condition;
            if condition.category.is_empty() {
                condition.category = category(condition, state).to_owned();
            }
        }
        all
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.entries.iter().filter(|entry| !self.internal.contains(&entry.subject))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Condition> {
        self.entries().map(|entry| &entry.condition)
    }

    /// The list for a response, whose length does not grow with the number of volumes.
    pub fn listed(&self) -> Vec<Condition> {
        let mut counts = BTreeMap::<&str, usize>::new();
        let listed = self.iter().filter(|it| {
            let count = counts.entry(&it.category).or_default();
            *count += usize::from(it.subject.kind == SubjectKind::Volume);
            *count <= LISTED_MAX
        });
        listed.cloned().collect()
    }

    /// Lists the conditions that are not symptoms. With `merge`, matching conditions of several
    /// volumes are merged into the first one.
    pub(super) fn causes(&self, merge: bool) -> Vec<Condition> {
        let (mut causes, mut positions) = (Vec::<Condition>::new(), BTreeMap::new());
        for it in self.iter().filter(|it| !it.symptom) {
            let key = (it.cause, it.severity, &it.category, &it.node, &it.disk);
            let at = match merge && it.subject.kind == SubjectKind::Volume {
                true => *positions.entry(key).or_insert(causes.len()),
                false => causes.len(),
            };
            match causes.get_mut(at).map(|first| &mut first.volumes) {
                Some(named)
                    if named.len() >= VOLUMES_NAMED_MAX || named.contains(&it.subject.name) => {}
                Some(named) => named.push(it.subject.name.clone()),
                None if merge => causes.push(it.clone()),
                None => causes.push(Condition { volumes: Vec::new(), ..it.clone() }),
            }
        }
        causes
    }

    pub(crate) fn of_volume(&self, id: VolumeId) -> impl Iterator<Item = &Condition> {
        self.by_volume.get(&id).into_iter().flatten().map(|at| &self.entries[*at].condition)
    }

    /// A volume's health is that of its first relevant condition. A rebuild sorts before the
    /// condition of the replica that it replaces.
    pub(crate) fn state(&self, id: VolumeId) -> HealthState {
        match self.of_volume(id).find_map(Condition::health) {
            Some(state) => state,
            None if self.unknown.contains_key(&id) => HealthState::Unknown,
            None => HealthState::Healthy,
        }
    }

    pub(super) fn why_unknown(&self, id: VolumeId) -> Option<String> {
        let reason = self.unknown.get(&id).filter(|_| self.state(id) == HealthState::Unknown)?;
        Some(format!("The volume's health is unknown, because {reason}. Ask another node."))
    }

    pub(crate) fn health(&self, id: VolumeId) -> Health {
        let relevant = || self.of_volume(id).filter(|it| it.health().is_some());
        let remedy = relevant().next().map(|it| it.remedy.as_str());
        let sentences: Vec<_> = relevant().map(|it| it.summary.as_str()).chain(remedy).collect();
        Health {
            state: self.state(id),
            reason: self.why_unknown(id).unwrap_or_else(|| sentences.join(" ")),
        }
    }

    /// The users' volumes that are not healthy.
    pub(crate) fn unhealthy(&self) -> impl Iterator<Item = (VolumeId, HealthState)> {
        let shown =
            self.by_volume.keys().filter(|id| !self.internal.contains(&Subject::Volume(**id)));
        shown.map(|id| (*id, self.state(*id))).filter(|(_, state)| *state != HealthState::Healthy)
    }

    /// Divides `total` volumes by their health.
    pub(crate) fn counts(&self, total: u64) -> HealthCounts {
        let count = |wanted| self.unhealthy().filter(|(_, state)| *state == wanted).count() as u64;
        let [rebuilding, degraded, in_danger] =
            [HealthState::Rebuilding, HealthState::Degraded, HealthState::InDanger].map(count);
        let healthy = total.saturating_sub(self.unhealthy().count() as u64);
        HealthCounts { healthy, rebuilding, degraded, in_danger }
    }
}

/// The category of a condition whose rule has named none. `state` is the health of its volume.
fn category(condition: &Condition, state: HealthState) -> &'static str {
    match condition.cause {
        Cause::NodeDown => "offline nodes",
        Cause::NetworkPartition => "partitioned nodes",
        Cause::DiskFailed => "failed disks",
        Cause::KeyUnavailable | Cause::NotServing => "attached volumes that are not serving",
        _ if condition.health().is_none() => "limited performance",
        _ if state == HealthState::InDanger => "volumes in danger",
        _ if state == HealthState::Rebuilding => "rebuilding volumes",
        _ => "degraded volumes",
    }
}
