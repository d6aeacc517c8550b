//! Checks that each row of the table of waits names a test that exists.

use super::root;
use std::fs;

/// Returns the attributes of the function `name`, or of the first test in the module `name`.
fn attributes_of<'a>(name: &str, source: &'a str) -> Option<&'a str> {
    let before = match source.split_once(&format!("mod {name} {{")) {
        Some((_, module)) => module.split_once("() {")?.0,
        None => source.split_once(&format!("fn {name}()"))?.0,
    };
    before.rsplit("\n\n").next()
}

#[test]
fn every_wait_names_a_test_that_exists() {
    let page = fs::read_to_string(root().join("docs/development/waits.md")).unwrap();
    let tables = page.split("\n\n").filter(|block| block.starts_with("| Wait |"));
    let rows: Vec<_> = tables.flat_map(|table| table.lines().skip(2)).collect();
    assert!(rows.len() > 30, "the tables were not found");
    for row in rows {
        let cell = row.rsplit('|').nth(1).unwrap();
        assert!(cell.contains("[`"), "this row links to no test: {row}");
        for link in cell.split("[`").skip(1) {
            let (name, rest) = link.split_once("`](").expect(row);
            let file = rest.split_once(')').expect(row).0;
            let source =
                fs::read_to_string(root().join("docs/development").join(file)).expect(file);
            let attributes = attributes_of(name, &source).expect(name);
            let is_test = attributes.contains("#[test]") || attributes.contains("#[tokio::test");
            assert!(is_test && !attributes.contains("#[ignore"), "{name} is not a test that runs");
        }
    }
}
