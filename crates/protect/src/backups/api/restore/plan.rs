//! Decides what a restore does with the stored state that it names.

use crate::backups::api::{conflict, invalid};
use holdfast_api::types::{
    CreateVolume, ErrorBody, Reason, RestoreVolume, StoredSettings, VolumePatch,
};
use holdfast_cluster::{
    Cluster,
    volume_settings::{BadSetting, from_stored, resolve},
};
use holdfast_local::clock::format_time;
use holdfast_meta::{
    Catalogue, Command, CopyKind, InitialSetting, Rejected, SettingsPatch, TargetName, Volume,
    VolumeName, VolumeSettings, VolumeSource, default_minimum,
};
use holdfast_types::VolumeId;
use holdfast_volumes::creation::{self, Request};

/// What the cluster and the target know about one request.
pub(crate) struct Facts<'a> {
    pub(crate) catalogue: &'a Catalogue,
    /// The name of the volume that gets the data.
    pub(crate) name: VolumeName,
    pub(crate) target: TargetName,
    /// The stored volume.
    pub(crate) repository: VolumeId,
    pub(crate) stored: StoredSettings,
    /// The volume of this cluster that writes to the stored volume.
    pub(crate) primary: Option<VolumeId>,
    /// The stored state, as the catalogue records it.
    pub(crate) point: String,
    /// The volume's size in that state.
    pub(crate) size_bytes: u64,
    /// Whether an existing volume of that name was restored from that state. Release 0.5 did not
    /// record it.
    pub(crate) has_same_data: Option<bool>,
    /// The stored schedules that the volume can take over.
    pub(crate) schedules: Result<Vec<InitialSetting>, ErrorBody>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// The volume is a standby of the stored volume already, and gets the settings that it lacks.
    Follows { lacking: SettingsPatch },
    /// An earlier request has restored the same state. The volume may have lost its reservation since.
    Repeated { lacking: SettingsPatch, is_thinned: bool },
    /// The volume keeps its contents in a snapshot, and becomes a standby. These commands then give it
    /// its settings.
    Demote { volume: VolumeId, commands: Vec<Command> },
    /// A new volume gets the data.
    Create { request: Box<Request>, reservation: Reservation },
}

/// What becomes of the source's reserved space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reservation {
    None,
    /// The volume is created thin and then claims its space, so that a shortage cannot stop a restore.
    Afterwards,
    /// A standby has none, because each of its markers would need the free space for a snapshot.
    Dropped,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("give at most one of a backup, a time and standby")]
    SeveralStates,
    #[error("only a standby can overwrite a volume; restore under another name")]
    Overwrite,
    #[error("a failback has no preview")]
    FailbackPreview,
    #[error("a failback cannot change the spread group or the reservation")]
    FailbackPlacement,
    #[error("{} is in the future; check the time zone", format_time(*.0))]
    Future(u64),
    #[error("the volume must have at least the {0} bytes of its source")]
    TooSmall(u64),
    #[error("a volume named {name} exists")]
    Exists { name: VolumeName, could_overwrite: bool },
    #[error("a volume named {0} exists, and has another number of stripes")]
    OtherStripes(VolumeName),
    #[error("volume {0} is the primary of these backups")]
    Primary(VolumeName),
    #[error("volume {0} has another sector size than its source")]
    OtherSectors(VolumeName),
    #[error(transparent)]
    Volume(#[from] creation::Refusal),
    #[error(transparent)]
    Schedule(ErrorBody),
}

impl From<BadSetting> for Refusal {
    fn from(bad: BadSetting) -> Self {
        Self::Volume(bad.into())
    }
}

impl Refusal {
    /// The API's answer, with its code and its remedy.
    pub(super) fn answer(self, cluster: &Cluster) -> ErrorBody {
        let message = self.to_string();
        let exists = |remedy| conflict(&message, remedy).because(Reason::Exists);
        match self {
            Self::SeveralStates
            | Self::Overwrite
            | Self::FailbackPreview
            | Self::FailbackPlacement
            | Self::Future(_) => invalid(message),
            Self::TooSmall(_) => invalid(message).because(Reason::SmallerThanSource),
            Self::Exists { could_overwrite: true, .. } => {
                exists("choose another name with --as, or give --overwrite")
            }
            Self::Exists { .. } => exists("delete it, or choose another name with --as"),
            Self::OtherStripes(_) => exists("choose another name with --as"),
            Self::Primary(_) => conflict(message, "promote a standby in another cluster first"),
            Self::OtherSectors(_) => conflict(message, "create a new standby instead"),
            Self::Volume(refusal) => refusal.answer(cluster),
            Self::Schedule(error) => error,
        }
    }
}

/// Checks what needs no look at the target.
pub(crate) fn check(request: &RestoreVolume, is_dry_run: bool, now_ms: u64) -> Result<(), Refusal> {
    let states = [request.backup.is_some(), request.at_ms.is_some(), request.standby];
    match request.at_ms {
        _ if is_dry_run && request.overwrite => Err(Refusal::FailbackPreview),
        _ if states.into_iter().filter(|it| *it).count() > 1 => Err(Refusal::SeveralStates),
        _ if request.overwrite && !request.standby => Err(Refusal::Overwrite),
        Some(at_ms) if at_ms > now_ms => Err(Refusal::Future(at_ms)),
        _ => Ok(()),
    }
}

pub(crate) fn plan(request: &RestoreVolume, facts: &Facts<'_>) -> Result<Step, Refusal> {
    let Some(held) = facts.catalogue.by_name(&facts.name) else { return create(request, facts) };
    let follows =
        held.is_standby() && held.inflow().is_some_and(|it| it.repository == facts.repository);
    if request.stripes.is_some_and(|count| count != held.id.stripe_count()) {
        Err(Refusal::OtherStripes(held.name.clone()))
    } else if request.standby && follows {
        Ok(Step::Follows { lacking: lacking(request, facts, held)? })
    } else if is_repeated(request, facts, held) {
        // Either a crash has interrupted the first request, or the user has made the volume thin.
        let is_thinned = settings(request, facts)?.reserve && !held.settings.reserve;
        Ok(Step::Repeated { lacking: lacking(request, facts, held)?, is_thinned })
    } else if request.overwrite {
        demote(request, facts, held)
    } else {
        Err(Refusal::Exists { name: held.name.clone(), could_overwrite: request.standby })
    }
}

/// The settings of a repeated request that the first one may not have set.
fn lacking(
    request: &RestoreVolume,
    facts: &Facts<'_>,
    held: &Volume,
) -> Result<SettingsPatch, Refusal> {
    let asked = resolve(&request.settings, &held.settings)?;
    let mut differing = SettingsPatch::between(&held.settings, &asked);
    let exists = |_| Refusal::Exists { name: held.name.clone(), could_overwrite: false };
    // A failback takes several entries, so its repetition may have to complete it.
    if !request.overwrite {
        creation::check_completion(held, &differing, facts.catalogue.feature_level())
            .map_err(exists)?;
    }
    Ok(creation::take_lacking(&mut differing, &held.settings))
}

/// What the volume records as its source.
fn description(request: &RestoreVolume, facts: &Facts<'_>) -> String {
    let state = request.backup.clone().or(request.at_ms.map(|at_ms| at_ms.to_string()));
    let suffix = state.map(|it| format!("@{it}")).unwrap_or_default();
    format!("{}/{}{suffix}", facts.target, facts.repository)
}

/// Whether `held` is the result of the same request. This compares the restored state too, because
/// the newest state changes over time and the name of a deleted backup can be reused.
fn is_repeated(request: &RestoreVolume, facts: &Facts<'_>, held: &Volume) -> bool {
    !request.standby
        && !held.is_standby()
        && held.backups.restored_from == Some(description(request, facts))
        && (request.at_ms.is_some() || facts.has_same_data.unwrap_or(request.backup.is_some()))
}

fn create(request: &RestoreVolume, facts: &Facts<'_>) -> Result<Step, Refusal> {
    let (extras, stored) = (schedules_and_protection(request, facts)?, &facts.stored);
    let size_bytes = request.size_bytes.unwrap_or(facts.size_bytes);
    if size_bytes < facts.size_bytes {
        return Err(Refusal::TooSmall(facts.size_bytes));
    }
    let mut settings = settings(request, facts)?;
    let reservation = match (std::mem::take(&mut settings.reserve), request.standby) {
        (false, _) => Reservation::None,
        (true, false) => Reservation::Afterwards,
        (true, true) => Reservation::Dropped,
    };
    let create = CreateVolume {
        name: facts.name.to_string(),
        size_bytes,
        logical_block_bytes: Some(stored.logical_block_bytes),
        stripes: request.stripes.or(stored.stripes),
        near: request.near.clone(),
        encrypted: request.encrypted.unwrap_or(stored.encrypted),
        allow_degraded: true,
        source: None,
        settings: VolumePatch { reserve: None, ..request.settings.clone() },
    };
    let (target, repository) = (facts.target.clone(), facts.repository);
    let from = description(request, facts);
    let source = match request.standby {
        true => VolumeSource::Standby(target, repository, from),
        false => VolumeSource::Restore { target, repository, point: facts.point.clone(), from },
    };
    let request =
        Request { name: facts.name.clone(), create, inherited: Some(settings), source, extras };
    Ok(Step::Create { request: Box::new(request), reservation })
}

/// Plans a failback. The volume keeps its replicas, and so the settings that place them.
fn demote(request: &RestoreVolume, facts: &Facts<'_>, held: &Volume) -> Result<Step, Refusal> {
    let extras = schedules_and_protection(request, facts)?;
    if facts.primary == Some(held.id) {
        return Err(Refusal::Primary(held.name.clone()));
    }
    if held.logical_block_bytes != facts.stored.logical_block_bytes {
        return Err(Refusal::OtherSectors(held.name.clone()));
    }
    if let Some(attached) = held.attached {
        return Err(Refusal::Volume(Rejected::Attached(held.reported_node(attached)).into()));
    }
    if request.settings.spread_group.is_some() || request.settings.reserve.is_some() {
        return Err(Refusal::FailbackPlacement);
    }
    // A stored setting that has its default leaves the volume's own in place, except for the limits.
    let (inherited, mut base) = (inherited(request, facts)?, held.settings.clone());
    SettingsPatch::between(&VolumeSettings::new(1, None), &inherited).apply_to(&mut base);
    base.qos = facts.stored.qos.map_or(base.qos, |_| inherited.qos);
    let mut patch = SettingsPatch::between(&held.settings, &resolve(&request.settings, &base)?);
    (patch.counts, patch.rules, patch.spread_group, patch.reserve) = Default::default();
    let change = Command::ChangeSettings { volume: held.id, patch: Box::new(patch) };
    facts.catalogue.clone().apply(&change).map_err(creation::Refusal::from)?;
    let extras = extras.into_iter().map(|it| it.command(held.id, held.settings.replicas));
    Ok(Step::Demote { volume: held.id, commands: [change].into_iter().chain(extras).collect() })
}

/// The stored settings that the volume inherits, with those of the request.
fn settings(request: &RestoreVolume, facts: &Facts<'_>) -> Result<VolumeSettings, BadSetting> {
    resolve(&request.settings, &inherited(request, facts)?)
}

fn inherited(request: &RestoreVolume, facts: &Facts<'_>) -> Result<VolumeSettings, BadSetting> {
    let Facts { catalogue, stored, .. } = facts;
    let is_replacement = facts.name.as_str() == stored.name;
    let copy = CopyKind::Restore { is_replacement, with_labels: request.with_schedules };
    let inherited = from_stored(stored)?.inherited_by(copy);
    // A restore must work at any level. Only a lost reservation is worth a notice, so that is tried.
    let mut inherited = VolumeSettings {
        reserve: inherited.reserve,
        ..inherited.known_at(catalogue.feature_level())
    };
    // A minimum that equals the default is restored as a default, so that it suits the new count and a
    // cluster that is still small.
    let usual = default_minimum(stored.replicas, stored.replicas.into());
    inherited.min_replicas.take_if(|it| *it == usual && catalogue.defaults_to_two_copies());
    Ok(inherited)
}

fn schedules_and_protection(
    request: &RestoreVolume,
    facts: &Facts<'_>,
) -> Result<Vec<InitialSetting>, Refusal> {
    if !request.with_schedules {
        return Ok(Vec::new());
    }
    let mut all = facts.schedules.clone().map_err(Refusal::Schedule)?;
    // A standby takes the protection over when it is promoted.
    if !request.standby && facts.catalogue.writable_target(&facts.target).is_ok() {
        let keep_s = facts.stored.protection_keep_s;
        all.extend(keep_s.map(|keep_s| InitialSetting::Protection(facts.target.clone(), keep_s)));
    }
    Ok(all)
}
