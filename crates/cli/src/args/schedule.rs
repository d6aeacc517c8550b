//! The `schedule` subcommands of snapshots, backups and drills, and `holdfast backup drill …`

use super::{ApiArgs, CallArgs, FromArg, ToArg, snapshot::finite, typed};
use clap::{Args, Subcommand};
use holdfast_meta::VolumeName;
use holdfast_values::{cron, selector, time};
use jiff::civil::Time;
use std::{collections::BTreeMap, str::FromStr, time::Duration};

/// `… schedule …`, where `T` has the options that depend on the action.
#[derive(Debug, Subcommand)]
pub(crate) enum ScheduleCommand<T: Args> {
    /// Add a schedule to a volume or to all volumes with certain labels, or replace it.
    Set {
        /// The volume, or labels that select volumes now and later, such as tier=gold,env=prod.
        #[arg(value_name = "VOLUME|LABELS")]
        scope: Scope,
        /// The schedule: hourly, daily, weekly, monthly, or any other name together with --every,
        /// --at or --cron.
        name: String,
        #[command(flatten)]
        when: WhenArgs,
        #[command(flatten)]
        options: T,
        #[command(flatten)]
        only: super::IfIdArg,
        /// Require that no schedule of this name exists there yet.
        #[arg(long)]
        if_unset: bool,
        #[command(flatten)]
        call: CallArgs,
    },
    /// List schedules.
    List {
        /// Only the schedules of this volume.
        volume: Option<VolumeName>,
        #[command(flatten)]
        call: CallArgs,
    },
    /// Remove a schedule. Its snapshots and backups stay.
    Remove {
        /// The volume, or the labels that the schedule selects.
        // This is parsed later, because a stored selector can have a form that `Scope` refuses.
        #[arg(value_name = "VOLUME|LABELS")]
        scope: String,
        /// The schedule.
        name: String,
        #[command(flatten)]
        api: ApiArgs,
    },
}

/// The times of a schedule.
#[derive(Debug, Args)]
pub(crate) struct WhenArgs {
    /// The time between runs, such as 15m. Intervals start on Mondays at 00:00 UTC.
    #[arg(long, value_name = "TIME", value_parser = finite, conflicts_with_all = ["at", "cron"])]
    pub(crate) every: Option<Duration>,
    /// The time of day. A schedule named weekly runs on Mondays, one named monthly on the first of
    /// the month, and any other daily.
    #[arg(long, value_name = "HH:MM", value_parser = time::of_day, conflicts_with = "cron")]
    pub(crate) at: Option<Time>,
    /// The minute, hour, day, month and weekday, such as "30 2 * * MON-FRI".
    #[arg(long, value_name = "EXPRESSION", value_parser = cron::expression)]
    pub(crate) cron: Option<String>,
    /// The zone of the times and of the retention's periods, such as Europe/Berlin [default: UTC]
    #[arg(long, value_name = "ZONE")]
    pub(crate) time_zone: Option<String>,
}

/// The retention of a schedule.
#[derive(Clone, Copy, Debug, Default, Args)]
#[group(required = true, multiple = true)]
pub(crate) struct KeepArgs {
    /// Keep the newest N. The schedule deletes its snapshots or backups that match no --keep
    /// option.
    #[arg(long, alias = "keep-last", value_name = "N", value_parser = typed::count::<u32>(1..=u32::MAX))]
    pub(crate) keep: Option<u32>,
    /// Keep the newest of each of the last N days that have one.
    #[arg(long, value_name = "N", value_parser = typed::count::<u32>(1..=u32::MAX))]
    pub(crate) keep_daily: Option<u32>,
    /// Keep the newest of each of the last N weeks that have one.
    #[arg(long, value_name = "N", value_parser = typed::count::<u32>(1..=u32::MAX))]
    pub(crate) keep_weekly: Option<u32>,
    /// Keep the newest of each of the last N months that have one.
    #[arg(long, value_name = "N", value_parser = typed::count::<u32>(1..=u32::MAX))]
    pub(crate) keep_monthly: Option<u32>,
}

/// The options of a backup schedule.
#[derive(Debug, Args)]
pub(crate) struct BackupScheduleArgs {
    #[command(flatten)]
    pub(crate) to: ToArg,
    #[command(flatten)]
    pub(crate) keep: KeepArgs,
}

/// `holdfast backup drill …`
#[derive(Debug, Subcommand)]
pub(crate) enum DrillCommand {
    /// Restore a volume's newest backup from the target, and compare it with its snapshot.
    ///
    /// The restored data is not stored. The exit code is 1 if the drill fails. The cluster does the
    /// work, so the drill continues if this command is interrupted.
    Run {
        /// Name of the volume whose newest backup is tested.
        volume: VolumeName,
        #[command(flatten)]
        from: FromArg,
        /// Return as soon as the drill is requested.
        #[arg(long)]
        no_wait: bool,
        #[command(flatten)]
        only: super::IfIdArg,
        #[command(flatten)]
        call: CallArgs,
    },
    /// Show when each volume's drill last succeeded, and how long it took.
    List {
        /// Only the drills of this volume.
        volume: Option<VolumeName>,
        #[command(flatten)]
        call: CallArgs,
    },
    /// Cancel a waiting or running drill.
    Cancel {
        /// Name of the volume whose drill is cancelled.
        volume: VolumeName,
        #[command(flatten)]
        from: FromArg,
        #[command(flatten)]
        api: ApiArgs,
    },
    /// Run drills regularly.
    #[command(subcommand)]
    Schedule(ScheduleCommand<FromArg>),
}

/// Either a volume, or the labels that select volumes.
#[derive(Clone, Debug)]
pub(crate) struct Scope {
    pub(crate) volume: Option<String>,
    pub(crate) selector: BTreeMap<String, String>,
    pub(crate) typed: String,
}

impl FromStr for Scope {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (volume, selector) = selector::scope(text)?;
        if let Some(name) = &volume {
            name.parse::<VolumeName>().map_err(|error| error.to_string())?;
        }
        Ok(Self { volume, selector, typed: text.to_owned() })
    }
}
