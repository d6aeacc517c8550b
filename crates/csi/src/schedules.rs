//! Parses the snapshot and backup schedules of a storage class.

use crate::{
    ids::is_name,
    parameters::{invalid, refused},
};
use holdfast_api::types::SetSchedule;
use holdfast_values::{duration, list, trim};
use std::collections::BTreeSet;
use tonic::Status;

/// Begins the names of a class's snapshot schedules, whose snapshots are deleted with the volume.
pub(crate) const SNAPSHOT_PREFIX: &str = holdfast_api::types::CLASS_SCHEDULE_PREFIX;

// The catalogue has the same limits, but could apply them only after the volume has been created.
pub(crate) const SNAPSHOTS_MAX: u64 = 1000;
const DURATION_S_MAX: u64 = 366 * 86_400;
const SCHEDULES_MAX: usize = 8;
const NAME_MAX: usize = 47;

/// Parses the list of `NAME=INTERVAL/KEEP` in a parameter, and puts `prefix` before each name.
pub(crate) fn parse(
    parameter: &str,
    text: &str,
    prefix: &str,
    keep_max: u64,
) -> Result<Vec<SetSchedule>, Status> {
    let form = "a list of NAME=INTERVAL/KEEP, such as hourly=1h/24,daily=1d/30";
    let malformed = || refused(parameter, text, form);
    let mut all = Vec::new();
    for entry in list::items(text) {
        let (name, rest) = entry.split_once('=').ok_or_else(malformed)?;
        let (interval, keep) = rest.split_once('/').ok_or_else(malformed)?;
        let (name, keep) = (trim(name), trim(keep).parse::<u32>().map_err(|_| malformed())?);
        if !is_name(name) || prefix.len() + name.len() > NAME_MAX || keep == 0 {
            return Err(malformed());
        }
        let interval_s = seconds(parameter, interval)?;
        all.push(SetSchedule { name: format!("{prefix}{name}"), interval_s, keep });
    }
    if all.is_empty() {
        return Err(malformed());
    }
    let names: BTreeSet<_> = all.iter().map(|it| &it.name).collect();
    let kept: u64 = all.iter().map(|it| u64::from(it.keep)).sum();
    if names.len() < all.len() || all.len() > SCHEDULES_MAX || kept > keep_max {
        let wanted = format!(
            "at most {SCHEDULES_MAX} schedules with different names, which together keep at most \
             {keep_max}"
        );
        return Err(refused(parameter, text, &wanted));
    }
    Ok(all)
}

/// Parses a duration of whole seconds, up to a year.
pub(crate) fn seconds(parameter: &str, text: &str) -> Result<u64, Status> {
    match duration::positive_seconds(text) {
        Ok(seconds) if seconds <= DURATION_S_MAX => Ok(seconds),
        Ok(_) => Err(refused(parameter, text, "a duration of up to a year, such as 7d")),
        Err(cause) => Err(invalid(parameter, &cause)),
    }
}
