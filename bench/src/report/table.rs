//! The table in which every scenario records its figures.

use crate::busy::{BUSY_PERCENT_MAX, BusyMeter};
use serde::{Deserialize, Serialize};

/// The heading of a column of ratios begins with this.
pub(crate) const RATIO: &str = "Ratio";
/// Follows the label of a row for which the machine was too busy.
pub(crate) const BUSY_MARK: char = '†';

/// Figures by row and column, in the order in which they were first recorded.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Table {
    pub(crate) cells: Vec<Cell>,
    /// Named series of the requests that completed in each second.
    pub timelines: Vec<(String, Vec<u64>)>,
    /// Sentences that explain missing figures, or departures from the command line.
    pub(crate) notes: Vec<String>,
    /// Present while a scenario records its figures.
    #[serde(skip)]
    pub(crate) meter: Option<BusyMeter>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Cell {
    pub(crate) row: String,
    pub(crate) column: String,
    pub(crate) rounds: Vec<f64>,
    /// How busy the machine's CPUs were, in the rounds for which that is known.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    busy_percent: Vec<f64>,
}

impl Table {
    /// Adds one round's value. NaN and infinity stand for a figure that does not apply.
    pub(crate) fn record(&mut self, row: &str, column: &str, value: f64) {
        let busy_percent = self.meter.as_mut().map_or(f64::NAN, BusyMeter::read);
        self.record_at(row, column, value, busy_percent);
    }

    /// Sets how busy the CPUs were for the next figures, whose loads did not just end.
    pub(crate) fn set_busy(&mut self, percent: f64) {
        if let Some(meter) = &mut self.meter {
            meter.set(percent);
        }
    }

    fn record_at(&mut self, row: &str, column: &str, value: f64, busy_percent: f64) {
        let busy_percent = Vec::from_iter(busy_percent.is_finite().then(|| busy_percent.round()));
        match self.cells.iter_mut().find(|cell| cell.row == row && cell.column == column) {
            _ if !value.is_finite() => {}
            Some(cell) => {
                cell.rounds.push(value);
                cell.busy_percent.extend(busy_percent);
            }
            None => {
                let (row, column) = (row.into(), column.into());
                self.cells.push(Cell { row, column, rounds: vec![value], busy_percent });
            }
        }
    }

    /// Adds one round's value for each column, and its ratio to the first. Ratios are taken within
    /// a round, because a disk's speed varies more between rounds.
    pub(crate) fn compare(&mut self, row: &str, columns: &[impl AsRef<str>], values: &[f64]) {
        let pairs = || columns.iter().map(AsRef::as_ref).zip(values);
        pairs().for_each(|(column, value)| self.record(row, column, *value));
        for (column, value) in pairs().skip(1) {
            let named = format!("{RATIO}, {column}");
            self.record(row, if columns.len() == 2 { RATIO } else { &named }, value / values[0]);
        }
    }

    /// The median of a cell's rounds.
    #[must_use]
    pub fn get(&self, row: &str, column: &str) -> Option<f64> {
        self.cell(row, column).map(|cell| median(&cell.rounds))
    }

    fn cell(&self, row: &str, column: &str) -> Option<&Cell> {
        self.cells.iter().find(|cell| cell.row == row && cell.column == column)
    }

    /// The figures are medians, so the median round decides.
    fn is_busy(&self, row: &str) -> bool {
        self.cells.iter().any(|it| it.row == row && median(&it.busy_percent) > BUSY_PERCENT_MAX)
    }

    fn labels(&self, label: fn(&Cell) -> &str) -> Vec<&str> {
        let mut seen = std::collections::HashSet::new();
        self.cells.iter().map(label).filter(|label| seen.insert(*label)).collect()
    }

    /// Renders Markdown whose columns also line up on a terminal.
    pub(crate) fn markdown(&self) -> String {
        let (rows, columns) = (self.labels(|it| &it.row), self.labels(|it| &it.column));
        let mut lines = vec!["|".to_owned(); rows.len() + 2];
        for column in [None].into_iter().chain(columns.into_iter().map(Some)) {
            let mut texts = vec![column.unwrap_or("Measure").to_owned(), String::new()];
            texts.extend(rows.iter().map(|row| match column {
                None if self.is_busy(row) => format!("{row}{BUSY_MARK}"),
                None => (*row).to_owned(),
                Some(column) => self.cell(row, column).map(Cell::text).unwrap_or_default(),
            }));
            let width = texts.iter().map(|text| text.chars().count()).max().unwrap_or(0);
            for (at, text) in texts.iter().enumerate() {
                lines[at] += &match (at, column) {
                    (1, None) => format!("-{text:-<width$}-|"),
                    (1, Some(_)) => format!("-{text:-<width$}:|"),
                    (_, None) => format!(" {text:<width$} |"),
                    (_, Some(_)) => format!(" {text:>width$} |"),
                };
            }
        }
        if rows.iter().any(|row| self.is_busy(row)) {
            lines.push(format!("\n{}", busy_note()));
        }
        lines.extend(self.notes.iter().map(|note| format!("\n{note}")));
        lines.join("\n") + "\n"
    }
}

impl Cell {
    fn text(&self) -> String {
        let text = figure(median(&self.rounds));
        if self.rounds.len() == 1 || !self.column.starts_with(RATIO) {
            return text;
        }
        let extreme = |pick: fn(f64, f64) -> f64| self.rounds.iter().copied().fold(f64::NAN, pick);
        format!("{text} ({}–{})", figure(extreme(f64::min)), figure(extreme(f64::max)))
    }
}

/// The footnote for [`BUSY_MARK`].
pub(crate) fn busy_note() -> String {
    format!("{BUSY_MARK}The CPUs were over {BUSY_PERCENT_MAX}% busy.")
}

/// The median, or NaN for an empty list.
pub(crate) fn median(values: &[f64]) -> f64 {
    let mut values = values.to_vec();
    values.sort_by(f64::total_cmp);
    let upper = values.get(values.len() / 2);
    upper.map_or(f64::NAN, |upper| upper.midpoint(values[(values.len() - 1) / 2]))
}

/// Formats a value as `12,345`, `123`, `12.3` or `1.23`.
pub(crate) fn figure(value: f64) -> String {
    match value.abs() {
        100.0.. => {
            let mut digits = format!("{:.0}", value.abs());
            (1..digits.len()).rev().skip(2).step_by(3).for_each(|at| digits.insert(at, ','));
            if value < 0.0 { format!("-{digits}") } else { digits }
        }
        10.0.. => format!("{value:.1}"),
        0.0 => "0".to_owned(),
        _ => format!("{value:.2}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ratio_is_the_median_of_the_per_round_ratios() {
        let mut table = Table::default();
        for round in [[100.0, 90.0], [400.0, 100.0], [500.0, 450.0], [f64::NAN, 200.0]] {
            table.compare("IOPS", &["a", "b"], &round);
        }
        let expected = "| Measure |   a |   b |            Ratio |\n\
                        |---------|----:|----:|-----------------:|\n\
                        | IOPS    | 400 | 150 | 0.90 (0.25–0.90) |\n";
        assert_eq!(table.markdown(), expected);
        assert!(table.plot().unwrap().unwrap().contains("IOPS: 0.90"));
        table.timelines.push(("Steady".to_owned(), (0..180).map(|it| it * 300).collect()));
        assert!(table.plot().unwrap().unwrap().contains("Steady"));
    }

    #[test]
    fn a_row_is_marked_if_the_machine_was_too_busy_in_most_rounds() {
        let mut table = Table::default();
        for (row, rounds) in [("calm", [99.0, 80.0, 10.0]), ("hot", [81.0, 10.0, 99.0])] {
            rounds.into_iter().for_each(|percent| table.record_at(row, "a", 1.0, percent));
        }
        let stored: Table = serde_json::from_value(serde_json::to_value(table).unwrap()).unwrap();
        let expected = "| Measure |    a |\n|---------|-----:|\n| calm    | 1.00 |\n| hot†    | 1.00 |\n\n\
                        †The CPUs were over 80% busy.\n";
        assert_eq!(stored.markdown(), expected);
    }

    #[test]
    fn figures_are_rounded_and_have_commas() {
        let texts = [0.0, 1.234, 12.34, 999.4, 999.6, 1_234_567.0, -100.0].map(figure);
        assert_eq!(texts, ["0", "1.23", "12.3", "999", "1,000", "1,234,567", "-100"]);
    }
}
