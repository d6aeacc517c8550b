//! The commands that call a running node's API and print the response.

mod audit;
mod backup;
mod bench;
mod bundle;
mod cluster;
mod delays;
mod deletion;
mod device;
mod disk;
mod drain;
mod events;
mod explain;
mod grants;
mod keys;
mod labels;
mod node;
mod placement;
mod recover;
mod schedule;
mod snapshot;
mod status;
mod top;
mod transfer;
mod verify;
mod version;
mod volume;
mod volume_tables;

pub(crate) use audit::run as audit;
pub(crate) use backup::{connect as connect_to_target, run as backup, standby};
pub(crate) use bench::{BenchArgs, run as bench};
pub(crate) use bundle::run as bundle;
pub(crate) use cluster::run as cluster;
pub(crate) use device::run as device;
pub(crate) use disk::{DiskCommand, run as disk};
pub(crate) use events::run as events;
pub(crate) use explain::run as explain;
pub(crate) use grants::{client, token};
pub(crate) use node::{NodeCommand, run as node};
pub(crate) use snapshot::run as snapshot;
pub(crate) use status::run as status;
pub(crate) use top::{TopArgs, run as top};
pub(crate) use verify::run as verify;
pub(crate) use version::run as version;
pub(crate) use volume::{VolumeCommand, run as volume};

use crate::{
    args::Output,
    failure::Failure,
    print::{print, remark},
};
use holdfast_api::{
    client::{Client, ClientError},
    types::{ErrorCode, Reason},
};
use holdfast_types::text::{printable, printable_lines};
use serde::Serialize;

/// Prints a response, either formatted by `table` or as JSON.
pub(crate) fn show<T: Serialize>(
    answer: &T,
    output: Output,
    table: impl FnOnce(&T) -> String,
) -> Result<(), Failure> {
    let text = text_of(answer, output, table)?;
    print(|out| out.write_all(text.as_bytes()))
}

fn text_of<T: Serialize>(
    answer: &T,
    output: Output,
    table: impl FnOnce(&T) -> String,
) -> Result<String, Failure> {
    Ok(match output {
        Output::Table => printable_lines(&table(answer)).into_owned(),
        Output::Json => {
            serde_json::to_string_pretty(answer).map_err(|error| error.to_string())? + "\n"
        }
    })
}

/// Makes a clean-up command idempotent: a 404 with one of `reasons` is reported and counts as success.
fn unless_gone<T>(
    answer: Result<T, ClientError>,
    reasons: &[Reason],
) -> Result<Option<T>, Failure> {
    match answer {
        Err(ClientError::Refused(error))
            if error.code == ErrorCode::NotFound && reasons.contains(&error.reason) =>
        {
            nothing_to_do(&error.message);
            Ok(None)
        }
        answer => Ok(Some(answer?)),
    }
}

/// Tells the user why a clean-up command changed nothing.
fn nothing_to_do(cause: &str) {
    remark(&format!("{cause}; nothing to do"));
}

/// Warns about each unreachable node. `consequence` ends each warning.
async fn warn_offline(client: &Client, consequence: &str) {
    for node in client.nodes().await.iter().flatten().filter(|node| !node.online) {
        remark(&format!("node {} is unreachable: {consequence}", node.name));
    }
}

/// Formats a duration in a suitable unit.
pub(crate) fn duration(seconds: u64) -> String {
    match seconds {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds @ 7200..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// A number with its noun, in the singular or the plural.
pub(crate) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// The line below a table that reports an error of a volume's background work.
fn failing(volume: &str, error: &str) -> String {
    format!("FAILING: {}: {}\n", printable(volume), printable(error))
}
