//! The parameters of storage classes and snapshot classes.

use crate::{
    backup_policy::{self, BackupPolicy},
    capability::VolumeUsageMode,
    ids::is_name,
    longhorn,
    schedules::{self, SNAPSHOT_PREFIX, SNAPSHOTS_MAX},
};
use holdfast_api::types::{SetSchedule, VolumePatch, VolumeStatus, ZoneRule};
use holdfast_device::Fs;
use holdfast_values::{duration, is_keyword, list, size, trim};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use tonic::Status;

/// The prefix of the parameters that the orchestrator adds.
const SIDECAR_PREFIX: &str = "csi.storage.k8s.io/";
/// The parameters that a class accepts. `MUTABLE` lists those that can be changed later.
const KNOWN: &str = "replicas, minReplicas, tags, zones, local, blockSize, mkfsOptions, encryption, \
                     nfsOptions, snapshotSchedules, backupTarget, backupSchedules, protectionRetention, \
                     maxIops, maxBandwidth, burstSeconds, weight, stripes, crossZoneReads, reserve, trash, \
                     atomicPages";
const MUTABLE: &str = "replicas, minReplicas, tags, zones, local, maxIops, maxBandwidth, burstSeconds, weight, \
     crossZoneReads, reserve";
/// The parameter and volume context key that holds options for `mkfs`.
pub(crate) const MAKE_OPTIONS: &str = "mkfsOptions";
/// The parameter and volume context key that asks for a file system whose pages never tear.
const ATOMIC_PAGES: &str = "atomicPages";
/// Further options for the nodes' mounts of a ReadWriteMany file system.
pub(crate) const NFS_OPTIONS: &str = "nfsOptions";
/// The parameter and volume context key that names an [`Encryption`].
pub(crate) const ENCRYPTION: &str = "encryption";

/// The parameters of a storage class, or of a class of attributes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Parameters {
    pub(crate) settings: VolumePatch,
    pub(crate) block_bytes: Option<u32>,
    pub(crate) stripes: Option<u8>,
    pub(crate) encryption: Encryption,
    pub(crate) snapshot_schedules: Vec<SetSchedule>,
    pub(crate) backups: Option<BackupPolicy>,
    /// Whether the volume is deleted for good, whatever the cluster's default is.
    pub(crate) bypasses_trash: bool,
    /// The namespace and the name of the volume's claim, if the provisioner passes them.
    pub(crate) claim: Option<(String, String)>,
    /// The volume context, which the orchestrator stores and passes to nodes that stage the volume.
    pub(crate) context: HashMap<String, String>,
}

impl Parameters {
    /// Parses the parameters of a new volume. Those in `changeable` override those in `fixed`.
    pub(crate) fn of_new(
        fixed: &HashMap<String, String>,
        changeable: &HashMap<String, String>,
    ) -> Result<Self, Status> {
        longhorn::check(fixed)?;
        let of_claim = |field: &str| fixed.get(&format!("{SIDECAR_PREFIX}pvc/{field}")).cloned();
        let claim = of_claim("namespace").zip(of_claim("name"));
        let mut found = Self { backups: BackupPolicy::of(fixed)?, claim, ..Self::default() };
        for (name, value) in fixed.iter().filter(|(name, _)| !name.starts_with(SIDECAR_PREFIX)) {
            match name.as_str() {
                "stripes" => found.stripes = Some(number(name, value)?),
                "blockSize" => found.block_bytes = Some(quantity(name, value, size::bytes)?),
                // The chart's value and `volume delete` turn the trash off with `none`.
                "trash" => {
                    found.bypasses_trash = is_keyword(value, "none") || !switch(name, value)?
                }
                "snapshotSchedules" => {
                    found.snapshot_schedules =
                        schedules::parse(name, value, SNAPSHOT_PREFIX, SNAPSHOTS_MAX)?;
                }
                // Readers of the context compare this value literally.
                ENCRYPTION => drop(found.context.insert(name.clone(), keyword(value))),
                ATOMIC_PAGES => {
                    found.context.insert(name.clone(), switch(name, value)?.to_string());
                }
                MAKE_OPTIONS | NFS_OPTIONS => {
                    drop(found.context.insert(name.clone(), value.clone()))
                }
                _ if backup_policy::NAMES.contains(&name.as_str()) => {}
                _ if found.change(name, value)? => {}
                _ => return Err(unknown(name, KNOWN)),
            }
        }
        found.encryption = Encryption::of(&found.context)?;
        if found.encryption == Encryption::Holdfast {
            // Staging does not depend on this value, and a driver before 0.8 would refuse it.
            found.context.remove(ENCRYPTION);
        }
        found.with(changeable)
    }

    /// Parses the mutable parameters of an existing volume.
    pub(crate) fn of_change(changeable: &HashMap<String, String>) -> Result<Self, Status> {
        Self::default().with(changeable)
    }

    fn with(mut self, changeable: &HashMap<String, String>) -> Result<Self, Status> {
        for (name, value) in changeable {
            if !self.change(name, value)? {
                return Err(unknown(name, MUTABLE));
            }
        }
        Ok(self)
    }

    /// Applies a mutable parameter, or returns false if `name` is not one.
    fn change(&mut self, name: &str, value: &str) -> Result<bool, Status> {
        let set = &mut self.settings;
        match name {
            "replicas" => set.replicas = Some(number(name, value)?),
            "minReplicas" => set.min_replicas = Some(number(name, value)?),
            "maxIops" if is_keyword(value, "none") => set.qos.max_iops = Some(0),
            "maxIops" => set.qos.max_iops = Some(number(name, value)?),
            "maxBandwidth" => set.qos.max_bytes_per_s = Some(quantity(name, value, size::limit)?),
            "burstSeconds" => {
                set.qos.burst_seconds = Some(quantity(name, value, duration::seconds)?)
            }
            "weight" => set.qos.weight = Some(number(name, value)?),
            "crossZoneReads" => set.qos.cross_zone_reads = Some(switch(name, value)?),
            "reserve" => set.reserve = Some(switch(name, value)?),
            "local" => set.local = Some(switch(name, value)?),
            "tags" => set.tags = Some(BTreeSet::from_iter(list::tags(value)).into_iter().collect()),
            "zones" if is_keyword(value, "soft") => set.zones = Some(ZoneRule::Soft),
            "zones" if is_keyword(value, "hard") => set.zones = Some(ZoneRule::Hard),
            "zones" => return Err(refused(name, value, "soft or hard")),
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Returns the first setting in which the volume differs from these parameters.
    pub(crate) fn differs(&self, volume: &VolumeStatus) -> Option<&'static str> {
        let (settings, placement) = (&self.settings, &volume.placement);
        // A volume starts with a lower minimum in a cluster that is too small for the requested one.
        let is_other_minimum = |it: u8| {
            it < volume.min_replicas
                || it > volume.min_replicas
                    && volume.by_stripe().all(|stripe| stripe.replicas.len() >= usize::from(it))
        };
        let differences = [
            (
                "number of replicas",
                settings.replicas.is_some_and(|it| it != volume.replicas_wanted),
            ),
            ("minReplicas", settings.min_replicas.is_some_and(is_other_minimum)),
            ("stripes", self.stripes.is_some_and(|it| it != volume.stripes.unwrap_or(1))),
            (ENCRYPTION, self.encryption.is_missing_from(volume)),
            ("tags", settings.tags.as_ref().is_some_and(|it| *it != placement.tags)),
            ("zones", settings.zones.is_some_and(|it| it != placement.zones)),
            ("block size", self.block_bytes.is_some_and(|it| it != volume.logical_block_bytes)),
        ];
        differences.into_iter().find_map(|(what, differs)| differs.then_some(what))
    }
}

/// The options for `mkfs` in a volume's context.
pub(crate) fn make_options(context: &HashMap<String, String>) -> Vec<String> {
    let options = context.get(MAKE_OPTIONS).map_or("", String::as_str);
    options.split_whitespace().map(str::to_owned).collect()
}

/// Whether a volume's context asks for atomic pages. That has no effect on a raw block device.
///
/// # Errors
/// It asks for them, but the volume is used with a file system that cannot keep pages whole.
pub(crate) fn atomic_pages(
    context: &HashMap<String, String>,
    usage: &VolumeUsageMode,
) -> Result<bool, Status> {
    let is_wanted = context.get(ATOMIC_PAGES).map_or(Ok(false), |it| switch(ATOMIC_PAGES, it))?;
    let may_tear =
        usage.share().is_some() || usage.files.as_ref().is_some_and(|it| it.fs != Fs::Ext4);
    if is_wanted && may_tear {
        return Err(Status::invalid_argument(format!(
            "{ATOMIC_PAGES} needs ext4 that is not ReadWriteMany; use another storage class"
        )));
    }
    Ok(is_wanted)
}

/// The parameters of a snapshot class or a group snapshot class.
#[derive(Debug, Default)]
pub(crate) struct SnapshotParameters {
    /// The backup target, if the class's snapshots are backups.
    pub(crate) target: Option<String>,
    /// Labels that name the Kubernetes object of a snapshot or group, from the sidecar's
    /// parameters.
    pub(crate) labels: BTreeMap<String, String>,
}

impl SnapshotParameters {
    pub(crate) fn of(parameters: &HashMap<String, String>) -> Result<Self, Status> {
        let (mut found, mut is_backup) = (Self::default(), false);
        for (name, value) in parameters {
            match (name.as_str(), keyword(value).as_str()) {
                ("type", kind @ ("snapshot" | "backup")) => is_backup = kind == "backup",
                ("type", _) => return Err(refused(name, value, "snapshot or backup")),
                ("target", _) if is_name(trim(value)) => {
                    found.target = Some(trim(value).to_owned())
                }
                ("target", _) => return Err(refused(name, value, "a backup target's name")),
                _ => {
                    let field = name.strip_prefix(SIDECAR_PREFIX);
                    if let Some((
                        "volumesnapshot" | "volumegroupsnapshot",
                        key @ ("name" | "namespace"),
                    )) = field.ok_or_else(|| unknown(name, "type, target"))?.split_once('/')
                    {
                        found.labels.insert(format!("kubernetes-{key}"), value.clone());
                    }
                }
            }
        }
        if is_backup != found.target.is_some() {
            return Err(Status::invalid_argument(
                "a class of backups needs both parameters `type: backup` and `target: NAME`",
            ));
        }
        Ok(found)
    }
}

/// What encrypts a volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Encryption {
    /// Nothing is requested. A copy of an encrypted volume is encrypted even so.
    #[default]
    None,
    /// The machine that uses the volume, with a passphrase from a Secret.
    Luks,
    /// The volume's engine, with a key that the nodes' wrapping key protects.
    Holdfast,
}

impl Encryption {
    /// Reads a class's parameters or a volume's context. The context can be written by hand, so an
    /// unknown value is an error there too: a typo must not leave the volume unencrypted.
    pub(crate) fn of(settings: &HashMap<String, String>) -> Result<Self, Status> {
        match settings.get(ENCRYPTION).map(String::as_str) {
            None | Some("none") => Ok(Self::None),
            Some("luks") => Ok(Self::Luks),
            Some("holdfast") => Ok(Self::Holdfast),
            Some(other) => Err(refused(ENCRYPTION, other, "holdfast, luks or none")),
        }
    }

    /// Whether the engine should encrypt this volume, but does not.
    pub(crate) fn is_missing_from(self, volume: &VolumeStatus) -> bool {
        self == Self::Holdfast && volume.wrapped_by.is_none()
    }
}

/// Returns whether a volume's context requests LUKS.
pub(crate) fn is_luks(context: &HashMap<String, String>) -> Result<bool, Status> {
    Ok(Encryption::of(context)? == Encryption::Luks)
}

fn keyword(value: &str) -> String {
    trim(value).to_ascii_lowercase()
}

fn switch(name: &str, value: &str) -> Result<bool, Status> {
    holdfast_values::switch(value).map_err(|_| refused(name, value, "true or false"))
}

fn number<T: std::str::FromStr>(name: &str, value: &str) -> Result<T, Status> {
    trim(value).parse().map_err(|_| refused(name, value, "a number"))
}

/// A bare number, or one with a unit that `parse` reads.
fn quantity<T: TryFrom<u64>>(
    name: &str,
    value: &str,
    parse: fn(&str) -> Result<u64, String>,
) -> Result<T, Status> {
    let amount = trim(value).parse::<u64>().or_else(|_| parse(value));
    let amount = amount.map_err(|cause| invalid(name, &cause))?;
    T::try_from(amount).map_err(|_| refused(name, value, "a smaller number"))
}

/// Passes on the refusal of a shared parser.
pub(crate) fn invalid(name: &str, cause: &str) -> Status {
    Status::invalid_argument(format!("parameter {name} is invalid: {cause}"))
}

pub(crate) fn refused(name: &str, value: &str, wanted: &str) -> Status {
    Status::invalid_argument(format!(
        "parameter {name} has the invalid value {value:?}; expected {wanted}"
    ))
}

fn unknown(name: &str, known: &str) -> Status {
    Status::invalid_argument(format!("unknown parameter {name:?}; valid parameters are {known}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(pairs: &[(&str, &str)]) -> HashMap<String, String> {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn parameters_are_read_as_people_type_them() {
        for (name, typed, plain, wrong, cause) in [
            ("maxBandwidth", " 100 MiB/s\n", "100Mi", "1Gbit", "not bits"),
            ("local", "True", "true", "maybe", "true or false"),
            ("reserve", "no\n", "false", "", "true or false"),
            ("trash", "None\n", "false", "24h", "true or false"),
            ("zones", "Hard ", "hard", "strict", "soft or hard"),
            ("encryption", "LUKS\n", "luks", "", "luks or none"),
            ("backupTarget", " t\n", "t", "t u", "name"),
            ("blockSize", "4Ki", "4096", "4,096", "comma"),
            ("burstSeconds", "1 Min", "60", "1M", "minutes or months"),
            ("protectionRetention", "7 Days", "7d", "7", "unit"),
            ("snapshotSchedules", "a = 1H / 2\nb=1d/3,", "a=1h/2,b=1d/3", "a=1/2", "unit"),
            ("backupSchedules", "a=1h 30m/2\r\n", "a=90m/2", "a=1h/2 b=1d/3", "a list of"),
        ] {
            let read = |value: &str| {
                let class = [("backupTarget", "t"), ("protectionRetention", "1d"), (name, value)];
                Parameters::of_new(&map(&class), &map(&[]))
            };
            assert_eq!(read(typed).unwrap(), read(plain).unwrap(), "{name}");
            let error = read(wrong).unwrap_err();
            assert!(error.message().contains(name) && error.message().contains(cause), "{error}");
        }
        let class = SnapshotParameters::of(&map(&[("type", "Backup "), ("target", "t\n")]));
        assert_eq!(class.unwrap().target.as_deref(), Some("t"));
        let tags = |value: &str| Parameters::of_change(&map(&[("tags", value)])).unwrap();
        assert_eq!((tags("a b;c\n"), tags("none")), (tags("a,b,c"), tags("")));
    }

    #[test]
    fn atomic_pages_need_ext4_on_one_node_or_a_raw_device() {
        let ask = |value, fs: Option<Fs>, shared| {
            let class = Parameters::of_new(&map(&[("atomicPages", value)]), &map(&[])).unwrap();
            let files = fs.map(|fs| crate::capability::FilesystemUsage { fs, options: Vec::new() });
            let usage = VolumeUsageMode { shared, read_only: false, single_writer: false, files };
            atomic_pages(&class.context, &usage).ok()
        };
        assert_eq!([ask("True", Some(Fs::Ext4), false), ask("true", None, true)], [Some(true); 2]);
        assert_eq!(
            [ask("true", Some(Fs::Xfs), false), ask("true", Some(Fs::Ext4), true)],
            [None; 2]
        );
        assert_eq!(ask("false", Some(Fs::Xfs), true), Some(false));
    }

    #[test]
    fn invalid_parameters_are_refused_by_name() {
        let good = [("replicas", "2"), ("tags", "ssd, fast"), ("csi.storage.k8s.io/pvc/name", "a")];
        let found = Parameters::of_new(&map(&good), &map(&[("replicas", "3")])).unwrap();
        assert_eq!(found.settings.replicas, Some(3));
        assert_eq!(found.settings.tags, Some(vec!["fast".to_owned(), "ssd".to_owned()]));
        for bad in [
            ("replica", "2"),
            ("replicas", "two"),
            ("zones", "some"),
            ("blockSize", ""),
            ("local", "best-effort"),
            ("snapshotSchedules", "hourly=1h/1001"),
            ("encryption", "true"),
            ("atomicPages", "16k"),
        ] {
            let refused = Parameters::of_new(&map(&[bad]), &map(&[])).unwrap_err();
            assert!(refused.message().contains(bad.0), "{refused}");
        }
        assert!(Parameters::of_change(&map(&[("mkfsOptions", "-m0")])).is_err());
    }
}
