//! Parses the commands that messages advise with the real parser (ADR 0117).

use super::tests::parse;
use clap::error::ErrorKind;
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

fn parse_words<'a>(words: impl Iterator<Item = &'a str>) -> Result<(), clap::Error> {
    let fill = |word: &'a str| PLACEHOLDERS.iter().find(|it| it.0 == word).map_or(word, |it| it.1);
    parse(&Vec::from_iter(words.map(fill))).map(drop)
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
