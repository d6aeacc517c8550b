//! One row for each job: rates side by side, and how they compare.

use super::grid::Grid;
use super::{references, units};
use crate::outcome::{Block, Column, Figures, Job, JobOutcome};

/// Jobs with at least this block size are reported in MB/s instead of IOPS.
const LARGE_BYTES: u64 = 1 << 20;

/// How columns are headed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HeaderStyle {
    /// By their ids, for a terminal.
    Short,
    /// By their titles.
    Long,
}

/// The unit in which a job's rate is reported.
pub(super) fn unit(job: &Job) -> &'static str {
    if job.block_bytes >= LARGE_BYTES { "MB/s" } else { "IOPS" }
}

/// A rate in that unit.
pub(super) fn rate(job: &Job, figures: &Figures) -> f64 {
    if job.block_bytes >= LARGE_BYTES { figures.megabytes_per_s } else { figures.iops }
}

/// The columns of the servers that ran.
pub(super) fn present(block: &Block) -> impl Iterator<Item = &Column> {
    block.columns.iter().filter(|column| column.absent.is_none())
}

/// Builds the summary table of a block.
pub(super) fn grid(block: &Block, names: HeaderStyle) -> Grid {
    let mut head = vec!["job".to_owned(), String::new()];
    head.extend(present(block).map(|column| match names {
        HeaderStyle::Short => column.id.clone(),
        HeaderStyle::Long => column.title.clone(),
    }));
    let mut grid = Grid::new(head).words(2);
    for job in &block.jobs {
        let mut row = vec![job.job.title.clone(), unit(&job.job).to_owned()];
        row.extend(present(block).map(|column| {
            let Some(result) = job.of(&column.id) else { return units::NONE.to_owned() };
            let Some(figures) = &result.median else { return "failed".to_owned() };
            let rate = units::count(rate(&job.job, figures));
            let ratios = ratios(block, job, column);
            match ratios.iter().all(|ratio| ratio == units::NONE) {
                true => rate,
                false => format!("{rate} ({})", ratios.join(", ")),
            }
        }));
        grid.row(row);
    }
    grid
}

/// How `column` compares with each reference of the block, in their order.
pub(super) fn ratios(block: &Block, job: &JobOutcome, column: &Column) -> Vec<String> {
    let ratio = |to: &Column| job.ratio(&column.id, &to.id).filter(|_| to.id != column.id);
    let ratios = references(block).into_iter().map(ratio);
    ratios.map(|ratio| ratio.map_or_else(|| units::NONE.to_owned(), units::ratio)).collect()
}

/// The caption that explains the summary table.
pub(super) fn legend(block: &Block) -> String {
    let turns = match block.interleaved {
        true => "servers took turns in every round",
        false => "each server did all its rounds before the next came up",
    };
    let titles: Vec<&str> = references(block).iter().map(|column| column.title.as_str()).collect();
    match titles[..] {
        [] => format!("Medians; {turns}."),
        [one] => format!("Medians; in brackets that of the rounds' ratios to {one}; {turns}."),
        _ => format!(
            "Medians; in brackets those of the rounds' ratios to {}; {turns}.",
            titles.join(" and to ")
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::super::sample;
    use super::*;

    #[test]
    fn shows_rates_and_ratios_to_the_baseline() {
        let text = grid(&sample::block(), HeaderStyle::Short).text();
        let lines: Vec<&str> = text.lines().map(str::trim_end).collect();
        assert_eq!(
            lines,
            [
                "job                           holdfast-x3  qemu-nbd",
                "4k random write QD32  IOPS  3,000 (1.50×)     2,000",
                "1 MiB write QD8       MB/s    400 (0.40×)     1,000",
                "4k random read QD1    IOPS         failed     7,000",
            ]
        );
        assert!(legend(&sample::block()).contains("ratios to qemu-nbd"));
    }

    #[test]
    fn compares_with_the_floor_too() {
        let block = sample::with_floor();
        let text = grid(&block, HeaderStyle::Short).text();
        let line = text.lines().nth(1).unwrap();
        for cell in ["3,000 (1.50×, 0.60×)", "2,000 (–, 0.40×)", "5,000 (2.50×, –)"] {
            assert!(line.contains(cell), "no {cell} in {line}");
        }
        assert!(legend(&block).contains("ratios to qemu-nbd and to floor, 3 copies;"));
    }

    #[test]
    fn compares_with_another_where_there_is_no_baseline() {
        let mut block = sample::block();
        let renamed = block.columns.iter_mut().find(|column| column.id == "qemu-nbd");
        renamed.unwrap().id = "ceph".to_owned();
        for result in block.jobs.iter_mut().flat_map(|job| &mut job.results) {
            result.column = result.column.replace("qemu-nbd", "ceph");
        }
        assert!(grid(&block, HeaderStyle::Short).text().contains("3,000 (1.50×)"));
    }
}
