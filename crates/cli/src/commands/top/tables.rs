//! The columns and rows of `holdfast top`.

use crate::commands::duration;
use holdfast_api::types::{
    Activity,
    ActivitySort::{self, InFlight, Iops, Latency, Throughput},
    DiskActivity, HealthState, IoRates, NodeActivity, VolumeActivity,
};
use holdfast_types::{size, text::printable};
use ratatui::style::Color;
use std::cmp::Ordering;

/// A column of a table.
#[derive(Clone, Copy)]
pub(super) struct Column {
    pub(super) heading: &'static str,
    pub(super) is_numeric: bool,
    /// In a narrow terminal, the columns with the highest number are hidden first.
    pub(super) dispensable: u8,
    /// The ranking by which the node selects volumes while this is the sort column.
    pub(super) ranking: ActivitySort,
}

fn text(heading: &'static str, dispensable: u8) -> Column {
    Column { heading, is_numeric: false, dispensable, ranking: Iops }
}

fn number(heading: &'static str, dispensable: u8) -> Column {
    Column { is_numeric: true, ..text(heading, dispensable) }
}

fn ranked(heading: &'static str, dispensable: u8, ranking: ActivitySort) -> Column {
    Column { ranking, ..number(heading, dispensable) }
}

/// A column, and how to get its cell from an item.
type Field<T> = (Column, fn(&T) -> Cell);

/// The contents of one of the three tables.
pub(super) struct Sheet {
    pub(super) title: &'static str,
    pub(super) columns: Vec<Column>,
    pub(super) rows: Vec<Vec<Cell>>,
}

impl Sheet {
    fn new<T>(title: &'static str, items: &[T], fields: &[Field<T>]) -> Self {
        let columns = fields.iter().map(|(column, _)| *column).collect();
        let row = |item| fields.iter().map(|(_, cell)| cell(item)).collect();
        Self { title, columns, rows: items.iter().map(row).collect() }
    }
}

pub(super) const TABLES: [fn(&Activity) -> Sheet; 3] = [volumes, nodes, disks];
/// The index of each table's initial sort column.
pub(super) const INITIAL_SORT: [usize; 3] = [4, 0, 0];
/// The index of the table of volumes in [`TABLES`].
pub(super) const VOLUMES: usize = 0;

/// A cell's text, which has no control characters, and the figure by which it is sorted.
pub(super) struct Cell {
    pub(super) text: String,
    figure: Option<f64>,
    pub(super) color: Color,
}

impl Cell {
    fn text(text: &str) -> Self {
        let text = if text.is_empty() { "-".into() } else { printable(text) };
        Self { text: text.into_owned(), figure: None, color: Color::Reset }
    }

    fn number(figure: Option<f64>, show: fn(f64) -> String) -> Self {
        Self { figure, ..Self::text(&figure.map(show).unwrap_or_default()) }
    }

    fn count(figure: impl Into<Option<u64>>, show: fn(f64) -> String) -> Self {
        Self::number(figure.into().map(|figure| figure as f64), show)
    }

    /// A state, which sorts the worst first.
    fn state(text: &str, color: Color) -> Self {
        let rank = [Color::Red, Color::Yellow, Color::Cyan].iter().position(|it| *it == color);
        Self { figure: Some(rank.unwrap_or(3) as f64), color, ..Self::text(text) }
    }

    fn red_from(self, limit: f64) -> Self {
        let is_high = self.figure.is_some_and(|figure| figure >= limit);
        Self { color: if is_high { Color::Red } else { self.color }, ..self }
    }

    pub(super) fn compare(&self, other: &Self) -> Ordering {
        let by_figure = self.figure.partial_cmp(&other.figure).unwrap_or(Ordering::Equal);
        by_figure.then_with(|| self.text.cmp(&other.text))
    }
}

pub(super) fn count(value: f64) -> String {
    match value {
        ..100_000.0 => format!("{:.0}", value.ceil()),
        _ => format!("{:.0}k", value / 1000.0),
    }
}

pub(super) fn bytes(value: f64) -> String {
    format!("{}{}", if value < 0.0 { "-" } else { "" }, size::show(value.abs() as u64))
}

fn latency(us: f64) -> String {
    match us {
        ..1000.0 => format!("{us:.0}µs"),
        ..1_000_000.0 => format!("{:.1}ms", us / 1e3),
        _ => format!("{:.1}s", us / 1e6),
    }
}

fn percent(value: f64) -> String {
    format!("{value:.0}%")
}

fn volumes(activity: &Activity) -> Sheet {
    let fields: &[Field<VolumeActivity>] = &[
        (text("VOLUME", 0), |it| Cell::text(&it.name)),
        (text("NODE", 3), |it| Cell::text(it.node.as_deref().unwrap_or_default())),
        (text("HEALTH", 1), health),
        (number("SIZE", 6), |it| Cell::count(it.size_bytes, bytes)),
        (number("IOPS", 0), |it| Cell::number(Some(it.io.iops()), count)),
        (ranked("READ/s", 2, Throughput), |it| Cell::count(it.io.read_bytes_per_s, bytes)),
        (ranked("WRITE/s", 2, Throughput), |it| Cell::count(it.io.write_bytes_per_s, bytes)),
        (ranked("READ LAT", 2, Latency), |it| Cell::count(it.io.read_latency_us, latency)),
        (ranked("WRITE LAT", 1, Latency), |it| Cell::count(it.io.write_latency_us, latency)),
        (ranked("IN FLIGHT", 4, InFlight), |it| Cell::count(it.io.in_flight, count)),
        (number("ERRORS/s", 5), |it| Cell::number(Some(it.io.errors_per_s), count).red_from(0.1)),
    ];
    Sheet::new("Volumes", &activity.volumes, fields)
}

fn health(volume: &VolumeActivity) -> Cell {
    let color = match volume.health {
        HealthState::Healthy => Color::Green,
        HealthState::Rebuilding => Color::Cyan,
        HealthState::Degraded | HealthState::Unknown => Color::Yellow,
        HealthState::InDanger => Color::Red,
    };
    let progress = volume.rebuilds.iter().map(|rebuild| rebuild.progress.percent).min();
    let progress = progress.map(|percent| format!(" {percent}%")).unwrap_or_default();
    Cell::state(&format!("{}{progress}", volume.health.as_str()), color)
}

fn nodes(activity: &Activity) -> Sheet {
    let fields: &[Field<NodeActivity>] = &[
        (text("NODE", 0), |it| Cell::text(&it.name)),
        (text("ZONE", 5), |it| Cell::text(&it.zone)),
        (text("STATE", 0), |it| match it.online {
            true => Cell::state("online", Color::Green),
            false => Cell::state("offline", Color::Red),
        }),
        (number("SHARDS", 6), |it| Cell::count(rates(it).map(|_| it.shards.len() as u64), count)),
        (number("CPU", 1), |it| Cell::number(it.cpu_percent, percent).red_from(90.0)),
        (number("CPU WAIT", 2), |it| Cell::number(it.cpu_wait_percent, percent).red_from(40.0)),
        (number("ENGINES", 3), |it| Cell::count(it.engines, count)),
        (number("REPLICAS", 4), |it| Cell::count(it.replicas, count)),
        (number("IOPS", 1), |it| Cell::number(rates(it).map(|io| io.iops()), count)),
        (number("READ/s", 2), |it| Cell::count(rates(it).map(|io| io.read_bytes_per_s), bytes)),
        (number("WRITE/s", 2), |it| Cell::count(rates(it).map(|io| io.write_bytes_per_s), bytes)),
    ];
    Sheet::new("Nodes", &activity.nodes, fields)
}

/// The I/O of a node, if it has answered.
fn rates(node: &NodeActivity) -> Option<&IoRates> {
    node.error.is_none().then_some(&node.io)
}

fn disks(activity: &Activity) -> Sheet {
    let fields: &[Field<DiskActivity>] = &[
        (text("NODE", 0), |it| Cell::text(&it.node)),
        (text("PATH", 1), |it| Cell::text(&it.path)),
        (text("STATE", 0), |it| match (&it.failure, it.operations_per_s) {
            (Some(_), _) => Cell::state("failed", Color::Red),
            (None, None) => Cell::state("unknown", Color::Yellow),
            (None, Some(_)) => Cell::state("ok", Color::Green),
        }),
        (number("SHARD", 7), |it| Cell::count(it.shard.map(u64::from), count)),
        (number("OPS/s", 2), |it| Cell::number(it.operations_per_s, count)),
        (number("LATENCY", 1), |it| Cell::count(it.latency_us, latency)),
        (number("USED", 4), |it| Cell::count(it.used_bytes, bytes)),
        (number("SIZE", 5), |it| Cell::count(it.size_bytes, bytes)),
        (number("USE", 1), |it| Cell::number(used_percent(it), percent).red_from(90.0)),
        (number("LOG", 3), |it| {
            Cell::number(it.log_percent.map(f64::from), percent).red_from(90.0)
        }),
        (number("GROWTH/day", 6), |it| {
            Cell::number(it.growth_bytes_per_day.map(|growth| growth as f64), bytes)
        }),
        (number("FULL IN", 2), |it| Cell::count(it.full_in_s, |seconds| duration(seconds as u64))),
    ];
    Sheet::new("Disks", &activity.disks, fields)
}

fn used_percent(disk: &DiskActivity) -> Option<f64> {
    Some(disk.used_bytes? as f64 * 100.0 / disk.size_bytes?.max(1) as f64)
}
