//! The stored form of a [`Volume`]: for each stripe, one flat list of tagged fields
//! (`docs/format/meta.md`).
//!
//! The rules of [`fields!`](crate::record::fields) apply. That macro does not fit here, because a
//! volume groups its fields differently from their stored form.

use super::{
    BackupState, TargetRecord, ViewJobs, Volume, VolumeRole, VolumeSettings,
    settings::FIRST_NEW_TAG,
};
use crate::{
    CloneOrigin, Inflow, Schedules, Stripe, StripeRef, TargetName, VolumeName,
    raft::snapshot::DecodeError,
    record::{self, Records, Stored, value, write_optional, write_value},
};
use std::collections::BTreeMap;

type ByTarget<T> = BTreeMap<TargetName, T>;

impl Stored for Volume {
    fn write_records(&self, out: &mut Vec<u8>, tag: u16) {
        let mut repeated = None;
        for stripe in self.stripes() {
            let volume = match stripe.id == self.lowest_stripe().id {
                true => self,
                false => repeated.get_or_insert_with(|| self.repeated_fields()),
            };
            record::write(out, tag, |out| volume.write(stripe, out));
        }
    }

    fn record_count(&self) -> usize {
        self.stripes.len()
    }
}

impl Volume {
    /// The fields that release 0.7 expects in the record of every stripe. The others are stored only
    /// with the lowest.
    fn repeated_fields(&self) -> Self {
        let VolumeSettings { replicas, min_replicas, ref rules, keep_local, qos, .. } =
            self.settings;
        let counts = VolumeSettings::new(replicas, min_replicas);
        let initial = VolumeRole::initial(&self.name);
        Self {
            role: if self.is_retained() { VolumeRole::Retained } else { initial },
            settings: VolumeSettings { rules: rules.clone(), keep_local, qos, ..counts },
            attachment_generation: self.attachment_generation,
            maintenance_node: self.maintenance_node,
            engine_move: self.engine_move,
            shared_attachments: self.shared_attachments.clone(),
            wrapped_key: self.wrapped_key.clone(),
            trash_version: self.trash_version,
            ..self.summary().into()
        }
    }

    /// Appends the fields of the lowest stripe's record.
    #[cfg(test)]
    pub(crate) fn write_lowest(&self, out: &mut Vec<u8>) {
        self.write(self.lowest_stripe(), out);
    }

    fn write(&self, stripe: StripeRef<'_>, out: &mut Vec<u8>) {
        let targets = &self.backups.targets;
        write_value(out, 1, &stripe.id);
        write_value(out, 2, &self.name);
        write_value(out, 3, &self.size_bytes);
        write_value(out, 4, &self.logical_block_bytes);
        write_value(out, 5, &stripe.history);
        write_value(out, 6, &self.epoch);
        write_value(out, 7, &self.attached);
        write_value(out, 8, &stripe.set);
        write_value(out, 9, &self.settings.replicas);
        write_value(out, 10, &stripe.min_replicas);
        write_value(out, 11, &self.phase);
        write_optional(out, 12, &self.maintenance_node);
        write_optional(out, 13, &self.relays);
        write_optional(out, 14, &self.engine_move);
        write_optional(out, 15, &self.reservations);
        write_optional(out, 16, &stripe.unconfirmed);
        self.settings.write(out, 17..=17);
        write_optional(out, 18, &stripe.replica_moves);
        write_optional(out, 19, &self.attachment_generation);
        write_optional(out, 20, &self.shared_attachments);
        self.settings.write(out, 21..=21);
        write_optional(out, 22, &self.wrapped_key);
        write_optional(out, 23, &self.readers);
        write_optional(out, 24, &stripe.origin());
        write_optional(out, 25, &self.key_owner);
        write_optional(out, 27, &self.revert);
        write_optional(out, 28, &self.reverted_to);
        write_optional(out, 29, &self.snapshots_unchecked);
        write_optional(out, 30, &self.schedules.snapshots);
        self.settings.write(out, 31..=31);
        write_optional(out, 32, &self.jobs.backups);
        write_optional(out, 33, &column(targets, |it| Some((it.uploaded_ms, &it.error))));
        write_optional(out, 34, &self.schedules.backups);
        write_optional(out, 35, &self.backups.protection);
        write_optional(out, 37, &self.backups.repositories);
        write_optional(out, 38, &self.backups.restored_from);
        self.settings.write(out, 39..=39);
        write_optional(out, 40, &self.inflow_guard());
        write_optional(out, 41, &self.backups.copied);
        write_optional(out, 42, &stripe.doubts);
        write_optional(out, 43, &stripe.confirmed_rank);
        write_optional(out, 44, &column(targets, |it| it.check.as_ref()));
        write_optional(out, 48, &self.schedules.options);
        write_optional(out, 49, &self.schedules.drills);
        write_optional(out, 50, &column(targets, |it| it.drill.as_ref()));
        write_optional(out, 51, &self.jobs.drill);
        self.settings.write(out, 56..=56);
        write_optional(out, 57, &self.nvme_paths);
        write_optional(out, 58, &self.trash_entry());
        write_optional(out, 59, &self.trash_version);
        write_optional(out, 60, &column(targets, |it| it.listing));
        write_optional(out, 64, &self.settings.min_replicas.is_none());
        write_optional(out, 65, &self.backups.is_protection_confirmed);
        write_optional(out, 66, &self.nvme_ids_from);
        write_optional(out, 67, &self.backups.copy_origin);
        write_optional(out, 68, &self.jobs.is_copied);
        write_optional(out, 69, &self.backups.branch);
        write_optional(out, 70, &self.backups.epoch_offset);
        self.settings.write(out, 71..=71);
        self.settings.write(out, 80..=81);
        write_optional(out, 84, &self.restricted_users);
        write_optional(out, 90, &stripe.given_up);
        write_optional(out, 91, &self.backups.spared);
        let jobs = column(targets, |it| Some(&it.recent_jobs).filter(|it| !it.is_empty()));
        write_optional(out, 93, &jobs);
        let lines = column(targets, |it| Some(&it.other_lines).filter(|it| !it.is_empty()));
        write_optional(out, 94, &lines);
        write_optional(out, 26, &self.keeps_only_snapshots());
        write_optional(out, 36, &self.unfinished_inflow());
        self.settings.write(out, FIRST_NEW_TAG..);
    }

    /// Reads one record, as a volume with only that stripe.
    pub(crate) fn read(payload: &[u8]) -> Result<Self, DecodeError> {
        let mut records = Records::parse(payload)?;
        let name = value(records.one(2)?)?;
        let stripe = Stripe {
            id: value(records.one(1)?)?,
            history: value(records.one(5)?)?,
            set: value(records.one(8)?)?,
            min_replicas: value(records.one(10)?)?,
            unconfirmed: records.optional(16)?,
            replica_moves: records.optional(18)?,
            doubts: records.optional(42)?,
            confirmed_rank: records.optional(43)?,
            given_up: records.optional(90)?,
        };
        let has_default_minimum: bool = records.optional(64)?;
        let min_replicas = (!has_default_minimum).then_some(stripe.min_replicas);
        let counts = VolumeSettings::new(value(records.one(9)?)?, min_replicas);
        let volume = Self {
            id: stripe.id.volume(),
            stripes: vec![stripe],
            role: read_role(&name, &mut records)?,
            name,
            size_bytes: value(records.one(3)?)?,
            logical_block_bytes: value(records.one(4)?)?,
            epoch: value(records.one(6)?)?,
            attached: value(records.one(7)?)?,
            settings: counts.read(&mut records)?,
            phase: value(records.one(11)?)?,
            maintenance_node: records.optional(12)?,
            relays: records.optional(13)?,
            engine_move: records.optional(14)?,
            reservations: records.optional(15)?,
            attachment_generation: records.optional(19)?,
            shared_attachments: records.optional(20)?,
            restricted_users: records.optional(84)?,
            wrapped_key: records.optional(22)?,
            readers: records.optional(23)?,
            origin: records.optional::<Option<_>>(24)?.map(CloneOrigin::whole),
            key_owner: records.optional(25)?,
            revert: records.optional(27)?,
            reverted_to: records.optional(28)?,
            snapshots_unchecked: records.optional(29)?,
            trash_version: records.optional(59)?,
            nvme_paths: records.optional(57)?,
            nvme_ids_from: records.optional(66)?,
            schedules: Schedules {
                snapshots: records.optional(30)?,
                backups: records.optional(34)?,
                options: records.optional(48)?,
                drills: records.optional(49)?,
            },
            backups: BackupState {
                targets: read_targets(&mut records)?,
                protection: records.optional(35)?,
                is_protection_confirmed: records.optional(65)?,
                repositories: records.optional(37)?,
                restored_from: records.optional(38)?,
                copied: records.optional(41)?,
                spared: records.optional(91)?,
                copy_origin: records.optional(67)?,
                branch: records.optional(69)?,
                epoch_offset: records.optional(70)?,
            },
            jobs: ViewJobs {
                backups: records.optional(32)?,
                drill: records.optional(51)?,
                is_copied: records.optional(68)?,
            },
        };
        records.finish("Volume").map(|()| volume)
    }
}

/// One field of every target's record, which is stored under a tag of its own.
fn column<'a, T>(
    targets: &'a ByTarget<TargetRecord>,
    field: impl Fn(&'a TargetRecord) -> Option<T>,
) -> BTreeMap<&'a TargetName, T> {
    targets.iter().filter_map(|(name, record)| Some((name, field(record)?))).collect()
}

fn read_targets(records: &mut Records<'_>) -> Result<ByTarget<TargetRecord>, DecodeError> {
    let results: ByTarget<_> = records.optional(33)?;
    let mut checks: ByTarget<_> = records.optional(44)?;
    let mut drills: ByTarget<_> = records.optional(50)?;
    let mut listings: ByTarget<_> = records.optional(60)?;
    let mut jobs: ByTarget<_> = records.optional(93)?;
    let mut lines: ByTarget<_> = records.optional(94)?;
    let join = |(name, (uploaded_ms, error))| {
        let (check, drill) = (checks.remove(&name), drills.remove(&name));
        let listing = listings.remove(&name);
        let recent_jobs = jobs.remove(&name).unwrap_or_default();
        let other_lines = lines.remove(&name).unwrap_or_default();
        (name, TargetRecord { uploaded_ms, error, check, drill, listing, recent_jobs, other_lines })
    };
    Ok(results.into_iter().map(join).collect())
}

/// A snapshot view has no tag, because its name identifies it.
fn read_role(name: &VolumeName, records: &mut Records<'_>) -> Result<VolumeRole, DecodeError> {
    let is_retained: bool = records.optional(26)?;
    let inflow: Option<Inflow> = records.optional(36)?;
    let guard = records.optional(40)?;
    let role = match inflow {
        _ if is_retained => VolumeRole::Retained,
        Some(inflow) => VolumeRole::with(inflow, guard),
        None => VolumeRole::initial(name),
    };
    Ok(match records.optional(58)? {
        Some(entry) => VolumeRole::Trashed(entry, Box::new(role)),
        None => role,
    })
}
