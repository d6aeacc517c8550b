//! Text tables whose columns are sized to their contents, and lists of labelled values.

use holdfast_types::{size, text::printable};
use std::fmt::{self, Display};

/// Stands for an empty cell.
const BLANK: &str = "-";

/// A table with a row for each of some items, which is built column by column.
pub(crate) struct Table<'a, T> {
    items: Vec<&'a T>,
    /// The heading and the cells of each column, padded to one width.
    columns: Vec<Vec<String>>,
}

impl<'a, T> Table<'a, T> {
    pub(crate) fn of(items: impl IntoIterator<Item = &'a T>) -> Self {
        Self { items: items.into_iter().collect(), columns: Vec::new() }
    }

    /// Adds a left-aligned column.
    pub(crate) fn text<C: Display>(self, heading: &str, cell: impl Fn(&'a T) -> C) -> Self {
        self.column(heading, cell, |text, width| format!("{text:<width$}"))
    }

    /// Adds a right-aligned column.
    pub(crate) fn number<C: Display>(self, heading: &str, cell: impl Fn(&'a T) -> C) -> Self {
        self.column(heading, cell, |text, width| format!("{text:>width$}"))
    }

    /// Adds a column of sizes in bytes, which may be unknown.
    pub(crate) fn size<C: Into<Option<u64>>>(self, heading: &str, cell: impl Fn(&T) -> C) -> Self {
        self.number(heading, |item| or_blank(cell(item).into().map(size::show)))
    }

    /// Keeps the last column only if a row has a value in it.
    pub(crate) fn unless_empty(mut self) -> Self {
        self.columns.pop_if(|column| column[1..].iter().all(|cell| cell.trim() == BLANK));
        self
    }

    /// Keeps the last column only if it `is_wanted`.
    pub(crate) fn only_if(mut self, is_wanted: bool) -> Self {
        self.columns.pop_if(|_| !is_wanted);
        self
    }

    fn column<C: Display>(
        mut self,
        heading: &str,
        cell: impl Fn(&'a T) -> C,
        pad: fn(&str, usize) -> String,
    ) -> Self {
        let cells = self.items.iter().map(|item| match cell(item).to_string().as_str() {
            "" => BLANK.to_owned(),
            text => printable(text).into_owned(),
        });
        let texts: Vec<_> = [heading.to_owned()].into_iter().chain(cells).collect();
        let width = texts.iter().map(|text| text.chars().count()).max().unwrap_or(0);
        self.columns.push(texts.iter().map(|text| pad(text, width)).collect());
        self
    }
}

impl<T> Display for Table<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for row in 0..=self.items.len() {
            let cells: Vec<_> = self.columns.iter().map(|column| column[row].as_str()).collect();
            writeln!(f, "{}", cells.join("  ").trim_end())?;
        }
        Ok(())
    }
}

/// The text of an optional value, which is empty if there is none.
pub(crate) fn or_blank(value: impl IntoIterator<Item: Display>) -> String {
    value.into_iter().map(|it| it.to_string()).collect()
}

/// The line of a labelled value.
pub(crate) fn field(label: &str, value: impl Display) -> String {
    format!("{label:<10} {value}\n")
}

/// A line for each labelled value, with its control characters escaped.
pub(crate) fn fields(lines: &[(&str, String)]) -> String {
    lines.iter().map(|(label, value)| field(label, printable(value))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_line_up() {
        let rows = [("a", "10GiB", "serving"), ("longer", "1B", "")];
        let table = Table::of(&rows).text("NAME", |it| it.0).number("SIZE", |it| it.1);
        let table = table.size("USED", |_| None::<u64>).unless_empty();
        let table = table.text("STATE", |it| it.2).unless_empty();
        assert_eq!(
            table.to_string(),
            "NAME     SIZE  STATE\na       10GiB  serving\nlonger     1B  -\n"
        );
        assert_eq!(
            table.only_if(false).to_string(),
            "NAME     SIZE\na       10GiB\nlonger     1B\n"
        );
    }
}
