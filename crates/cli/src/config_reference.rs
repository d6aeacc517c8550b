//! Generates `docs/configuration.md` from the declarations that `--help` shows.

use crate::{
    args::{CLIENTS, Cli, DISKS, TIMING},
    config_file::file_settings,
};
use clap::{Arg, Command, CommandFactory};
use std::fmt::Write;

const TOP: &str = "\
# Configuration

<!-- Printed by `holdfast configuration-page` from crates/cli/src/args/; a test compares it. -->

A node (`holdfast node`) takes each setting from its flag, then the environment, then the TOML file named by
`--config` (or `HOLDFAST_CONFIG`), then its default. An unknown key or an invalid value stops the node at startup,
with an error that names the file. Where several values are allowed, flag and environment separate them by
commas, and the file takes a list. [Values](values.md) lists the forms of sizes, durations and addresses.

A number may include its unit, as in `92%`, `2s` or `1GiB`; the file needs quotes around such a value. A switch takes
`true`, `yes`, `on`, `1` or their opposites. Keys and keywords may be in any case.
The node does not expand `~`, variables or wildcards, and refuses a new directory that is written with them.

Configuration, token, key, secret, certificate and export files may be UTF-8 or UTF-16, with or without a byte order mark,
and may have CRLF line endings and trailing blank lines. A carriage return at the end of a `HOLDFAST_` or `VAULT_` variable is ignored.

```toml
# holdfast node --config n1.toml
name = \"n1\"
zone = \"rack-1\"
data_dir = \"/var/lib/holdfast\"
listen = \"10.0.0.1:10819\"
seed = [\"10.0.0.1:10819\", \"10.0.0.2:10819\", \"10.0.0.3:10819\"]
nbd = \"127.0.0.1:10809\"
disk = [\"/dev/nvme1n1\", \"/dev/nvme2n1\"]
```

## A node

";

const QUICK_START: &str = "
## The quick start

`holdfast` without a subcommand runs several nodes on one machine, each as a process of its own with a directory in the data
directory. It takes flags and the environment, no file. It also accepts the node settings under *Clients*, *Disks* (except `--disk` and
`--overwrite`) and *Timing*, as well as `--feature-level`, and passes them to each node. Other node settings in the environment do not reach the nodes.

The nodes keep their data in `DIR/node1`, `DIR/node2` and so on; with `--nodes 1`, the node uses the data directory itself. They listen
on consecutive ports, starting at 10809 for NBD, 10819 for other nodes, 10829 for the management API and, if they are free, 3260 for iSCSI and 4420 for NVMe.

Unless you set the size of the write-ahead log, the quick start uses 1/64 of `--size`, from 64 MiB to 1 GiB.

";

const MISSING_DISKS: &str = "
## Missing disks

A node never formats a path where its data is merely not mounted. It recognises such a path by

- `/etc/fstab`, which names a file system for that path that is not mounted;
- the mark that it left beside the mount point when its data was there, `/srv/.disk.holdfast` for `/srv/disk`: delete it when
  that data is gone for good;
- the file `opened` in the data directory, which says which disk was at which path, for a device that is blank now.

A node whose data directory is not mounted exits. A disk that is [missing or unusable](runbook.md#a-disk-is-missing) fails alone.
A disk stops the start only at a node's first start, or when the quick start of a single node has no other disk.

A new data directory, disk or log disk must not have a control character in its path. A new disk's directory must be empty; files that appear
in it later are ignored.
";

const CLIENT: &str = "
## Client commands

These commands can run in a node's environment. They ignore settings that apply only to a node, and with `HOLDFAST_API=none`
they use the node's unix socket.

";

const LOG: &str = "
## The log

`HOLDFAST_LOG` filters what goes to standard error: `error`, `warn`, `info`, `debug`, or by module, such as
`info,holdfast_engine=debug`; the default is `info`, or `warn` for the quick start. Both defaults turn off openraft and rustls.
";

/// Returns the page as Markdown.
pub(crate) fn configuration() -> String {
    let mut cli = Cli::command();
    cli.build();
    let find = |name: &str| {
        cli.find_subcommand(name).unwrap_or_else(|| unreachable!("{name} is a command"))
    };
    let node = find("node");
    let mut page = TOP.to_owned();
    let in_file: Vec<&str> = file_settings(node).map(|arg| arg.get_id().as_str()).collect();
    sections(&mut page, node, &|_| true, &|arg| in_file.contains(&arg.get_id().as_str()));
    page += QUICK_START;
    let of_each_node: Vec<_> = node.get_arguments().map(|arg| arg.get_long()).collect();
    let is_own = |arg: &Arg| {
        !matches!(arg.get_help_heading(), Some(CLIENTS | DISKS | TIMING))
            || !of_each_node.contains(&arg.get_long())
    };
    sections(&mut page, &cli, &is_own, &|_| false);
    page += MISSING_DISKS;
    page += CLIENT;
    table(&mut page, find("status").get_arguments().filter(|arg| shown(arg)), &|_| false);
    page += LOG;
    page
}

fn shown(arg: &Arg) -> bool {
    !arg.is_hide_set() && !matches!(arg.get_id().as_str(), "help" | "version" | "output")
}

/// A table for each heading of a command's help.
fn sections(
    page: &mut String,
    command: &Command,
    which: &dyn Fn(&Arg) -> bool,
    in_file: &dyn Fn(&Arg) -> bool,
) {
    let args = || command.get_arguments().filter(|arg| shown(arg) && which(arg));
    let mut headings: Vec<Option<&str>> = Vec::new();
    for arg in args() {
        if !headings.contains(&arg.get_help_heading()) {
            headings.push(arg.get_help_heading());
        }
    }
    for heading in headings {
        if let Some(heading) = heading {
            *page += &format!("\n### {heading}\n\n");
        }
        table(page, args().filter(|arg| arg.get_help_heading() == heading), in_file);
    }
}

fn table<'a>(
    page: &mut String,
    args: impl Iterator<Item = &'a Arg>,
    in_file: &dyn Fn(&Arg) -> bool,
) {
    *page += "| flag | environment, file | default | what it does |\n|---|---|---|---|\n";
    for arg in args {
        let Some(long) = arg.get_long() else { unreachable!("settings have long names") };
        let value = match arg.get_value_names() {
            Some([name, ..]) if arg.get_action().takes_values() => format!(" {name}"),
            _ => String::new(),
        };
        let variable = arg.get_env().map(|name| format!("`{}`", name.to_string_lossy()));
        let key = in_file(arg).then(|| format!("`{}`", arg.get_id()));
        let elsewhere: Vec<_> = variable.into_iter().chain(key).collect();
        let (help, default) = help_and_default(arg);
        // Writing to a String cannot fail.
        let _ = writeln!(
            page,
            "| `--{long}{}` | {} | {default} | {} |",
            value.replace('|', "\\|"),
            elsewhere.join(", "),
            help.replace('|', "\\|")
        );
    }
}

/// The long help as one paragraph, and the default: clap's, or the one that the help
/// names in brackets because it depends on another setting.
fn help_and_default(arg: &Arg) -> (String, String) {
    let help = arg.get_long_help().or(arg.get_help()).map(ToString::to_string).unwrap_or_default();
    let mut help = help.split_whitespace().collect::<Vec<_>>().join(" ");
    let defaults: Vec<_> = arg.get_default_values().iter().map(|v| v.to_string_lossy()).collect();
    let has_default = arg.get_action().takes_values() && !defaults.is_empty();
    let mut default = if has_default { format!("`{}`", defaults.join(",")) } else { String::new() };
    if let Some((before, after)) = help.split_once(" [default: ")
        && let Some((named, after)) = after.split_once(']')
    {
        default = named.to_owned();
        help = format!("{before}{after}");
    }
    let possible: Vec<String> = arg
        .get_possible_values()
        .iter()
        .filter(|_| arg.get_action().takes_values())
        .map(|value| match value.get_help() {
            Some(help) => format!("`{}`: {help};", value.get_name()),
            None => format!("`{}`;", value.get_name()),
        })
        .collect();
    if !possible.is_empty() {
        help = format!("{help}. {}", possible.join(" ").trim_end_matches(';'));
    }
    if !help.ends_with(['.', '…']) {
        help.push('.');
    }
    (help, default)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn the_page_is_current() {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/configuration.md");
        let stored = std::fs::read_to_string(path).unwrap();
        assert!(
            stored == configuration(),
            "run: cargo run -- configuration-page > docs/configuration.md"
        );
    }

    /// A setting has one name, whether it is a flag, a variable or a key.
    #[test]
    fn a_setting_has_the_same_name_as_flag_variable_and_key() {
        let cli = Cli::command();
        let node = cli.find_subcommand("node").unwrap();
        let mut seen = 0;
        for arg in file_settings(node) {
            let long = arg.get_long().unwrap();
            let snake = long.replace('-', "_");
            assert_eq!(arg.get_id().as_str(), snake);
            let env = arg.get_env().unwrap().to_str().unwrap();
            assert_eq!(env, format!("HOLDFAST_{}", snake.to_uppercase()));
            assert!(arg.get_help().is_some_and(|help| !help.to_string().is_empty()), "{long}");
            seen += 1;
        }
        assert!(seen > 20, "{seen}");
    }
}
