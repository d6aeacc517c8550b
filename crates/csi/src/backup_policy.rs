//! The parameters of a storage class that give its volumes backups and continuous protection.

use crate::{
    ids::is_name,
    parameters::refused,
    schedules::{self, seconds},
};
use holdfast_api::types::{ProtectVolume, SetBackupSchedule, SetSchedule};
use std::collections::HashMap;
use tonic::Status;

const TARGET: &str = "backupTarget";
const SCHEDULES: &str = "backupSchedules";
const RETENTION: &str = "protectionRetention";
/// The names of these parameters.
pub(crate) const NAMES: [&str; 3] = [TARGET, SCHEDULES, RETENTION];

/// The catalogue's limit on the backups that a volume's schedules keep.
const KEEP_MAX: u64 = 2000;

/// How the volumes of a class are backed up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BackupPolicy {
    pub(crate) target: String,
    pub(crate) schedules: Vec<SetBackupSchedule>,
    pub(crate) protection: Option<ProtectVolume>,
}

impl BackupPolicy {
    /// Returns the policy among a class's parameters, if there is one.
    pub(crate) fn of(parameters: &HashMap<String, String>) -> Result<Option<Self>, Status> {
        let [target, schedules, retention] = NAMES.map(|name| parameters.get(name));
        let target = target.map(|it| holdfast_values::trim(it).to_owned());
        let target = match (target.as_ref(), schedules.or(retention)) {
            (None, None) => return Ok(None),
            (Some(target), Some(_)) if is_name(target) => target,
            (Some(target), Some(_)) => return Err(refused(TARGET, target, "a target's name")),
            _ => {
                return Err(Status::invalid_argument(format!(
                    "backups need the parameter {TARGET} together with {SCHEDULES}, {RETENTION} or \
                     both"
                )));
            }
        };
        let protect = |text: &String| {
            seconds(RETENTION, text).map(|keep_s| ProtectVolume { target: target.clone(), keep_s })
        };
        Ok(Some(Self {
            target: target.clone(),
            schedules: schedules.map_or(Ok(Vec::new()), |text| parse_schedules(target, text))?,
            protection: retention.map(protect).transpose()?,
        }))
    }
}

fn parse_schedules(target: &str, text: &str) -> Result<Vec<SetBackupSchedule>, Status> {
    let to_target = |SetSchedule { name, interval_s, keep }| SetBackupSchedule {
        name,
        target: target.to_owned(),
        interval_s,
        keep,
    };
    Ok(schedules::parse(SCHEDULES, text, "", KEEP_MAX)?.into_iter().map(to_target).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(pairs: &[(&str, &str)]) -> Result<Option<BackupPolicy>, Status> {
        BackupPolicy::of(&pairs.iter().map(|&(name, value)| (name.into(), value.into())).collect())
    }

    #[test]
    fn a_policy_is_parsed_or_refused_by_name() {
        let target = (TARGET, "offsite");
        let full = [target, (SCHEDULES, "hourly=1h/24, daily=1d/30"), (RETENTION, "7d")];
        let found = policy(&full).unwrap().unwrap();
        let shown: Vec<_> =
            found.schedules.iter().map(|it| (&*it.name, it.interval_s, it.keep)).collect();
        assert_eq!(shown, [("hourly", 3600, 24), ("daily", 86_400, 30)]);
        assert_eq!(found.protection.unwrap().keep_s, 7 * 86_400);
        assert_eq!(policy(&[]).unwrap(), None);

        let schedules = ["", "1h/2", "a=1h", "a=1h/0", "A=1h/2", "a=1h/2,a=1d/2", "a=1h/2001"];
        let retentions = ["7", "0s", "10M", "400d", "1500ms"];
        let bad = schedules.map(|it| (SCHEDULES, it)).into_iter();
        for bad in bad.chain(retentions.map(|it| (RETENTION, it))) {
            assert!(policy(&[target, bad]).unwrap_err().message().contains(bad.0), "{bad:?}");
        }
        for incomplete in [&full[..1], &full[1..]] {
            assert!(policy(incomplete).unwrap_err().message().contains(TARGET));
        }
    }
}
