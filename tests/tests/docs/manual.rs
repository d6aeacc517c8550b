//! Checks the structure of the manual.

use super::{documents, pages, root};
use std::fs;
use std::path::Path;

const GUIDE_PAGES_MAX: usize = 8;

/// Whether the page exists, and has a heading to which GitHub gives this anchor.
fn has_anchor(page: &Path, anchor: &str) -> bool {
    let text = fs::read_to_string(page).unwrap_or_default();
    let prose = text.split("```").step_by(2).flat_map(str::lines);
    prose.filter(|line| line.starts_with('#')).any(|heading| {
        let mut name = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        name.retain(|it| it.is_alphanumeric() || it == '-' || it == '_');
        name == anchor
    })
}

#[test]
fn the_guide_has_at_most_eight_pages() {
    let mut guide = pages("docs/guide");
    guide.push(root().join("docs/getting-started.md"));
    assert!(guide.len() <= GUIDE_PAGES_MAX, "{guide:#?}");
}

#[test]
fn the_links_of_released_alerts_and_messages_work() {
    let list = include_str!("released_links.txt");
    let mut links: Vec<&str> = list.lines().filter(|line| !line.starts_with('#')).collect();
    assert!(links.len() > 30, "{links:?}");
    let docs = root().join("docs");
    links.retain(|&link| match link.split_once('#') {
        Some((page, anchor)) => !has_anchor(&docs.join(page), anchor),
        None => !docs.join(link).is_file(),
    });
    assert!(links.is_empty(), "installed releases still name {links:#?}");
}

#[test]
fn every_linked_heading_exists() {
    let (mut dead, mut checked) = (Vec::new(), 0);
    for document in documents() {
        let text = fs::read_to_string(&document).unwrap();
        let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        let local = links.filter(|link| !link.contains("://"));
        for (file, anchor) in local.filter_map(|link| link.split_once('#')) {
            let page =
                if file.is_empty() { document.clone() } else { document.with_file_name(file) };
            checked += 1;
            if !has_anchor(&page, anchor) {
                dead.push(format!("{}: {file}#{anchor}", document.display()));
            }
        }
    }
    assert!(checked > 100, "no links were found");
    assert!(dead.is_empty(), "{dead:#?}");
}

/// The phrases of a text that speak of a feature level or an earlier release.
fn history_in(text: &str) -> Vec<String> {
    let text = text.to_lowercase();
    let words = text.split(|it: char| it.is_whitespace() || it == ']');
    let words = words.map(|word| word.trim_matches(|it: char| !it.is_alphanumeric()));
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).chain([""; 3]).collect();
    let is_history = |phrase: &[&str]| match *phrase {
        ["feature", "level" | "levels", ..]
        | ["old" | "older" | "earlier" | "previous", "release" | "releases", ..] => true,
        ["level", number, ..] => number.parse::<u8>().is_ok(),
        // A number with a unit is not a version.
        [_, "s" | "ms" | "times", ..] | [_, "to", _, "s" | "ms"] => false,
        [word, ..] => matches!(word.as_bytes(), [b'0', b'.', b'1'..=b'9']),
        [] => false,
    };
    words.windows(4).filter(|&phrase| is_history(phrase)).map(|phrase| phrase.join(" ")).collect()
}

#[test]
fn only_the_pages_on_upgrades_and_formats_speak_of_levels_and_old_releases() {
    for text in ["It needs [feature\nlevel](upgrading.md) 4.", "below level 7", "Nodes of 0.5."] {
        assert_eq!(history_in(text).len(), 1, "{text}");
    }
    let indexes = vec![root().join("README.md"), root().join("docs/README.md")];
    let mut manual = [pages("docs"), pages("docs/guide"), indexes].concat();
    manual.retain(|page| !page.ends_with("upgrading.md") && !page.ends_with("format.md"));
    for page in manual {
        let text = fs::read_to_string(&page).unwrap();
        // The generated table of settings has to describe this flag.
        let lines = text.split_inclusive('\n').filter(|it| !it.starts_with("| `--feature-level "));
        let found = history_in(&lines.collect::<String>());
        assert!(found.is_empty(), "move to docs/upgrading.md from {}: {found:?}", page.display());
    }
}
