//! Moves a claim from another storage class to Holdfast (ADR 0083).
//!
//! The state machine in `phases` reaches Kubernetes only through the trait in `cluster`. `connection`
//! implements that with the user's own permissions, and the tests implement it with a model.

mod checks;
mod cluster;
mod connection;
mod copier;
mod error;
mod fence;
mod kubectl;
mod manifests;
mod migration;
mod objects;
mod phases;
mod quantity;
mod report;
mod source;
mod state;
#[cfg(test)]
mod tests;

use connection::Connection;
use error::{Error, Result};
use migration::Migration;
use std::process::ExitCode;

/// Move a claim from another storage class to Holdfast, and keep its name and the old volume.
#[derive(Clone, Debug, Default, clap::Parser)]
pub struct Options {
    /// The name of the PersistentVolumeClaim.
    #[arg(value_parser = object_name)]
    claim: String,
    /// The claim's namespace [default: that of kubectl's context]
    #[arg(long, short, value_name = "NAME", value_parser = object_name)]
    namespace: Option<String>,
    /// The new storage class [default: holdfast]
    #[arg(long, value_name = "NAME", value_parser = object_name)]
    class: Option<String>,
    /// The size of the new volume, such as 20Gi [default: that of the old one]
    #[arg(long, value_name = "SIZE", value_parser = size)]
    size: Option<String>,
    /// The node that has the data of a host path whose pods are stopped, or that is empty.
    #[arg(long, value_name = "NAME", value_parser = object_name)]
    node: Option<String>,
    /// Stop the pods before the first copy, as a ReadWriteOncePod claim requires.
    #[arg(long)]
    offline: bool,
    /// Check the claim, show the plan, and change nothing.
    #[arg(long)]
    dry_run: bool,
    /// Give up a migration, and delete its copy.
    #[arg(long)]
    abort: bool,
    /// Do not ask for confirmation.
    #[arg(long, short)]
    yes: bool,
}

/// Names become arguments of kubectl and parts of an admission policy's expression.
fn object_name(text: &str) -> Result<String> {
    let is_plain = |it: char| it.is_ascii_lowercase() || it.is_ascii_digit();
    let is_valid =
        text.starts_with(is_plain) && text.chars().all(|it| is_plain(it) || ".-".contains(it));
    is_valid.then(|| text.to_owned()).ok_or(Error::Name)
}

/// Returns a quantity for the claim. A text that already is one keeps its meaning in Kubernetes.
fn size(text: &str) -> std::result::Result<String, String> {
    match quantity::bytes(text) {
        Ok(_) => Ok(text.to_owned()),
        Err(_) => holdfast_values::size::positive(text).map(|bytes| bytes.to_string()),
    }
}

/// Begins, resumes or aborts a migration, and reports on standard output and standard error.
pub async fn run(options: Options) -> ExitCode {
    let outcome = tokio::task::spawn_blocking(move || migrate(&options)).await;
    match outcome.unwrap_or_else(|error| Err(Error::Io(error.into()))) {
        Ok(()) => ExitCode::SUCCESS,
        Err(cause) => {
            connection::say(&format!("kubectl-holdfast: {cause}"));
            ExitCode::FAILURE
        }
    }
}

fn migrate(options: &Options) -> Result<()> {
    let connection = Connection::open(options.namespace.clone())?;
    let namespace = object_name(connection.namespace())?;
    // A signal still ends the process during the checks and the question.
    let Some(mut migration) = Migration::open(connection, namespace, options)? else {
        return Ok(());
    };
    migration.cluster.catch_signals()?;
    migration.run(options.abort)
}
