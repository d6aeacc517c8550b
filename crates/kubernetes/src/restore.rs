//! Restores the volumes of Kubernetes claims from a backup target, and describes their objects.
//!
//! Nothing here calls Kubernetes. The user creates the objects, so no service account needs the right
//! to create namespaces and claims.

use crate::{claims, record::Record};
use holdfast_api::{
    client::{Client, ClientError},
    types::{Reason, RestoreVolume, StoredVolume, VolumeFilter, VolumePhase, VolumeStatus},
};
use std::{cmp::Reverse, collections::BTreeSet};

/// A request to restore claims.
#[derive(Clone, Debug, Default)]
pub struct Restore {
    /// The backup target.
    pub target: String,
    /// Restores the state of this time, or else the last one before it. The default is the newest.
    pub at_ms: Option<u64>,
    /// Restores only the claims of this namespace.
    pub namespace: Option<String>,
    /// Restores only the claims of this name.
    pub claim: Option<String>,
    /// Restores only the claims of the Holdfast cluster with this id.
    pub cluster: Option<String>,
    /// Only reports what would be restored.
    pub dry_run: bool,
    /// Placement settings that replace the stored ones.
    pub overrides: RestoreVolume,
}

/// The outcome of restoring one claim, or one stored volume without a claim.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoredClaim {
    /// `claim NAMESPACE/NAME`, or `volume NAME`.
    pub subject: String,
    /// Whether the volume was restored, or why it was not.
    pub outcome: Outcome,
    /// The Namespace, the PersistentVolume and the claim, if the volume exists now.
    pub objects: Vec<serde_json::Value>,
}

/// The result of one volume's restore; see [`RestoredClaim`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The volume gets the state of this time, in milliseconds since the Unix epoch.
    Restored(u64),
    /// The volume was in the cluster already, and is unchanged.
    Exists,
    /// The volume does not belong to a claim.
    NoClaim,
    /// Why the volume was not restored.
    Failed(String),
}

/// The reason why a claim was not restored.
#[derive(Debug, thiserror::Error)]
enum ClaimError {
    #[error(transparent)]
    Holdfast(#[from] ClientError),
    #[error("it is bound to another volume, {0}; delete the claim first")]
    Bound(String),
    #[error("a volume named {0} exists, and does not belong to it")]
    NameTaken(String),
    #[error("{0}; choose a cluster with --cluster")]
    Ambiguous(String),
    #[error("that time cannot be restored; see `holdfast backup list {0}`")]
    NoState(String),
}

/// A restorable state of a stored volume. Without a backup and a time, it is the newest.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct State {
    time_ms: u64,
    backup: Option<String>,
    at_ms: Option<u64>,
}

#[derive(Clone)]
struct Candidate {
    stored: StoredVolume,
    record: Record,
    state: Option<State>,
    /// Lists the competing candidates, if other clusters have stored the same claim or volume.
    ambiguity: Option<String>,
}

impl Restore {
    /// Starts the restores. The failure of one does not stop the others.
    ///
    /// # Errors
    /// The target or the cluster's volumes cannot be listed.
    pub async fn run(&self, client: &Client) -> Result<Vec<RestoredClaim>, ClientError> {
        let stored = client.stored_volumes(&self.target, VolumeFilter::default()).await?;
        let mut existing = client.volumes().await?;
        existing.retain(|it| it.phase == VolumePhase::Active);
        let (candidates, mut all) = self.choose(stored);
        for candidate in candidates {
            let Candidate { record, stored, .. } = &candidate;
            let restored = self.restore(client, &candidate, &existing).await;
            let (outcome, volume) =
                restored.unwrap_or_else(|why| (Outcome::Failed(why.to_string()), None));
            let objects = volume.iter().flat_map(|it| {
                let pending = Some(stored.settings.min_replicas).filter(|least| {
                    *least > it.min_replicas && self.overrides.min_replicas.is_none()
                });
                record.objects(&format!("{}.{}", it.name, it.id), it.size_bytes, pending)
            });
            let subject = format!("claim {}/{}", record.namespace, record.claim);
            all.push(RestoredClaim { subject, outcome, objects: objects.collect() });
        }
        Ok(all)
    }

    /// Returns one stored volume for each selected claim, and reports those without a claim. A
    /// recreated claim has several stored volumes, and the one with the latest state is chosen.
    fn choose(&self, stored: Vec<StoredVolume>) -> (Vec<Candidate>, Vec<RestoredClaim>) {
        let (mut candidates, mut others) = (Vec::new(), Vec::new());
        for stored in stored.into_iter().filter(|it| it.is_of(self.cluster.as_deref())) {
            let (name, outcome) =
                match (Record::from_labels(&stored.settings.labels), &stored.error) {
                    (_, Some(error)) => (&stored.id, Outcome::Failed(error.clone())),
                    (Some(record), _) => {
                        candidates.push(Candidate {
                            state: state(&stored, self.at_ms),
                            stored,
                            record,
                            ambiguity: None,
                        });
                        continue;
                    }
                    (None, _) if self.namespace.is_some() || self.claim.is_some() => continue,
                    (None, _) => (&stored.settings.name, Outcome::NoClaim),
                };
            others.push(RestoredClaim {
                subject: format!("volume {name}"),
                outcome,
                objects: Vec::new(),
            });
        }
        candidates.sort_by_key(|it| {
            Reverse((it.state.as_ref().map(|state| state.time_ms), it.stored.newest_ms(now_ms())))
        });
        let key = |it: &Candidate| (it.record.namespace.clone(), it.record.claim.clone());
        let all = candidates.clone();
        let (mut claims, mut names) = (BTreeSet::new(), BTreeSet::new());
        candidates
            .retain(|it| names.insert(it.stored.settings.name.clone()) && claims.insert(key(it)));
        candidates.sort_by_cached_key(key);
        let is_selected = |it: &Candidate| {
            let Record { namespace, claim, .. } = &it.record;
            self.namespace.as_ref().is_none_or(|it| it == namespace)
                && self.claim.as_ref().is_none_or(|it| it == claim)
        };
        candidates.retain(is_selected);
        for chosen in &mut candidates {
            let is_rival = |it: &&Candidate| {
                it.stored.settings.name == chosen.stored.settings.name || key(it) == key(chosen)
            };
            let rivals = all.iter().filter(is_rival).map(|it| &it.stored);
            chosen.ambiguity = StoredVolume::ambiguity(rivals, None, self.at_ms);
        }
        (candidates, others)
    }

    async fn restore(
        &self,
        client: &Client,
        Candidate { stored, record, state, ambiguity }: &Candidate,
        existing: &[VolumeStatus],
    ) -> Result<(Outcome, Option<VolumeStatus>), ClaimError> {
        let name = &stored.settings.name;
        let claim = Some((&*record.namespace, &*record.claim));
        if let Some(other) = existing.iter().find(|it| it.name != *name && claims::of(it) == claim)
        {
            return Err(ClaimError::Bound(other.name.clone()));
        }
        let request = state.as_ref().map(|state| RestoreVolume {
            source: stored.id.clone(),
            backup: state.backup.clone(),
            at_ms: state.at_ms,
            with_schedules: true,
            ..self.overrides.clone()
        });
        if let Some(volume) = existing.iter().find(|it| it.name == *name) {
            // Repeat the request, in case an interrupted one created the volume without its
            // settings.
            let mut volume = volume.clone();
            if let Some(request) = request.filter(|_| volume.backups.restoring && !self.dry_run) {
                match client.restore_volume(&self.target, &request).await {
                    Err(ClientError::Refused(body)) if body.reason == Reason::Exists => {}
                    restored => volume = restored?.volume,
                }
            }
            let own = Record::from_labels(&volume.labels);
            if own.as_ref().map(|it| (&*it.namespace, &*it.claim)) != claim {
                return Err(ClaimError::NameTaken(name.clone()));
            }
            return Ok((Outcome::Exists, Some(volume).filter(|_| !self.dry_run)));
        }
        if let Some(ambiguity) = ambiguity {
            return Err(ClaimError::Ambiguous(ambiguity.clone()));
        }
        let (Some(state), Some(request)) = (state, request) else {
            return Err(ClaimError::NoState(name.clone()));
        };
        if self.dry_run {
            return Ok((Outcome::Restored(state.time_ms), None));
        }
        let restored = client.restore_volume(&self.target, &request).await;
        Ok((Outcome::Restored(state.time_ms), Some(restored?.volume)))
    }
}

fn now_ms() -> u64 {
    k8s_openapi::jiff::Timestamp::now().as_millisecond().try_into().unwrap_or(0)
}

/// The state at `at_ms`, or else the last one before it. Returns `None` for a time in a gap of the
/// log, because the user expects the exact state of a protected volume.
fn state(stored: &StoredVolume, at_ms: Option<u64>) -> Option<State> {
    let newest_ms = stored.newest_ms(at_ms.map_or_else(now_ms, |_| u64::MAX))?;
    match at_ms {
        Some(time_ms) if stored.has(None, at_ms) => Some(State { time_ms, at_ms, backup: None }),
        Some(at_ms) if at_ms < newest_ms => {
            if stored.restorable.iter().any(|span| span.from_ms <= at_ms)
                && stored.restorable.iter().any(|span| span.until_ms >= at_ms)
            {
                return None;
            }
            let backups = stored.backups.iter().map(|it| State {
                time_ms: it.taken_ms,
                backup: Some(it.name.clone()),
                at_ms: None,
            });
            let ends = stored.restorable.iter().map(|it| State {
                time_ms: it.until_ms,
                backup: None,
                at_ms: Some(it.until_ms),
            });
            backups.chain(ends).filter(|it| it.time_ms <= at_ms).max_by_key(|it| it.time_ms)
        }
        _ => Some(State { time_ms: newest_ms, ..State::default() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::LABEL;
    use holdfast_api::types::{BackupStatus, TimeSpan};

    fn stored(name: &str, claim: &str, backups: &[u64], spans: &[(u64, u64)]) -> StoredVolume {
        let backup = |&taken_ms| BackupStatus {
            name: format!("b{taken_ms}"),
            taken_ms,
            ..Default::default()
        };
        let mut stored = StoredVolume {
            backups: backups.iter().map(backup).collect(),
            restorable: spans
                .iter()
                .map(|&(from_ms, until_ms)| TimeSpan { from_ms, until_ms })
                .collect(),
            ..StoredVolume::default()
        };
        stored.settings.name = name.to_owned();
        if let Some((namespace, claim)) = claim.split_once('/') {
            let record = serde_json::json!({"namespace": namespace, "claim": claim});
            stored.settings.labels.insert(LABEL.to_owned(), record.to_string());
        }
        stored
    }

    #[test]
    fn no_state_is_later_than_the_time_or_hides_a_gap() {
        let volume = stored("a", "", &[10, 20, 35, 90], &[(30, 40), (50, 60)]);
        let found = |at_ms| state(&volume, at_ms).map(|it| (it.time_ms, it.backup, it.at_ms));
        assert_eq!(found(Some(5)), None);
        assert_eq!(found(Some(25)), Some((20, Some("b20".to_owned()), None)));
        assert_eq!(found(Some(36)), Some((36, None, Some(36))));
        assert_eq!(found(Some(45)), None);
        assert_eq!(found(Some(70)), Some((60, None, Some(60))));
        assert_eq!(
            [found(Some(99)), found(None)],
            [Some((90, None, None)), Some((90, None, None))]
        );
    }

    #[test]
    fn a_date_in_the_future_does_not_make_an_older_volume_the_newest() {
        let old = stored("old", "shop/data", &[10, u64::MAX], &[]);
        let chosen = Restore::default().choose(vec![old, stored("new", "shop/data", &[20], &[])]).0;
        assert_eq!(chosen[0].stored.settings.name, "new");
    }

    #[test]
    fn a_claim_of_two_clusters_needs_a_choice() {
        let of = |owner: &str, at| StoredVolume {
            owner: owner.to_owned(),
            ..stored("a", "shop/data", &[at], &[])
        };
        let chosen = |restore: Restore| {
            let chosen = restore.choose(vec![of("real", 10), of("drill", 20)]).0.remove(0);
            chosen.ambiguity.is_none().then_some(chosen.stored.owner)
        };
        let real = Some("real".to_owned());
        assert_eq!(chosen(Restore::default()), None);
        assert_eq!(chosen(Restore { at_ms: Some(15), ..Restore::default() }), real);
        assert_eq!(chosen(Restore { cluster: real.clone(), ..Restore::default() }), real);
    }

    #[test]
    fn each_claim_gets_the_volume_that_it_had_at_the_time() {
        let all = [
            stored("old", "shop/data", &[10], &[]),
            stored("new", "shop/data", &[], &[(20, 30)]),
            stored("other", "blog/data", &[10], &[]),
            stored("plain", "", &[10], &[]),
        ];
        let chosen = |at_ms, namespace: Option<&str>| {
            let restore =
                Restore { at_ms, namespace: namespace.map(Into::into), ..Restore::default() };
            let (claims, others) = restore.choose(all.to_vec());
            let names = claims.into_iter().map(|it| it.stored.settings.name);
            names.chain(others.into_iter().map(|it| it.subject)).collect::<Vec<_>>()
        };
        assert_eq!(chosen(None, None), ["other", "new", "volume plain"]);
        assert_eq!(chosen(Some(15), Some("shop")), ["old"]);
    }
}
