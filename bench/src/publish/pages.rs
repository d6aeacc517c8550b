//! Rewrites the generated blocks of the manual, which lie between `<!--NAME-->` and `<!--end-->`.

use super::tables::{HEADLINES, TABLES};
use crate::report::{BUSY_MARK, Report, busy_note, read, write};
use holdfast_tests::{Error, Result};
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

/// The file with every round of the published measurements.
pub(super) const OUTCOME: &str = "docs/performance.json";
const PAGE: &str = "docs/performance.md";
const README: &str = "README.md";
const UNMEASURED: &str = "Not measured";

/// The names of the tables, by the host and then by the commit that measured them.
type Origins = BTreeMap<String, BTreeMap<String, Vec<&'static str>>>;

/// Writes nothing if the report cannot be rendered.
pub(super) fn update(root: &Path, report: &Report) -> Result<()> {
    let files = render(root, report)?;
    report.store(&root.join(OUTCOME))?;
    files.iter().try_for_each(|(path, text)| write(&root.join(path), text))
}

/// Returns the path and the new contents of the page, its plots and the README.
fn render(root: &Path, report: &Report) -> Result<Vec<(String, String)>> {
    let (mut page, mut readme) = (read(&root.join(PAGE))?, read(&root.join(README))?);
    let (mut files, mut origins) = (Vec::new(), Origins::new());
    for published in TABLES {
        let (name, mut text) = (published.name, format!("{UNMEASURED}.\n"));
        if let Some(mut measured) = report.measurements.iter().find(|it| it.name == name).cloned() {
            let commits = origins.entry(measured.machine.host.clone()).or_default();
            commits.entry(measured.machine.commit.clone()).or_default().push(name);
            measured.table.cells.retain(|cell| (published.shows)(&cell.row));
            text = measured.markdown();
            if let Some((title, svg)) = published.plot.zip(measured.table.plot()?) {
                text += &format!("\n![{title}](images/{name}.svg)\n");
                files.push((format!("docs/images/{name}.svg"), svg));
            }
        }
        replace(&mut page, name, &text)?;
    }
    replace(&mut page, "origin", &list_origins(&origins))?;
    replace(&mut readme, "figures", &headlines(&page)?)?;
    files.extend([(PAGE.to_owned(), page), (README.to_owned(), readme)]);
    Ok(files)
}

fn list_origins(origins: &Origins) -> String {
    let of_host = origins.iter().map(|(host, commits)| {
        let items =
            commits.iter().map(|(commit, names)| format!("- {commit}: {}\n", names.join(", ")));
        format!("These commits and tables ran on {host}:\n\n{}", items.collect::<String>())
    });
    of_host.collect::<Vec<_>>().join("\n")
}

/// Builds the README's table from the text of the page.
fn headlines(page: &str) -> Result<String> {
    let mut text = "| Measure | Result |\n|---|--:|\n".to_owned();
    for (label, [name, row, column]) in HEADLINES {
        let table = page[block(page, name)?].trim();
        let figure = if table.starts_with('|') {
            cell(table, row, column)
        } else {
            Some(UNMEASURED.to_owned())
        };
        let missing = || Error::Tool(format!("the table {name} lacks {row:?} for {column:?}"));
        text += &format!("| {label} | {} |\n", figure.ok_or_else(missing)?);
    }
    if text.contains(BUSY_MARK) {
        text += &format!("\n{}\n", busy_note());
    }
    Ok(text)
}

/// Returns a figure, with the mark of its row.
fn cell(table: &str, row: &str, column: &str) -> Option<String> {
    let mut lines = table.lines().map(|line| line.split('|').map(str::trim));
    let at = lines.next()?.position(|heading| heading == column)?;
    lines.find_map(|mut cells| {
        let mark = cells.clone().nth(1)?.strip_prefix(row)?;
        let figure = cells.nth(at).filter(|_| mark.chars().all(|it| it == BUSY_MARK))?;
        Some(format!("{figure}{mark}"))
    })
}

fn block(text: &str, name: &str) -> Result<Range<usize>> {
    let marker = format!("<!--{name}-->");
    let start = text.find(&marker).map(|at| at + marker.len());
    let range = start.and_then(|start| Some(start..start + text[start..].find("<!--end-->")?));
    range.ok_or_else(|| Error::Tool(format!("the manual lacks the block {marker}")))
}

fn replace(text: &mut String, name: &str, contents: &str) -> Result<()> {
    block(text, name).map(|range| text.replace_range(range, &format!("\n\n{contents}\n")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::publish::ROOT;

    fn text(path: &str) -> String {
        read(&Path::new(ROOT).join(path)).unwrap()
    }

    #[test]
    fn the_readme_has_the_figures_of_the_page() {
        let (readme, expected) = (text(README), headlines(&text(PAGE)).unwrap());
        assert_eq!(readme[block(&readme, "figures").unwrap()].trim(), expected.trim());
    }

    #[test]
    fn the_readme_repeats_the_mark_of_a_busy_row() {
        let page = text(PAGE)
            .replace(BUSY_MARK, "")
            .replace("| Longest write, ms", "| Longest write, ms†");
        let readme = headlines(&page).unwrap();
        let marked: Vec<_> = readme.lines().filter(|line| line.contains(BUSY_MARK)).collect();
        assert!(
            marked.len() == 2 && marked[0].contains("longest write") && marked[1] == busy_note(),
            "{readme}"
        );
    }

    #[test]
    fn the_page_is_short_and_shows_the_stored_rounds() {
        assert!(text(PAGE).split_whitespace().count() <= 2000);
        let report = Report::load(&Path::new(ROOT).join(OUTCOME)).unwrap();
        for (path, expected) in render(Path::new(ROOT), &report).unwrap() {
            assert!(text(&path) == expected, "{path} is stale; run `publish --render-only`");
        }
    }

    #[test]
    fn no_published_command_tunes_the_nodes() {
        for table in TABLES {
            let args = crate::options::tests::parse(table.command).unwrap().node_args;
            assert!(args.iter().step_by(2).all(|flag| flag == "--capacity"), "{args:?}");
        }
    }

    #[test]
    fn every_published_command_is_valid() {
        for table in TABLES {
            let options = crate::options::tests::parse(table.command).unwrap();
            crate::fio::job::select(&options.jobs, false).unwrap();
        }
    }
}
