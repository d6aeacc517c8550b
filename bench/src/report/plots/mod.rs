//! SVG plots.
//!
//! `rates` draws bars and `latencies` draws percentiles. Both use the layout in `panels`, with one
//! panel for each job and one row for each server. A server has the same colour in all of them.
//! `curves` draws scaling curves and per-second rates.

mod curves;
mod latencies;
mod panels;
mod rates;

use crate::outcome::{Block, Column, Curve, Outcome};
use crate::report::sustained;
use holdfast_tests::{Error, Result};
use plotters::style::RGBColor;

/// The result of a drawing step, with the plotting library's errors boxed.
type DrawResult = std::result::Result<(), Box<dyn std::error::Error>>;

/// A colour-blind-safe palette from Okabe and Ito, "Color Universal Design", 2008, without yellow
/// and with grey instead of black.
const COLOURS: [RGBColor; 7] = [
    RGBColor(213, 94, 0),
    RGBColor(0, 114, 178),
    RGBColor(86, 180, 233),
    RGBColor(0, 158, 115),
    RGBColor(204, 121, 167),
    RGBColor(230, 159, 0),
    RGBColor(110, 110, 110),
];

/// The colour of the server or line with this index.
fn colour(index: usize) -> RGBColor {
    COLOURS[index % COLOURS.len()]
}

/// Which server has which colour in all plots of a run.
#[derive(Clone, Debug)]
struct Palette<'a>(Vec<&'a str>);

impl<'a> Palette<'a> {
    fn new(blocks: &'a [Block]) -> Palette<'a> {
        let mut ids: Vec<&str> = Vec::new();
        for column in blocks.iter().flat_map(|block| &block.columns) {
            if !ids.contains(&column.id.as_str()) {
                ids.push(&column.id);
            }
        }
        Palette(ids)
    }

    fn of(&self, column: &Column) -> RGBColor {
        colour(self.0.iter().position(|id| *id == column.id).unwrap_or_default())
    }
}

/// A rendered plot that has not been saved yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PlotFile {
    /// The file name.
    pub(super) file: String,
    pub(super) svg: String,
}

/// Every plot of an outcome.
pub(super) fn all(outcome: &Outcome) -> Result<Vec<PlotFile>> {
    let mut pictures = Vec::new();
    let mut draw = |file: String, draw: &dyn Fn(&mut String) -> DrawResult| -> Result<()> {
        let mut svg = String::new();
        draw(&mut svg).map_err(|error| Error::Tool(format!("draw {file}: {error}")))?;
        pictures.push(PlotFile { file, svg });
        Ok(())
    };
    let palette = Palette::new(&outcome.blocks);
    for (index, block) in outcome.blocks.iter().enumerate() {
        draw(rates_file(index), &|svg| rates::draw(block, &palette, svg))?;
        draw(latencies_file(index), &|svg| latencies::draw(block, &palette, svg))?;
    }
    for (index, outcome) in outcome.sustained.iter().enumerate() {
        let curve = sustained::curve(outcome);
        draw(sustained_file(index), &|svg| curves::draw(&curve, svg))?;
    }
    for curve in outcome.scale.iter().flat_map(|scale| &scale.curves) {
        draw(curve_file(curve), &|svg| curves::draw(curve, svg))?;
    }
    Ok(pictures)
}

/// The plot of rates of the `index`th block.
pub(super) fn rates_file(index: usize) -> String {
    format!("rates-{}.svg", index + 1)
}

/// The plot of latencies of the `index`th block.
pub(super) fn latencies_file(index: usize) -> String {
    format!("latencies-{}.svg", index + 1)
}

/// The plot of the `index`th sustained job.
pub(super) fn sustained_file(index: usize) -> String {
    format!("sustained-{}.svg", index + 1)
}

/// The plot of a curve.
pub(super) fn curve_file(curve: &Curve) -> String {
    format!("scale-{}.svg", curve.id)
}

#[cfg(test)]
mod tests {
    use super::super::sample;
    use super::*;

    #[test]
    fn a_server_keeps_its_colour() {
        let mut blocks = [sample::block(), sample::block()];
        blocks[1].columns.reverse();
        let palette = Palette::new(&blocks);
        for column in &blocks[0].columns {
            let same =
                blocks[1].columns.iter().filter(|other| palette.of(other) == palette.of(column));
            assert_eq!(same.map(|other| &other.id).collect::<Vec<_>>(), [&column.id]);
        }
    }

    #[test]
    fn draws_every_plot_even_without_data() {
        let mut outcome = sample::outcome();
        assert_eq!(all(&outcome).unwrap().len(), 6);
        for block in &mut outcome.blocks {
            block.jobs.iter_mut().for_each(|job| job.results.clear());
        }
        for curve in &mut outcome.scale.as_mut().unwrap().curves {
            curve.series.clear();
        }
        assert_eq!(all(&outcome).unwrap().len(), 6);
        outcome.blocks.iter_mut().for_each(|block| block.jobs.clear());
        assert_eq!(all(&outcome).unwrap().len(), 6);
    }
}
