//! `holdfast kubernetes standby`

use crate::{
    LOG_ENV,
    args::{Cli, Command, NodeRoleArg, StandbyArgs},
    config_file::{self, ParseFailure},
    failure::Failure,
    foreground::node_config,
    secrets::JOIN_TOKEN,
    stop::StopSignals,
};
use clap::CommandFactory as _;
use holdfast_kubernetes::{Proof, Standby, StandbyError};
use holdfast_node::Successor;
use std::{env, ffi::OsString, os::unix::process::CommandExt as _, process};

/// The variables that have no flag.
const OTHER_VARIABLES: [&str; 4] = [LOG_ENV, JOIN_TOKEN, "HOLDFAST_TOKEN", "HOLDFAST_BACKUP_PROXY"];

impl From<StandbyError> for Failure {
    fn from(error: StandbyError) -> Self {
        match error {
            StandbyError::Unfit(_) => Self::usage(error.to_string()),
            StandbyError::Io(_) => error.to_string().into(),
        }
    }
}

/// Waits for the previous node and executes the command. Returns only after a signal or an error.
pub(super) async fn run(args: StandbyArgs) -> Result<(), Failure> {
    let (data_dir, api) = (args.dir.data_dir, (args.ip, args.api_port).into());
    let standby = Standby { data_dir, api, marker: args.marker };
    let mut stop = StopSignals::new()?;
    let mut successor = match standby.has_predecessor().map_err(StandbyError::Io)? {
        true => check_node(&args.command).await.map_err(StandbyError::Unfit)?,
        false => None,
    };
    let prove = async || {
        let Some(successor) = &mut successor else { return Proof::Holds };
        match successor.check().await {
            Ok(()) => Proof::Holds,
            Err(error) if error.is_inconclusive() => Proof::Unknown(error.to_string()),
            Err(error) => Proof::Fails(error.to_string()),
        }
    };
    tokio::select! {
        biased;
        () = stop.next() => return Ok(()),
        waited = standby.wait(prove) => waited?,
    }
    holdfast_io::output::finish();
    let error = process::Command::new(&args.command[0]).args(&args.command[1..]).exec();
    Err(format!("cannot run {}: {error}", args.command[0].display()).into())
}

/// Checks the flags, variables and configuration file of a command that is `holdfast node`.
async fn check_node(command: &[OsString]) -> Result<Option<Successor>, String> {
    if command.get(1).is_none_or(|word| word != "node") {
        return Ok(None);
    }
    let (cli, _) = config_file::parse(command.to_vec()).map_err(|failure| match failure {
        ParseFailure::Usage { error, .. } => config_file::cause(&error),
        ParseFailure::File(message) => message,
    })?;
    let Some(Command::Node(node)) = cli.command else { return Ok(None) };
    let role = node.settings.role;
    let config = node_config(node.settings).map_err(|failure| failure.to_string())?;
    // The chart passes `node.settings` as variables, and a node ignores those that it does not know.
    let (all, keys) = (Cli::command(), &config.security.wrapping_keys);
    let is_known = |name: &str| {
        OTHER_VARIABLES.contains(&name)
            || reads(&all, name)
            || keys.iter().any(|key| key.to_string() == format!("env:{name}"))
    };
    let mut names = env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    if let Some(name) = names.find(|name| name.starts_with("HOLDFAST_") && !is_known(name)) {
        return Err(format!("{name} is not a setting; see `holdfast node --help`"));
    }
    if role == NodeRoleArg::Restricted {
        // It takes over no disk, key or catalogue.
        return Ok(None);
    }
    holdfast_node::check_settings(&config).await.map_err(|error| error.to_string())?;
    Ok(Some(Successor::new(config)))
}

fn reads(command: &clap::Command, variable: &str) -> bool {
    command.get_arguments().any(|arg| arg.get_env().is_some_and(|name| name == variable))
        || command.get_subcommands().any(|it| reads(it, variable))
}
