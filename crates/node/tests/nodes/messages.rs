//! No decision reads the text of a message (ADR 0127).
//!
//! The check is textual. It finds searches for a phrase, and searches in a value that is named like
//! a message. It cannot see a comparison of two strings with other names.

use std::{fs, path::Path};

/// The crates that are checked besides the daemon's.
const CRATES: [&str; 4] = ["meta", "csi", "kubernetes", "cli"];
const SEARCHES: [&str; 8] = [
    ".contains(",
    ".starts_with(",
    ".ends_with(",
    ".strip_prefix(",
    ".strip_suffix(",
    ".split_once(",
    "== ",
    "!= ",
];
const MESSAGES: [&str; 8] =
    ["message", "error", "reason", "cause", "notice", "summary", "remedy", "to_string()"];

/// The files that may read a text, each with the number of places.
const ALLOWED: &[(&str, usize)] = &[
    // These translate what a node of an earlier release has sent.
    ("cluster/src/peer/released.rs", 1),
    ("csi/src/controller/create.rs", 1),
    // These parse a file.
    ("local/src/data_dir.rs", 1),
    ("cli/src/doctor/device.rs", 1),
    // These only lay out, add or omit a line of output.
    ("local/src/disks.rs", 1),
    ("cli/src/doctor.rs", 1),
    ("cli/src/commands/backup/restore.rs", 1),
    // These are tests.
    ("cli/src/args/advice.rs", 3),
    ("cli/src/args/forms.rs", 1),
];

fn is_phrase(code: &str) -> bool {
    let literal = code.strip_prefix('"').and_then(|rest| rest.split('"').next()).unwrap_or("");
    let is_gap =
        |it: &[u8]| it[0].is_ascii_alphabetic() && it[1] == b' ' && it[2].is_ascii_alphabetic();
    literal.as_bytes().windows(3).any(is_gap)
}

/// Counts the lines of `source` that read a message, up to its module of tests.
fn readers(source: &str) -> usize {
    let product = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or(source);
    let names_phrase = |code: &str| {
        let name = code.split(|it: char| !it.is_ascii_uppercase() && it != '_').next();
        let definition = product.split_once(&format!("const {}: &str =", name.unwrap_or("")));
        definition.is_some_and(|(_, value)| is_phrase(value.trim_start()))
    };
    let reads = |line: &str, search: &str| {
        line.match_indices(search).any(|(at, _)| {
            let (receiver, argument) = (&line[..at], &line[at + search.len()..]);
            is_phrase(argument)
                || names_phrase(argument)
                || MESSAGES.iter().any(|it| receiver.ends_with(it))
        })
    };
    let code = product.lines().filter(|line| !line.trim_start().starts_with("//"));
    code.filter(|line| SEARCHES.iter().any(|search| reads(line, search))).count()
}

fn search(crates: &Path, path: &Path, found: &mut Vec<(String, usize)>) {
    let name = path.strip_prefix(crates).unwrap().to_str().unwrap();
    if path.is_dir() {
        fs::read_dir(path).unwrap().for_each(|it| search(crates, &it.unwrap().path(), found));
    } else if path.extension().is_some_and(|it| it == "rs") && !name.contains("tests") {
        let count = readers(&fs::read_to_string(path).unwrap());
        found.extend((count > 0).then(|| (name.to_owned(), count)));
    }
}

#[test]
fn no_decision_reads_the_text_of_a_message() {
    let (crates, mut found) = (Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap(), Vec::new());
    for name in crate::layers::CRATES.into_iter().chain(CRATES) {
        search(crates, &crates.join(name).join("src"), &mut found);
    }
    found.retain(|(name, count)| !ALLOWED.contains(&(name.as_str(), *count)));
    assert!(found.is_empty(), "give the reason a type, and match on that: {found:?}");
}

#[test]
fn the_check_finds_phrases_and_messages_but_no_names() {
    assert_eq!(readers("if state.contains(\"for its key\") {"), 1);
    assert_eq!(readers("const KEY: &str = \"for its key\";\nif state.contains(KEY) {"), 1);
    assert_eq!(readers("if refused.message.starts_with(field) {"), 1);
    assert_eq!(readers("if url.starts_with(\"s3://\") && error == Error::Gone {"), 0);
}
