//! Checks the conventions in CONTRIBUTING.md over the whole command tree.

use super::{Cli, RESOURCES, tests::parse};
use clap::{Command, CommandFactory};

/// Synonyms of conventional names. They may exist only as hidden aliases.
const SYNONYMS: [&str; 8] =
    ["preview", "plan", "follow", "cancel", "end", "undo", "json", "no-confirm"];
const SHORT_FLAGS: [(char, &str); 4] =
    [('o', "output"), ('w', "watch"), ('y', "yes"), ('n', "namespace")];

fn check(command: &Command, path: &[&str], violations: &mut Vec<String>) {
    let mut require = |holds: bool, rule: &str| {
        violations.extend((!holds).then(|| format!("{}: {rule}", path.join(" "))));
    };
    let resource = path.first().copied().unwrap_or_default();
    let has = |flag| command.get_arguments().any(|it| it.get_long() == Some(flag));
    require(command.get_about().is_some(), "add a help text");
    if RESOURCES.contains(&resource) && !command.has_subcommands()
        || matches!(command.get_name(), "list" | "show" | "status")
    {
        require(has("output"), "accept --output");
    }
    for arg in command.get_arguments().filter(|it| !it.is_hide_set()) {
        let name = arg.get_long().unwrap_or(arg.get_id().as_str());
        require(arg.get_help().is_some(), &format!("describe {name}"));
        require(!SYNONYMS.contains(&name), &format!("use the conventional name for {name}"));
        require(arg.get_visible_aliases().is_none_or(|it| it.is_empty()), "hide the aliases");
        require(
            arg.get_short().is_none_or(|it| SHORT_FLAGS.contains(&(it, name))),
            "use only the listed short flags",
        );
        require(!arg.is_positional() || name != "node" || resource == "node", "use --node");
    }
    for verb in ["cordon", "drain", "lock", "protect", "relay", "tag"] {
        let has = |name: &str| command.find_subcommand(name).is_some();
        require(has(verb) == has(&format!("un{verb}")), &format!("pair {verb} with un{verb}"));
    }
    for child in command.get_subcommands().filter(|it| !it.is_hide_set()) {
        check(child, &[path, &[child.get_name()]].concat(), violations);
    }
}

#[test]
fn every_command_follows_the_conventions() {
    let mut violations = Vec::new();
    check(&Cli::command(), &[], &mut violations);
    assert!(violations.is_empty(), "{violations:#?}");
}

#[test]
fn each_violation_is_reported() {
    let drain = Command::new("drain")
        .args([clap::arg!(-p --preview "x").visible_alias("x"), clap::arg!(<node>)]);
    let mut violations = Vec::new();
    check(&Command::new("disk").about("x").subcommand(drain), &["disk"], &mut violations);
    assert_eq!(violations.len(), 8, "{violations:#?}");
}

#[test]
fn released_spellings_are_still_accepted() {
    let parse = |line: &str| parse(&Vec::from_iter(line.split(' '))).map(|it| format!("{it:?}"));
    for (command, released, current) in [
        ("node drain n", "--preview", "--dry-run"),
        ("disk drain d", "--preview", "--dry-run"),
        ("volume rebalance", "--preview", "--dry-run"),
        ("snapshot delete db@a", "-n", "--dry-run"),
        ("events", "--follow", "--watch"),
        ("events", "-f", "-w"),
    ] {
        let with = |flag| parse(&format!("{command} {flag}")).unwrap();
        assert_eq!(with(released), with(current));
    }
    for line in [
        "volume move db n",
        "volume relay db n --end",
        "disk drain d --cancel",
        "volume restore db",
    ] {
        parse(line).unwrap();
    }
    assert!(parse("volume move db").is_err() && parse("volume move db n --node m").is_err());
}

/// Returns the first word of a quoted command line that names no subcommand or flag.
fn unknown_word<'a>(mut command: &Command, line: &'a str) -> Option<&'a str> {
    for word in line.split_whitespace().take_while(|word| !["|", "&&", ">"].contains(word)) {
        if let Some(flag) = word.strip_prefix("--").and_then(|it| it.split(['=', '{']).next()) {
            if !flag.is_empty() && command.get_arguments().all(|it| it.get_long() != Some(flag)) {
                return Some(word);
            }
        } else if let Some(child) = command.find_subcommand(word) {
            command = child;
        } else if command.has_subcommands() {
            // A placeholder can stand for any subcommand.
            let is_literal = word.bytes().all(|it| it.is_ascii_lowercase() || it == b'-');
            return (is_literal && !line.contains(" --")).then_some(word);
        }
    }
    None
}

#[test]
fn every_command_in_a_message_exists() {
    let mut root = Cli::command();
    root.build();
    assert_eq!(unknown_word(&root, "node evict"), Some("evict"));
    assert_eq!(unknown_word(&root, "node drain {name} --hard"), Some("--hard"));
    let mut paths = vec![std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("..")];
    let (mut checked, mut unknown) = (0, Vec::new());
    while let Some(path) = paths.pop() {
        paths.extend(path.read_dir().into_iter().flatten().map(|entry| entry.unwrap().path()));
        if path.extension().is_none_or(|it| it != "rs")
            || path.ends_with("conventions.rs")
            || path.ends_with("advice.rs")
        {
            continue;
        }
        let source = std::fs::read_to_string(&path).unwrap().replace("\\\n", "").replace("///", "");
        // This quotes the first line of a data directory's marker, and not a command.
        let source = source.replace("`holdfast data format", "");
        for line in source.split("`holdfast ").skip(1).filter_map(|rest| rest.split('`').next()) {
            unknown.extend(
                unknown_word(&root, line).map(|word| format!("{word} in {}", path.display())),
            );
            checked += 1;
        }
    }
    assert!(checked > 100 && unknown.is_empty(), "{unknown:#?}");
}
