//! Removes white space around values and the empty items of lists, before clap parses flags,
//! variables and the configuration file (ADR 0116). Clap has no hook for either.

use crate::environment::map_args;
use clap::{Arg, ArgMatches, Command, builder::ValueParser};
use holdfast_values::{list, trim};
use std::ffi::{OsStr, OsString};

fn without_empty_items(text: &str) -> String {
    list::items(text).collect::<Vec<_>>().join(",")
}

/// Whether [`clean`] could change the text for some argument.
pub(crate) fn is_padded(text: &str) -> bool {
    trim(text) != text || without_empty_items(text) != text
}

/// Whether the argument takes a name. No name has spaces, but often only the node checks that.
fn takes_name(arg: &Arg) -> bool {
    let names = arg.get_value_names().unwrap_or_default();
    names.iter().any(|it| matches!(it.as_str(), "NAME" | "NODE" | "TARGET" | "VOLUME"))
}

/// The text that `arg` should get in place of `text`, if that is another one.
///
/// Except for a name, a single value that the argument accepts stays, because its spaces can belong to
/// a path or a label. So does a text without any content, which usually comes from unset variables.
pub(crate) fn clean(arg: &Arg, text: &str) -> Option<String> {
    let accepts = |text: &str| {
        let alone = Arg::new("value").value_parser(arg.get_value_parser().clone());
        let command = Command::new("probe").arg(alone.ignore_case(true));
        command.try_get_matches_from(["probe", "--", text]).is_ok()
    };
    let cleaned = match arg.get_value_delimiter() {
        Some(_) => without_empty_items(text),
        None if trim(text) != text
            && (takes_name(arg) || !accepts(text))
            && accepts(trim(text)) =>
        {
            trim(text).to_owned()
        }
        None => return None,
    };
    (cleaned != text && !cleaned.is_empty() && !cleaned.starts_with('-')).then_some(cleaned)
}

/// Like [`clean`], for the arguments that read the variable `name`.
pub(crate) fn clean_variable(command: &Command, name: &str, text: &str) -> Option<String> {
    let mut readers = command.get_arguments().filter(|it| it.get_env() == Some(OsStr::new(name)));
    let own = readers.find_map(|arg| clean(arg, text));
    own.or_else(|| command.get_subcommands().find_map(|it| clean_variable(it, name, text)))
}

/// Cleans the values in a command line. To learn their arguments, it has `parse` read the line with
/// a marker in place of each padded value.
pub(crate) fn clean_words(
    command: &Command,
    typed: &[OsString],
    parse: fn(Command, &[OsString]) -> Result<ArgMatches, clap::Error>,
) -> Vec<OsString> {
    let marker = |at: usize| format!("\0{at}");
    let padded: Vec<_> = (1..typed.len()).filter_map(|at| padded_value(typed, at)).collect();
    let (mut marked, mut words) = (typed.to_vec(), typed.to_vec());
    for &(at, flag, _) in &padded {
        marked[at] = format!("{flag}{}", marker(at)).into();
    }
    if !padded.is_empty()
        && let Ok(found) = parse(map_args(command.clone(), accepting_any_value), &marked)
    {
        for (at, flag, text) in padded {
            if let Some(text) = holder(command, &found, &marker(at)).and_then(|it| clean(it, text))
            {
                words[at] = format!("{flag}{text}").into();
            }
        }
    }
    words
}

/// The position of a word, its `--flag=` if it has one, and its value if that is padded.
fn padded_value(typed: &[OsString], at: usize) -> Option<(usize, &str, &str)> {
    let word = typed[at].to_str()?;
    let (flag, text) = word.split_at(if word.starts_with('-') { word.find('=')? + 1 } else { 0 });
    // The shell splits `a, b`, whose second item must not become another argument.
    let may_continue = text.ends_with(',')
        && typed.get(at + 1).is_some_and(|next| !next.to_string_lossy().starts_with('-'));
    (is_padded(text) && !may_continue).then_some((at, flag, text))
}

fn accepting_any_value(arg: Arg) -> Arg {
    if arg.get_action().takes_values() { arg.value_parser(ValueParser::os_string()) } else { arg }
}

/// The argument that has received `marker`.
fn holder<'a>(command: &'a Command, found: &ArgMatches, marker: &str) -> Option<&'a Arg> {
    let own = command.get_arguments().find(|arg| {
        let values = found.try_get_raw(arg.get_id().as_str()).ok().flatten();
        values.is_some_and(|mut all| all.any(|it| it == OsStr::new(marker)))
    });
    own.or_else(|| {
        let (name, below) = found.subcommand()?;
        holder(command.find_subcommand(name)?, below, marker)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{args::Cli, environment::matches};
    use clap::{CommandFactory as _, FromArgMatches as _};

    fn read(line: &str) -> Result<String, clap::Error> {
        let words = ["holdfast"].into_iter().chain(line.split('|')).map(OsString::from);
        let found = matches(Cli::command(), &Vec::from_iter(words))?;
        Ok(format!("{:?}", Cli::from_arg_matches(&found)?))
    }

    #[test]
    fn flags_ignore_padding_and_empty_items() {
        for (typed, plain) in [
            ("node|--seed|a:1, b:2,|--tag=a,,b, ", "node|--seed|a:1,b:2|--tag|a,b"),
            ("node|--seed|a:1\nb:2\n|--disk|/a,", "node|--seed|a:1,b:2|--disk|/a"),
            ("node|--zone|a |--role| Storage|--voters= 3", "node|--zone|a|--voters|3"),
            ("volume|qos|db |--weight| 5", "volume|qos|db|--weight|5"),
        ] {
            assert_eq!(read(typed).unwrap(), read(plain).unwrap());
        }
        assert!(read("cluster|export|a, ").unwrap().contains("\"a, \""));
        for doubtful in ["node|--seed|,", "node|--zone| ", "snapshot|create|db,|wal"] {
            assert!(read(doubtful).is_err(), "{doubtful}");
        }
    }

    #[test]
    fn names_that_only_the_node_checks_ignore_padding() {
        for plain in [
            "snapshot|schedule|remove|db|weekly",
            "backup|target|remove|vault",
            "backup|create|db|--to|vault",
            "volume|detach|db|--node|n1",
            "node|remove|n1",
            "explain|db",
        ] {
            assert_eq!(read(&format!("{plain} \r")).unwrap(), read(plain).unwrap());
        }
        assert!(read("snapshot|create|db|s|--before|a, ").unwrap().contains("\"a, \""));
    }

    #[test]
    fn variables_ignore_padding_and_empty_items() {
        let command = Cli::command();
        for (name, typed, plain) in [
            ("HOLDFAST_SEED", "a:1,\nb:2,", "a:1,b:2"),
            ("HOLDFAST_ZONE", "a\n", "a"),
            ("HOLDFAST_ROLE", " storage", "storage"),
        ] {
            assert_eq!(clean_variable(&command, name, typed).as_deref(), Some(plain));
            assert_eq!(clean_variable(&command, name, plain), None, "the restarts must end");
        }
    }
}
