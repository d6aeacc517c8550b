//! Reads settings from the environment. A node and its clients use the same variable names, often
//! in the same shell.

use crate::{args::Cli, padding};
use clap::{
    Arg, ArgAction, ArgMatches, Command, CommandFactory,
    builder::Resettable,
    error::{ContextKind, ContextValue, Error},
};
use holdfast_values::switch;
use std::{
    any::TypeId, env, ffi::OsString, io, os::unix::process::CommandExt as _, path::Path, process,
};

/// Begins the name of every variable that is a setting.
const PREFIX: &str = "HOLDFAST_";

/// Restarts the program with clean values if variables have [`padding`] or end in a carriage return,
/// which a shell leaves when it sources a file with CRLF line endings. A process cannot change its own
/// environment in safe Rust.
///
/// A value that names an existing path is kept, because a node may have its data there.
pub(crate) fn clean_variables() -> io::Result<()> {
    let clean = |(name, value): (OsString, OsString)| {
        let name = name.into_string().ok()?;
        let is_ours = name.starts_with(PREFIX) || name.starts_with("VAULT_");
        let value = value.to_str().filter(|value| is_ours && padding::is_padded(value))?;
        let is_path = |path: &str| path.ends_with('\r') && Path::new(path).exists();
        let cleaned = if value.ends_with('\r') && !value.split(',').any(is_path) {
            value.trim_end_matches('\r').to_owned()
        } else {
            padding::clean_variable(&Cli::command(), &name, value)?
        };
        Some((name, cleaned))
    };
    let cleaned: Vec<_> = env::vars_os().filter_map(clean).collect();
    if cleaned.is_empty() {
        return Ok(());
    }
    Err(process::Command::new(env::current_exe()?)
        .args(env::args_os().skip(1))
        .envs(cleaned)
        .exec())
}

/// Parses the command line, with only the variables of the invoked subcommand. An invalid node
/// setting therefore does not break `holdfast status`, although the top-level command has that
/// setting.
pub(crate) fn matches(command: Command, typed: &[OsString]) -> Result<ArgMatches, Error> {
    let command = map_args(command, |arg| lenient(without_empty_env(arg)));
    let words = padding::clean_words(&command, typed, matches_with_own_env);
    matches_with_own_env(command, &words)
}

fn matches_with_own_env(command: Command, typed: &[OsString]) -> Result<ArgMatches, Error> {
    let called = map_args(command.clone(), without_env).try_get_matches_from(typed);
    let command = match called {
        Ok(called) => without_parent_env(command, &called),
        // The full command is used, because its help lists the variables. Errors in arguments are
        // reported before errors in variables.
        Err(_) => command,
    };
    command.try_get_matches_from(typed)
}

/// Changes every argument of a command and of all its subcommands.
pub(crate) fn map_args(command: Command, change: fn(Arg) -> Arg) -> Command {
    command.mut_args(change).mut_subcommands(|it| map_args(it, change))
}

/// The argument with keywords in any case, and with the usual spellings of true and false.
fn lenient(arg: Arg) -> Arg {
    match arg.get_action() {
        ArgAction::SetTrue => arg.value_parser(switch),
        ArgAction::Set if arg.get_value_parser().type_id() == TypeId::of::<bool>() => {
            arg.value_parser(switch)
        }
        action if action.takes_values() => arg.ignore_case(true),
        _ => arg,
    }
}

/// Removes the environment variables from the ancestors of the invoked subcommand.
fn without_parent_env(command: Command, called: &ArgMatches) -> Command {
    match called.subcommand() {
        Some((name, called)) => {
            command.mut_args(without_env).mut_subcommand(name, |it| without_parent_env(it, called))
        }
        None => command,
    }
}

fn without_env(arg: Arg) -> Arg {
    arg.env(Resettable::Reset)
}

/// Ignores an empty variable, which service managers and shells often produce for an unset one.
fn without_empty_env(arg: Arg) -> Arg {
    let is_empty = arg.get_env().and_then(env::var_os).is_some_and(|value| value.is_empty());
    if is_empty { without_env(arg) } else { arg }
}

/// The variable that a refused value came from, if it was not typed.
pub(crate) fn source_of(error: &Error, typed: &[OsString]) -> Option<String> {
    let Some(ContextValue::String(value)) = error.get(ContextKind::InvalidValue) else {
        return None;
    };
    let is_typed = |word: &OsString| word.to_string_lossy().contains(value.as_str());
    if value.is_empty() || typed.iter().any(is_typed) {
        return None;
    }
    // For a comma-separated list, the error contains only the invalid item.
    let holds = |held: &str| held == value || held.split(',').any(|part| part == value);
    let named = |name: &OsString| name.to_str().is_some_and(|name| name.starts_with(PREFIX));
    let mut all = env::vars_os().filter(|(name, _)| named(name));
    let found = all.find(|(_, held)| held.to_str().is_some_and(holds));
    found.map(|(name, _)| name.to_string_lossy().into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &str) -> Result<ArgMatches, Error> {
        let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        matches(Cli::command(), &words)
    }

    #[test]
    fn flags_take_the_usual_spellings_of_true_and_false() {
        let found = read("holdfast volume place a --local True --reserve no").unwrap();
        let place = found.subcommand().unwrap().1.subcommand().unwrap().1;
        assert_eq!(place.get_one::<bool>("local"), Some(&true));
        assert_eq!(place.get_one::<bool>("reserve"), Some(&false));
    }

    #[test]
    fn an_empty_path_in_a_list_is_not_called_a_missing_value() {
        let error = read("holdfast node --disk ,").unwrap_err().to_string();
        assert!(error.contains("write a list"), "{error}");
    }
}
