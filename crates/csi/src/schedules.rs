//! Parses the snapshot and backup schedules of a storage class.

use crate::{ids::is_name, parameters::refused};
use holdfast_api::types::SetSchedule;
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
    let parse = |entry: &str| {
        let (name, rest) = entry.trim().split_once('=')?;
        let (interval, keep) = rest.split_once('/')?;
        (is_name(name) && prefix.len() + name.len() <= NAME_MAX).then_some(SetSchedule {
            name: format!("{prefix}{name}"),
            interval_s: seconds(interval)?,
            keep: keep.parse().ok().filter(|keep| *keep > 0)?,
        })
    };
    let all: Vec<_> = text.split(',').map(parse).collect::<Option<_>>().ok_or_else(|| {
        refused(parameter, text, "a list of NAME=INTERVAL/KEEP, such as hourly=1h/24,daily=1d/30")
    })?;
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

/// Parses a duration of whole seconds, up to a year. It refuses `M`, which means months to
/// humantime but is more likely a typo for minutes.
pub(crate) fn seconds(text: &str) -> Option<u64> {
    let duration = humantime::parse_duration(text).ok().filter(|_| !text.contains('M'))?;
    let is_valid =
        duration.subsec_nanos() == 0 && (1..=DURATION_S_MAX).contains(&duration.as_secs());
    is_valid.then_some(duration.as_secs())
}
