//! The columns and rows of `holdfast top`.

use crate::commands::duration;
use holdfast_api::types::{
    Activity, ActivitySort, DiskActivity, HealthState, NodeActivity, VolumeActivity,
};
use holdfast_types::{size, text::printable};
use ratatui::style::Color;
use std::cmp::Ordering;

/// A column of a table.
pub(super) struct Column {
    pub(super) heading: &'static str,
    pub(super) is_numeric: bool,
    /// In a narrow terminal, the columns with the highest number are hidden first.
    pub(super) dispensable: u8,
    /// The ranking by which the node selects volumes while this is the sort column.
    pub(super) ranking: ActivitySort,
}

const fn text_column(heading: &'static str, dispensable: u8) -> Column {
    Column { heading, is_numeric: false, dispensable, ranking: ActivitySort::Iops }
}

const fn number_column(heading: &'static str, dispensable: u8) -> Column {
    Column { is_numeric: true, ..text_column(heading, dispensable) }
}

const fn ranked_column(heading: &'static str, dispensable: u8, ranking: ActivitySort) -> Column {
    Column { ranking, ..number_column(heading, dispensable) }
}

/// One of the three tables.
pub(super) struct TableSpec {
    pub(super) title: &'static str,
    pub(super) columns: &'static [Column],
    /// The index of the initial sort column.
    pub(super) sort: usize,
    pub(super) rows: fn(&Activity) -> Vec<Vec<Cell>>,
}

/// The index of the table of volumes in [`TABLES`].
pub(super) const VOLUMES: usize = 0;

pub(super) static TABLES: [TableSpec; 3] = [
    TableSpec {
        title: "Volumes",
        columns: &[
            text_column("VOLUME", 0),
            text_column("NODE", 3),
            text_column("HEALTH", 1),
            number_column("SIZE", 6),
            number_column("IOPS", 0),
            ranked_column("READ/s", 2, ActivitySort::Throughput),
            ranked_column("WRITE/s", 2, ActivitySort::Throughput),
            ranked_column("READ LAT", 2, ActivitySort::Latency),
            ranked_column("WRITE LAT", 1, ActivitySort::Latency),
            ranked_column("IN FLIGHT", 4, ActivitySort::InFlight),
            number_column("ERRORS/s", 5),
        ],
        sort: 4,
        rows: |activity| activity.volumes.iter().map(volume).collect(),
    },
    TableSpec {
        title: "Nodes",
        columns: &[
            text_column("NODE", 0),
            text_column("ZONE", 5),
            text_column("STATE", 0),
            number_column("SHARDS", 6),
            number_column("CPU", 1),
            number_column("CPU WAIT", 2),
            number_column("ENGINES", 3),
            number_column("REPLICAS", 4),
            number_column("IOPS", 1),
            number_column("READ/s", 2),
            number_column("WRITE/s", 2),
        ],
        sort: 0,
        rows: |activity| activity.nodes.iter().map(node).collect(),
    },
    TableSpec {
        title: "Disks",
        columns: &[
            text_column("NODE", 0),
            text_column("PATH", 1),
            text_column("STATE", 0),
            number_column("SHARD", 7),
            number_column("OPS/s", 2),
            number_column("LATENCY", 1),
            number_column("USED", 4),
            number_column("SIZE", 5),
            number_column("USE", 1),
            number_column("LOG", 3),
            number_column("GROWTH/day", 6),
            number_column("FULL IN", 2),
        ],
        sort: 0,
        rows: |activity| activity.disks.iter().map(disk).collect(),
    },
];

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

fn volume(volume: &VolumeActivity) -> Vec<Cell> {
    let io = &volume.io;
    let color = match volume.health {
        HealthState::Healthy => Color::Green,
        HealthState::Rebuilding => Color::Cyan,
        HealthState::Degraded | HealthState::Unknown => Color::Yellow,
        HealthState::InDanger => Color::Red,
    };
    let progress = volume.rebuilds.iter().map(|rebuild| rebuild.progress.percent).min();
    let progress = progress.map(|percent| format!(" {percent}%")).unwrap_or_default();
    vec![
        Cell::text(&volume.name),
        Cell::text(volume.node.as_deref().unwrap_or_default()),
        Cell::state(&format!("{}{progress}", volume.health.as_str()), color),
        Cell::count(volume.size_bytes, bytes),
        Cell::number(Some(io.iops()), count),
        Cell::count(io.read_bytes_per_s, bytes),
        Cell::count(io.write_bytes_per_s, bytes),
        Cell::count(io.read_latency_us, latency),
        Cell::count(io.write_latency_us, latency),
        Cell::count(io.in_flight, count),
        Cell::number(Some(io.errors_per_s), count).red_from(0.1),
    ]
}

fn node(node: &NodeActivity) -> Vec<Cell> {
    let io = Some(&node.io).filter(|_| node.error.is_none());
    vec![
        Cell::text(&node.name),
        Cell::text(&node.zone),
        match node.online {
            true => Cell::state("online", Color::Green),
            false => Cell::state("offline", Color::Red),
        },
        Cell::count(io.map(|_| node.shards.len() as u64), count),
        Cell::number(node.cpu_percent, percent).red_from(90.0),
        Cell::number(node.cpu_wait_percent, percent).red_from(40.0),
        Cell::count(node.engines, count),
        Cell::count(node.replicas, count),
        Cell::number(io.map(|io| io.iops()), count),
        Cell::count(io.map(|io| io.read_bytes_per_s), bytes),
        Cell::count(io.map(|io| io.write_bytes_per_s), bytes),
    ]
}

fn disk(disk: &DiskActivity) -> Vec<Cell> {
    let space = disk.used_bytes.zip(disk.size_bytes);
    let used_percent = space.map(|(used, size)| used as f64 * 100.0 / size.max(1) as f64);
    vec![
        Cell::text(&disk.node),
        Cell::text(&disk.path),
        match (&disk.failure, disk.operations_per_s) {
            (Some(_), _) => Cell::state("failed", Color::Red),
            (None, None) => Cell::state("unknown", Color::Yellow),
            (None, Some(_)) => Cell::state("ok", Color::Green),
        },
        Cell::count(disk.shard.map(u64::from), count),
        Cell::number(disk.operations_per_s, count),
        Cell::count(disk.latency_us, latency),
        Cell::count(disk.used_bytes, bytes),
        Cell::count(disk.size_bytes, bytes),
        Cell::number(used_percent, percent).red_from(90.0),
        Cell::number(disk.log_percent.map(f64::from), percent).red_from(90.0),
        Cell::number(disk.growth_bytes_per_day.map(|growth| growth as f64), bytes),
        Cell::count(disk.full_in_s, |seconds| duration(seconds as u64)),
    ]
}
