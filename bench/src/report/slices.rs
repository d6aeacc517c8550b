//! Formats the results of a time-sliced comparison.

use super::{grid::Grid, units::count};
use crate::{slices::Row, subject::SubjectKind};

/// Each server's operations a second, and how they compare with the first one's.
#[must_use]
pub fn ratios(kinds: &[SubjectKind], rows: &[Row]) -> String {
    let others = kinds.iter().skip(1).flat_map(|kind| [kind.id(), "ratio"]);
    let first = kinds.first().map(|kind| kind.id());
    let mut grid = Grid::new(["job"].into_iter().chain(first).chain(others));
    for row in rows {
        let mut cells = vec![row.job.title.clone(), count(row.iops(0))];
        for server in 1..kinds.len() {
            let [least, median, most] = row.ratios(server);
            cells.push(count(row.iops(server)));
            cells.push(format!("{median:.2} ({least:.2} to {most:.2})"));
        }
        grid.row(cells);
    }
    grid.text() + "Medians of IOPS, and of the rounds' ratios to the first, with their range.\n"
}
