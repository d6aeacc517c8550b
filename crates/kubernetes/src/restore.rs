//! Restores the volumes of Kubernetes claims from a backup target, and describes their objects.
//!
//! Nothing here calls Kubernetes. The user creates the objects, so no service account needs the right
//! to create namespaces and claims.

mod choice;

use crate::{claims, record::Record};
use choice::{Candidate, Doubt};
use holdfast_api::{
    client::{Client, ClientError},
    types::{
        DeletedVolume, Reason, RestoreVolume, StoredVolume, VolumeFilter, VolumePhase, VolumeStatus,
    },
};
use holdfast_types::advice;
use std::collections::BTreeMap;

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
    /// Restores only the stored volume with this name or id, even if its claim has left it.
    pub volume: Option<String>,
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
    /// Why the restored data may be older than its date, or which of its settings are lost.
    pub warning: Option<String>,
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
    #[error(transparent)]
    Ambiguous(#[from] Doubt),
    #[error("that time cannot be restored; see `{list_backups}`", list_backups = advice::list_backups(.0))]
    NoState(String),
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
        let trash = client.trash().await?;
        let (claims, mut all) = self.candidates(stored);
        for (candidates, choice) in claims.iter().zip(choice::choose_all(self, &claims)) {
            let choice = choice.or_else(|doubt| choice::in_use(candidates, &existing).ok_or(doubt));
            let (Candidate { record, stored, .. }, restored) = match choice {
                Ok(chosen) => (chosen, self.restore(client, chosen, &existing).await),
                Err(doubt) => (&candidates[0], Err(doubt.into())),
            };
            let (outcome, volume, missing) =
                restored.unwrap_or_else(|why| (Outcome::Failed(why.to_string()), None, None));
            let objects = volume.iter().flat_map(|it| {
                let pending = Some(stored.settings.min_replicas).filter(|least| {
                    *least > it.min_replicas && self.overrides.settings.min_replicas.is_none()
                });
                record.objects(&format!("{}.{}", it.name, it.id), it.size_bytes, pending)
            });
            let subject = format!("claim {}/{}", record.namespace, record.claim);
            let released = (!claims::is_bound(&stored.settings.labels)).then(|| {
                format!(
                    "{subject} had released the volume {}, and may have used another one since",
                    stored.settings.name
                )
            });
            let gets_newest = self.at_ms.is_none() && matches!(outcome, Outcome::Restored(_));
            let warning = in_trash(&trash, record).or(released).filter(|_| gets_newest);
            let is_thinned = stored.settings.reserve
                && matches!(outcome, Outcome::Restored(_))
                && volume.as_ref().is_some_and(|it| !it.placement.reserve);
            let thinned =
                is_thinned.then(|| format!("the space of {subject} could not be reserved again"));
            let warnings = [warning, thinned, missing].into_iter().flatten();
            let warning = warnings.reduce(|a, b| format!("{a}; {b}"));
            all.push(RestoredClaim { subject, outcome, warning, objects: objects.collect() });
        }
        Ok(all)
    }

    /// Returns the stored volumes of each selected claim, and reports those without a claim.
    fn candidates(&self, stored: Vec<StoredVolume>) -> (Vec<Vec<Candidate>>, Vec<RestoredClaim>) {
        let (mut claims, mut others) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
        let fits =
            |wanted: &Option<String>, name: &str| wanted.as_ref().is_none_or(|it| it == name);
        let is_selected = |it: &StoredVolume| {
            it.is_of(self.cluster.as_deref())
                && (fits(&self.volume, &it.id) || fits(&self.volume, &it.settings.name))
        };
        for stored in stored.into_iter().filter(is_selected) {
            let record = Record::from_labels(&stored.settings.labels);
            let (name, outcome) = match (record, &stored.error) {
                (_, Some(error)) => (&stored.id, Outcome::Failed(error.clone())),
                (Some(record), _) => {
                    if fits(&self.namespace, &record.namespace) && fits(&self.claim, &record.claim)
                    {
                        let claim = claims.entry((record.namespace.clone(), record.claim.clone()));
                        claim.or_default().push(Candidate::new(stored, record, self.at_ms));
                    }
                    continue;
                }
                (None, _) if self.namespace.is_some() || self.claim.is_some() => continue,
                (None, _) => (&stored.settings.name, Outcome::NoClaim),
            };
            let subject = format!("volume {name}");
            others.push(RestoredClaim { subject, outcome, warning: None, objects: Vec::new() });
        }
        (claims.into_values().collect(), others)
    }

    /// Returns the outcome, the volume, and a warning about the settings that it lacks.
    async fn restore(
        &self,
        client: &Client,
        Candidate { stored, record, state, .. }: &Candidate,
        existing: &[VolumeStatus],
    ) -> Result<(Outcome, Option<VolumeStatus>, Option<String>), ClaimError> {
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
            return Ok((Outcome::Exists, (!self.dry_run).then_some(volume), None));
        }
        let (Some(state), Some(request)) = (state, request) else {
            return Err(ClaimError::NoState(name.clone()));
        };
        if self.dry_run {
            return Ok((Outcome::Restored(state.time_ms), None, None));
        }
        let restored = client.restore_volume(&self.target, &request).await?;
        Ok((Outcome::Restored(state.time_ms), Some(restored.volume), restored.missing_settings))
    }
}

/// A warning, if the trash has a volume of the claim. It names the last one deleted.
fn in_trash(trash: &[DeletedVolume], record: &Record) -> Option<String> {
    let has_claim = |it: Record| it.namespace == record.namespace && it.claim == record.claim;
    let mut with_data = trash.iter().filter(|it| it.has_replicas());
    let last = with_data.rfind(|it| Record::from_labels(&it.labels).is_some_and(has_claim))?;
    Some(DeletedVolume::restore_warning(&last.name, &last.id, "kubectl holdfast undelete --volume"))
}
