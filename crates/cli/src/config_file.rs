//! The file that `holdfast node --config FILE` names.
//!
//! Its keys are the settings of `holdfast node`, and its values replace their defaults. Flags and
//! environment variables therefore take precedence, and each value passes through its flag's
//! parser.

use crate::{
    args::Cli,
    environment::{matches, source_of},
    padding,
};
use clap::{
    Arg, ArgMatches, Command, CommandFactory, FromArgMatches, builder::OsStr, parser::ValueSource,
};
use holdfast_io::text;
use std::{
    any::TypeId,
    ffi::OsString,
    path::{Path, PathBuf},
    slice,
};
use toml::{Table, Value};

/// The subcommand whose settings a file may hold.
const COMMAND: &str = "node";
/// The subcommand that checks a host against the same settings.
const DOCTOR: &str = "doctor";
/// The file that the systemd unit names.
const PACKAGED: &str = "/etc/holdfast/node.toml";
/// The settings that the file cannot contain, namely its own path.
const NOT_IN_FILE: [&str; 1] = ["config"];
/// Released settings that a file may still hold, although no help lists them.
const HIDDEN_IN_FILE: [&str; 1] = ["disk_parts"];
/// The remedy for a file with the wrong syntax.
const FORM: &str = r#"write each setting once, without sections, as in voters = 3, full = "92%" or tag = ["a", "b"]"#;

/// An error in the program's settings.
#[derive(Debug)]
pub(crate) enum ParseFailure {
    /// An error in the command line or the environment.
    Usage {
        error: clap::Error,
        /// The environment variable that holds the invalid value, if any.
        variable: Option<String>,
    },
    /// An error in the configuration file.
    File(String),
}

/// Parses the command line, the environment and, when they name one, the file. The matches
/// still know where each value came from.
pub(crate) fn parse(
    args: impl IntoIterator<Item = OsString>,
) -> Result<(Cli, ArgMatches), ParseFailure> {
    let args: Vec<OsString> = args.into_iter().collect();
    let usage = |error| ParseFailure::Usage { variable: source_of(&error, &args), error };
    let (cli, matches) = parse_with(Cli::with_short_help(), &args).map_err(usage)?;
    let Some((subcommand, path)) = config_path(&cli, &matches) else {
        return match packaged_data_dir(&matches) {
            Some(dir) => {
                parse_with(with_data_dir(Cli::command(), &matches, dir), &args).map_err(usage)
            }
            None => Ok((cli, matches)),
        };
    };
    let in_file = |reason: String| ParseFailure::File(format!("{}: {reason}", path.display()));
    let text = text::read(path, text::SMALL_BYTES_MAX)
        .map_err(|error| in_file(format!("cannot read the configuration: {error} (--config)")))?;
    let table: Table = text.parse().map_err(|error: toml::de::Error| {
        let error = error.to_string().trim_end().replace('\n', "\n  ");
        in_file(format!("invalid TOML: {error}\n  {FORM}"))
    })?;
    let mut settings = settings(&table).map_err(in_file)?;
    // The command learns which file was read, even if no flag named it.
    settings.push(("config".to_owned(), vec![path.to_string_lossy().into_owned()]));
    let command =
        Cli::command().mut_subcommand(subcommand, |command| with_defaults(command, settings));
    // The flags and the environment were valid above, so any error now comes from the file.
    parse_with(command, &args).map_err(|error| in_file(cause(&error)))
}

/// The first paragraph of a usage error, which includes the possible values, on one line.
pub(crate) fn cause(error: &clap::Error) -> String {
    let text = error.render().to_string();
    let cause = text.trim_start_matches("error: ").lines().take_while(|it| !it.is_empty());
    cause.map(str::trim).collect::<Vec<_>>().join(" ")
}

fn parse_with(mut command: Command, args: &[OsString]) -> Result<(Cli, ArgMatches), clap::Error> {
    let matches = matches(command.clone(), args)?;
    let cli = Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut command))?;
    Ok((cli, matches))
}

/// The subcommand that takes its settings from a file, and that file.
fn config_path<'a>(cli: &'a Cli, matches: &ArgMatches) -> Option<(&'static str, &'a Path)> {
    match &cli.command {
        Some(crate::args::Command::Node(node)) if node.command.is_none() => {
            Some((COMMAND, node.settings.config.as_deref()?))
        }
        Some(crate::args::Command::Doctor(doctor)) => {
            let source = matches.subcommand_matches(DOCTOR)?.value_source("data_dir");
            let is_other_node = source == Some(ValueSource::CommandLine);
            let packaged = Some(Path::new(PACKAGED)).filter(|it| !is_other_node && it.exists());
            Some((DOCTOR, doctor.settings.config.as_deref().or(packaged)?))
        }
        _ => None,
    }
}

/// The data directory of the packaged node, if a client command has no other node to contact. A quick
/// start in the working directory comes first even while it is stopped, so that a command for it never
/// reaches another cluster.
fn packaged_data_dir(mut matches: &ArgMatches) -> Option<String> {
    while let Some((_, below)) = matches.subcommand() {
        matches = below;
    }
    let is_unselected = matches.ids().any(|id| id == "data_dir")
        && matches.value_source("data_dir") == Some(ValueSource::DefaultValue)
        && !matches.get_one::<PathBuf>("data_dir")?.exists();
    // Without a usable file, the command reports that it has found no node.
    let text =
        is_unselected.then(|| text::read(Path::new(PACKAGED), text::SMALL_BYTES_MAX).ok())??;
    let settings = settings(&text.parse().ok()?).ok()?;
    settings.into_iter().find(|(id, _)| id == "data_dir")?.1.pop()
}

/// Gives the selected subcommand another default data directory, if it is a client of the API.
fn with_data_dir(command: Command, matches: &ArgMatches, dir: String) -> Command {
    match matches.subcommand() {
        Some((name, below)) => command.mut_subcommand(name, |it| with_data_dir(it, below, dir)),
        None if command.get_arguments().any(|arg| arg.get_id() == "token_file") => {
            with_defaults(command, vec![("data_dir".to_owned(), vec![dir])])
        }
        None => command,
    }
}

/// The settings that a file may hold, in the order of `--help`.
pub(crate) fn file_settings(node: &Command) -> impl Iterator<Item = &Arg> {
    node.get_arguments().filter(|arg| {
        let id = arg.get_id().as_str();
        !arg.is_hide_set() && !NOT_IN_FILE.contains(&id) && id != "help" && id != "version"
    })
}

/// A setting's values as text.
type Setting = (String, Vec<String>);

fn settings(table: &Table) -> Result<Vec<Setting>, String> {
    let cli = Cli::command();
    let Some(node) = cli.find_subcommand(COMMAND) else {
        unreachable!("the command exists, see the tests");
    };
    let mut found: Vec<Setting> = Vec::new();
    for (key, value) in table {
        if value.is_table() {
            return Err(format!("{key} is a section; {FORM}"));
        }
        let id = key.to_lowercase().replace('-', "_");
        let is_named = |arg: &&Arg| {
            arg.get_id() == &*id || arg.get_all_aliases().is_some_and(|all| all.contains(&&*id))
        };
        let hidden =
            node.get_arguments().filter(|it| HIDDEN_IN_FILE.contains(&it.get_id().as_str()));
        let Some(arg) = file_settings(node).chain(hidden).find(is_named) else {
            let known: Vec<_> = file_settings(node).map(|arg| arg.get_id().as_str()).collect();
            return Err(match known.iter().find(|it| id.strip_suffix('s') == Some(it)) {
                Some(singular) => format!("unknown setting {key:?}; write {singular}"),
                None => format!("unknown setting {key:?}; valid settings are {}", known.join(", ")),
            });
        };
        let id = arg.get_id().to_string();
        if found.iter().any(|(other, _)| *other == id) {
            return Err(format!("{id} is set twice; remove {key}"));
        }
        let values = match arg.get_value_delimiter() {
            Some(_) => list(arg, value)?,
            None => {
                let text = scalar(arg, value)?;
                vec![padding::clean(arg, &text).unwrap_or(text)]
            }
        };
        found.push((id, values));
    }
    Ok(found)
}

/// The items of an array, or of a string with commas or line breaks between them.
fn list(arg: &Arg, value: &Value) -> Result<Vec<String>, String> {
    let mut items = Vec::new();
    for each in value.as_array().map_or(slice::from_ref(value), Vec::as_slice) {
        let text = scalar(arg, each)?;
        let parts = holdfast_values::list::items(&text);
        // "/mnt/a,b" would become the disks /mnt/a and ./b.
        let is_fragment =
            |part: &str| !part.trim().starts_with(['/', '.']) && !Path::new(part).exists();
        if arg.get_id() == "disk" && text.starts_with('/') && parts.clone().any(is_fragment) {
            return Err(format!(
                r#"the path {text:?} contains a comma; write disk = ["/a", "/b"]"#
            ));
        }
        items.extend(parts.map(str::to_owned));
    }
    Ok(items)
}

fn scalar(arg: &Arg, value: &Value) -> Result<String, String> {
    let key = arg.get_id();
    let integers = [TypeId::of::<u8>(), TypeId::of::<u16>(), TypeId::of::<u32>()];
    let is_integer = integers.iter().any(|it| arg.get_value_parser().type_id() == *it);
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Integer(number) => Ok(number.to_string()),
        Value::Boolean(_) if arg.get_value_parser().type_id() == TypeId::of::<PathBuf>() => {
            Err(format!(r#"{key} takes a path; write {key} = "/a", or remove the line"#))
        }
        Value::Boolean(truth) => Ok(truth.to_string()),
        // The setting's parser refuses this, and shows its range and unit.
        Value::Float(number) if is_integer => Ok(format!("{number:?}")),
        Value::Array(_) => Err(format!("{key} takes one value, not a list; remove the brackets")),
        _ => Err(format!(r#"{key} cannot be a {}; write {key} = "…""#, value.type_str())),
    }
}

fn with_defaults(command: Command, settings: Vec<Setting>) -> Command {
    settings.into_iter().fold(command, |command, (key, values)| {
        command.mut_arg(key, |arg| arg.default_values(values.into_iter().map(OsStr::from)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::NodeSettings;
    use std::io::Write;

    fn parse_node(file: &str, flags: &[&str]) -> Result<NodeSettings, String> {
        let mut config = tempfile::NamedTempFile::new().unwrap();
        config.write_all(file.as_bytes()).unwrap();
        let mut args: Vec<OsString> = ["holdfast", "node", "--config"].map(Into::into).to_vec();
        args.push(config.path().into());
        args.extend(flags.iter().map(Into::into));
        match parse(args) {
            Ok((cli, _)) => match cli.command {
                Some(crate::args::Command::Node(node)) => Ok(node.settings),
                other => panic!("{other:?}"),
            },
            Err(ParseFailure::File(text)) => Err(text),
            Err(ParseFailure::Usage { error, .. }) => panic!("{error}"),
        }
    }

    #[test]
    fn a_file_may_hold_a_released_setting_that_is_hidden() {
        assert_eq!(parse_node("disk_parts = 3\n", &[]).unwrap().store.disk_parts, 3);
    }

    #[test]
    fn flags_take_precedence_over_the_file() {
        let file = "name = 'n7'\nlisten = '127.0.0.7:1'\nlease_ms = 700\nwal_segments = 8\n\
                    seed = ['a:1', 'b:2']\ncapacity = '2GiB'\nnbd = 'none'\nvoters = 5\n\
                    disk = '/one'\n";
        let settings = parse_node(file, &["--lease-ms", "900"]).unwrap();
        assert_eq!(settings.name.as_deref(), Some("n7"));
        assert_eq!(settings.network.listen, "127.0.0.7:1".parse().unwrap());
        assert_eq!(settings.timing.lease_ms, 900, "a flag overrides the file");
        assert_eq!(settings.store.wal_segments, Some(8));
        assert_eq!(settings.network.seed, ["a:1", "b:2"]);
        assert_eq!(settings.store.capacity, Some(2 << 30));
        assert_eq!(settings.network.nbd.0, None);
        assert_eq!(settings.voters, Some(5));
        assert_eq!(settings.disks.disk, [Path::new("/one")]);
        let settings = parse_node(file, &["--seed", "c:3"]).unwrap();
        assert_eq!(
            settings.network.seed,
            ["c:3"],
            "the flag must replace the file's list, not extend it"
        );
    }

    #[test]
    fn values_are_read_as_people_type_them() {
        for (typed, plain) in [
            ("full = '92 %'", "full = 92"),
            ("Lease-ms = '1.5s'", "lease_ms = 1500"),
            ("poll_us = '50us'", "poll_us = 50"),
            ("unapplied_mib = '2 GiB'", "unapplied_mib = 2048"),
            ("seed = 'a:1, b:2,'", "seed = ['a:1', 'b:2']"),
            ("disk = '/no/a, /no/b'", "disk = ['/no/a', '/no/b']"),
            ("disk_tag = '/a = x, /b=y'", "disk_tag = ['/a=x', '/b=y']"),
            ("zone = 'a '\nvoters = ' 3'", "zone = 'a'\nvoters = 3"),
            ("tag = ''", "tag = []"),
            ("secure = 'Yes'", "secure = true"),
            ("bootstrap = 'Alone'", "form = 'alone'"),
        ] {
            let read = |file| NodeSettings { config: None, ..parse_node(file, &[]).unwrap() };
            assert_eq!(format!("{:?}", read(typed)), format!("{:?}", read(plain)));
        }
    }

    #[test]
    fn a_mistake_in_the_file_is_named() {
        for (file, words) in [
            ("leese_ms = 5", &["leese_ms", "lease_ms"][..]),
            ("lease_ms = 5", &["--lease-ms", "5"]),
            ("lease_ms = [5]", &["lease_ms", "list"]),
            ("lease_ms = 1.5", &["--lease-ms", "500ms"]),
            ("full = 0.92", &["92%"]),
            ("full = 92%", &["\"92%\""]),
            ("wal_segment_mib = '64MB'", &["64MiB"]),
            ("zone = 1.10", &["zone = \""]),
            ("backend = 'fast'", &["threads"]),
            ("seeds = []", &["write seed"]),
            ("seed = 'a:1 b:2'", &["write a list"]),
            ("disk = '/a /b'", &["write a list"]),
            ("disk = ['/mnt/a,b']", &["comma"]),
            ("data_dir = '~/data'", &["full path"]),
            ("wal_disk = false", &["takes a path"]),
            ("lease_ms = 500\nlease-ms = 600", &["twice"]),
            ("lease_ms = ", &["TOML", "lease_ms"]),
            ("config = 'x'", &["config"]),
            ("parent = 5", &["parent"]),
            ("seed = ['nowhere']", &["HOST:PORT"]),
        ] {
            let printed = parse_node(file, &[]).unwrap_err();
            for word in words {
                assert!(printed.contains(word), "{file}: {printed}");
            }
        }
        let gone = parse(["holdfast", "node", "--config", "/no/such"].map(Into::into));
        assert!(
            matches!(&gone, Err(ParseFailure::File(text)) if text.contains("/no/such")),
            "{gone:?}"
        );
    }
}
