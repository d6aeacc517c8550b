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
            let page = if file.is_empty() { document.clone() } else { document.with_file_name(file) };
            checked += 1;
            if !has_anchor(&page, anchor) {
                dead.push(format!("{}: {file}#{anchor}", document.display()));
            }
        }
    }
    assert!(checked > 100, "no links were found");
    assert!(dead.is_empty(), "{dead:#?}");
}
