//! Parses the commands that messages advise with the real parser (ADR 0117).

use super::{Cli, tests::parse};
use clap::{CommandFactory, error::ErrorKind};
use std::{collections::BTreeSet, fs, path::Path, process::Command};

/// What a user would put in place of the words in capitals.
const PLACEHOLDERS: [(&str, &str); 8] = [
    ("VOLUME", "db"),
    ("VOLUME@FIRST%LAST", "db@a%b"),
    ("ID", "0b1c7a52-9d0e-4f6a-8c33-5e2d41a7f9b0"),
    ("NAME", "new"),
    ("NODE", "node1"),
    ("N", "2"),
    ("ROLE", "admin"),
    ("TIME", "1d"),
];

/// The last words of commands that only read.
const READS: [&str; 9] =
    ["list", "show", "status", "explain", "events", "top", "doctor", "dump", "configuration-page"];

/// The other commands that need no precondition, each with the reason.
const UNCONDITIONAL: [(&str, &str); 14] = [
    ("volume recover", "without --accept-data-loss, it only reads"),
    ("backup verify", "without --accept-data-loss, it only records what it finds"),
    ("volume adopt", "without an argument, it only lists"),
    ("node", "it starts a process"),
    ("token create", "it only adds"),
    ("client create", "it only adds"),
    ("cluster secure", "no command undoes it, so it cannot undo a later decision"),
    ("cluster raise-level", "the same, and it is refused until all nodes are upgraded"),
    ("cluster defaults", "it changes no existing volume"),
    ("cluster recover", "without --majority-is-lost, it only reads"),
    ("backup collect", "it deletes only what no backup refers to"),
    ("backup target remove", "it is refused while the target is in use, and leaves the contents"),
    ("disk add", "it keeps the data, and is refused while another node has the disk"),
    ("snapshot delete", "with --dry-run, it only reads"),
];

/// The commands that disconnect clients or redirect their I/O.
const AFFECT_CLIENTS: [&str; 6] = [
    "volume attach",
    "volume detach",
    "volume move",
    "volume relay",
    "volume unrelay",
    "volume recover",
];

/// Says which precondition a complete command lacks. A command that is not listed above needs an id.
fn missing_precondition(words: &[&str]) -> Option<&'static str> {
    let root = Cli::command();
    let path = words.iter().scan(&root, |command, word| {
        *command = command.find_subcommand(word)?;
        Some(*word)
    });
    let path = Vec::from_iter(path);
    let (verb, has) = (path.join(" "), |flag: &str| words.contains(&flag));
    let is_exempt = match verb.as_str() {
        "volume recover" | "backup verify" if has("--accept-data-loss") => false,
        "cluster recover" if has("--majority-is-lost") => false,
        "volume adopt" if words.len() > path.len() => false,
        "snapshot delete" if !has("--dry-run") => false,
        _ => UNCONDITIONAL.iter().any(|it| it.0 == verb),
    };
    if is_exempt || path.last().is_some_and(|it| READS.contains(it)) {
        return None;
    }
    let object = words.get(path.len()).and_then(|it| it.split('@').next());
    let is_by_id = object.is_some_and(|it| it.parse::<holdfast_types::VolumeId>().is_ok());
    match verb.as_str() {
        _ if !is_by_id && !has("--if-id") => Some("an id"),
        verb if AFFECT_CLIENTS.contains(&verb) && !has("--if-attachment") && !has("--if-free") => {
            Some("the attachment")
        }
        "node remove" if has("--force") && !has("--if-down") => Some("--if-down"),
        "backup delete" if !has("--if-running") => Some("--if-running"),
        "volume purge" if !has("--if-stay") => Some("--if-stay"),
        "volume replicas" if !has("--if-min-replicas") => Some("--if-min-replicas"),
        _ => None,
    }
}

/// Parses a command, and checks that it is safe to run much later.
fn parse_words<'a>(words: impl Iterator<Item = &'a str>) -> Result<(), clap::Error> {
    let fill = |word: &'a str| PLACEHOLDERS.iter().find(|it| it.0 == word).map_or(word, |it| it.1);
    let words = Vec::from_iter(words.map(fill));
    parse(&words)?;
    missing_precondition(&words).map_or(Ok(()), |missing| {
        Err(clap::Error::raw(ErrorKind::InvalidValue, format!("its preconditions lack {missing}")))
    })
}

#[test]
fn a_change_without_its_preconditions_is_reported() {
    for line in [
        "volume detach db",
        "volume detach db --if-id ID",
        "volume attach db --if-free",
        "volume recover db --accept-data-loss --from NODE",
        "volume undelete db",
        "volume unprotect db",
        "node remove NODE",
        "node remove ID --force",
        "volume purge ID",
        "volume replicas db --min-replicas 1 --if-id ID",
    ] {
        let error = parse_words(line.split(' ')).unwrap_err().to_string();
        assert!(error.contains("its preconditions lack"), "{line}: {error}");
    }
}

#[test]
fn every_command_with_values_can_be_pasted_into_a_shell() {
    let (all, mut wrong) = (holdfast_types::advice::examples(), Vec::new());
    for line in &all {
        let split = Command::new("sh").arg("-c").arg(format!("printf '%s\\n' {line}")).output();
        let words = String::from_utf8(split.unwrap().stdout).unwrap();
        assert!(words.starts_with("holdfast\n"), "{line}");
        wrong.extend(parse_words(words.lines().skip(1)).err().map(|it| format!("{line}: {it}")));
    }
    println!("{} commands", all.len());
    assert!(all.len() > 50 && wrong.is_empty(), "{wrong:#?}");
}

/// Collects the commands in backticks or parentheses from the product's strings.
fn scan(path: &Path, found: &mut BTreeSet<String>) {
    let name = path.file_name().unwrap().to_str().unwrap();
    if name.contains("tests") || ["sim", "fuzz", "advice.rs", "conventions.rs"].contains(&name) {
        return;
    }
    path.read_dir().into_iter().flatten().for_each(|entry| scan(&entry.unwrap().path(), found));
    if !name.ends_with(".rs") {
        return;
    }
    let source = fs::read_to_string(path).unwrap();
    let lines = source.split("#[cfg(test)]\nmod tests {").next().unwrap().lines().map(str::trim);
    let code = Vec::from_iter(lines.filter(|it| !it.starts_with("//"))).join("\n");
    let code = code.replace("\\\n", "").replace("`kubectl holdfast", "`holdfast");
    for start in ["`holdfast ", "(holdfast "] {
        let commands = code.split(start).skip(1).filter_map(|it| it.split(['`', ')', ',']).next());
        // "data format" is the first line of a data directory's marker.
        found.extend(commands.filter(|it| !it.starts_with("data format")).map(str::to_owned));
    }
}

#[test]
fn every_other_command_is_constant_and_at_most_incomplete() {
    let (mut all, mut wrong) = (BTreeSet::new(), Vec::new());
    for top in ["crates", "engine", "frontend", "replica"] {
        scan(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(top), &mut all);
    }
    let is_incomplete = |error: &clap::Error| {
        matches!(error.kind(), ErrorKind::MissingRequiredArgument | ErrorKind::DisplayHelp)
            || error.to_string().contains("a value is required")
    };
    for line in &all {
        assert!(!line.contains('{'), "declare {line:?} in holdfast_types::advice");
        let parsed = parse_words(line.split(' ').map(|it| it.trim_matches(['[', ']'])));
        wrong
            .extend(parsed.err().filter(|it| !is_incomplete(it)).map(|it| format!("{line}: {it}")));
    }
    println!("{} commands", all.len());
    assert!(all.len() > 50 && wrong.is_empty(), "{wrong:#?}");
}
