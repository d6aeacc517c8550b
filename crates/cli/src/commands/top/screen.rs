//! The state of `holdfast top`'s screen, how keys change it, and how it is drawn.

use super::{
    Sample,
    tables::{self, Cell, Column, INITIAL_SORT, Sheet, TABLES, VOLUMES},
};
use crate::commands::{counted, explain};
use holdfast_api::types::{Activity, ActivitySort, Cause, Explanation, HealthSummary};
use holdfast_types::text::printable;
use ratatui::{
    Frame,
    crossterm::event::{KeyCode, KeyEvent, KeyModifiers},
    layout::{Constraint, Layout, Rect},
    style::{Style, Stylize},
    text::{Line, Span},
    widgets::{Block, Borders, Paragraph, Row, Table, TableState},
};

const KEYS: &str = "Tab table  ↑↓ select  ←→ sort  r reverse  Enter explain  c cluster  q quit";
const EXPLANATION_KEYS: &str = "↑↓ scroll  Esc back  q quit";
/// With fewer lines for the tables, only the one in focus is shown.
const ALL_TABLES_LINES_MIN: u16 = 13;
/// The lines of a table besides its rows: the title and the headings.
const TABLE_HEAD_LINES: u16 = 2;
const PAGE_LINES: u16 = 10;
const COLUMN_GAP: usize = 2;
/// In a narrow terminal, text columns shrink to this width before any column is hidden.
const TEXT_WIDTH_MIN: usize = 14;

/// An action that a key press requests from the caller.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Request {
    Quit,
    /// Selects the volumes of later samples by this figure.
    Rank(ActivitySort),
    /// Explains a volume or the cluster.
    Explain(Option<String>),
}

/// Everything that the screen shows.
pub(super) struct Screen {
    activity: Activity,
    health: HealthSummary,
    /// Why the last poll failed. The previous sample stays on the screen.
    error: Option<String>,
    panes: [Pane; 3],
    focus: usize,
    overlay: Option<Overlay>,
}

struct Pane {
    sort: usize,
    is_reversed: bool,
    state: TableState,
}

/// An explanation in place of the tables.
#[derive(Default)]
struct Overlay {
    /// Absent while the node is measuring.
    explanation: Option<Result<Explanation, String>>,
    scroll: u16,
}

impl Screen {
    pub(super) fn new((activity, health): Sample) -> Self {
        let state = TableState::new().with_selected(0);
        let panes = INITIAL_SORT.map(|sort| Pane { sort, is_reversed: false, state });
        Self { activity, health, error: None, panes, focus: VOLUMES, overlay: None }
    }

    pub(super) fn sampled(&mut self, sample: Result<Sample, String>) {
        self.error = sample.map(|sample| (self.activity, self.health) = sample).err();
    }

    pub(super) fn explained(&mut self, explanation: Result<Explanation, String>) {
        if let Some(overlay) = &mut self.overlay {
            overlay.explanation = Some(explanation);
        }
    }

    pub(super) fn key(&mut self, key: KeyEvent) -> Option<Request> {
        let is_control = key.modifiers.contains(KeyModifiers::CONTROL);
        if key.code == KeyCode::Char('q') || (is_control && key.code == KeyCode::Char('c')) {
            return Some(Request::Quit);
        }
        let lines = match key.code {
            KeyCode::Up | KeyCode::Char('k') => -1,
            KeyCode::Down | KeyCode::Char('j') => 1,
            KeyCode::PageUp => -(PAGE_LINES as i16),
            KeyCode::PageDown => PAGE_LINES as i16,
            KeyCode::Home => i16::MIN,
            KeyCode::End => i16::MAX,
            _ => 0,
        };
        if let Some(overlay) = &mut self.overlay {
            overlay.scroll = overlay.scroll.saturating_add_signed(lines);
            if matches!(key.code, KeyCode::Esc | KeyCode::Enter) {
                self.overlay = None;
            }
            return None;
        }
        let (columns, pane) = (self.sheet(self.focus).columns, &mut self.panes[self.focus]);
        let selected = pane.state.selected().unwrap_or(0).saturating_add_signed(lines.into());
        pane.state.select(Some(selected));
        match key.code {
            KeyCode::Tab => self.focus = (self.focus + 1) % TABLES.len(),
            KeyCode::BackTab => self.focus = (self.focus + TABLES.len() - 1) % TABLES.len(),
            KeyCode::Char('r') => pane.is_reversed = !pane.is_reversed,
            KeyCode::Left | KeyCode::Right => {
                let step = if key.code == KeyCode::Right { 1 } else { columns.len() - 1 };
                (pane.sort, pane.is_reversed) = ((pane.sort + step) % columns.len(), false);
                return (self.focus == VOLUMES).then(|| Request::Rank(columns[pane.sort].ranking));
            }
            KeyCode::Enter | KeyCode::Char('c') => {
                let of_volume = key.code == KeyCode::Enter && self.focus == VOLUMES;
                let row = self.sheet(VOLUMES).rows.into_iter().nth(selected).filter(|_| of_volume);
                self.overlay = Some(Overlay::default());
                return Some(Request::Explain(row.map(|mut row| row.remove(0).text)));
            }
            _ => {}
        }
        None
    }

    /// A table with its rows in order. Figures descend and texts ascend, unless the order is
    /// reversed.
    fn sheet(&self, table: usize) -> Sheet {
        let (mut sheet, pane) = (TABLES[table](&self.activity), &self.panes[table]);
        let descends = sheet.columns[pane.sort].is_numeric != pane.is_reversed;
        sheet.rows.sort_by(|a, b| {
            let order = a[pane.sort].compare(&b[pane.sort]);
            if descends { order.reverse() } else { order }
        });
        sheet
    }

    pub(super) fn draw(&mut self, frame: &mut Frame<'_>) {
        let parts = [Constraint::Length(2), Constraint::Fill(1), Constraint::Length(1)];
        let [header, body, footer] = Layout::vertical(parts).areas(frame.area());
        frame.render_widget(Paragraph::new(vec![self.verdict(), self.totals()]), header);
        let keys = if self.overlay.is_some() { EXPLANATION_KEYS } else { KEYS };
        frame.render_widget(Line::from(keys).dim(), footer);
        if let Some(overlay) = &mut self.overlay {
            return overlay.draw(frame, body);
        }
        if body.height < ALL_TABLES_LINES_MIN {
            return self.draw_table(frame, self.focus, body);
        }
        let height = |table: usize, rows: usize| {
            let height_max =
                if table == self.focus { body.height / 2 } else { body.height / 4 + 1 };
            Constraint::Length(height_max.min(TABLE_HEAD_LINES + rows.min(1000) as u16))
        };
        let nodes = height(1, self.activity.nodes.len());
        let disks = height(2, self.activity.disks.len());
        let areas: [Rect; 3] = Layout::vertical([Constraint::Fill(1), nodes, disks]).areas(body);
        for (table, area) in areas.into_iter().enumerate() {
            self.draw_table(frame, table, area);
        }
    }

    fn verdict(&self) -> Line<'static> {
        if let Some(error) = &self.error {
            let text = format!("NOT CONNECTED, retrying: {}", printable(error));
            return Line::from(text).red().bold();
        }
        let (health, volumes) = (&self.health, self.health.volumes);
        let problems = [
            (health.offline_nodes.len() as u64, "node", "offline"),
            (health.failed_disks.len() as u64, "disk", "failed"),
            (volumes.in_danger, "volume", "in danger"),
            (volumes.degraded, "volume", "degraded"),
            (volumes.rebuilding, "volume", "rebuilding"),
        ];
        let problems = problems.into_iter().filter(|(count, ..)| *count > 0);
        let problems =
            problems.map(|(count, noun, state)| format!("{} {state}", counted(count, noun)));
        let no_quorum = health.stale.as_ref().map(|_| "no metadata quorum".to_owned());
        let mut problems: Vec<String> = no_quorum.into_iter().chain(problems).collect();
        for it in health.conditions.iter().filter(|it| it.is_problem() && it.health().is_none()) {
            let is_counted = matches!(it.cause, Cause::NodeDown | Cause::DiskFailed)
                || it.cause == Cause::MetadataQuorum && health.stale.is_some();
            if !is_counted && !problems.contains(&it.category) {
                problems.push(it.category.clone());
            }
        }
        let verdict = match problems.is_empty() {
            true => Span::from("healthy").green(),
            false => Span::from(format!("NOT HEALTHY: {}", problems.join(", "))).red(),
        };
        let title = format!("holdfast top on {}: ", printable(&self.activity.node));
        Line::from(vec![Span::from(title), verdict]).bold()
    }

    fn totals(&self) -> Line<'static> {
        let (activity, total) = (&self.activity, self.activity.total);
        Line::from(format!(
            "{}, {} active; {} IOPS, read {}/s, write {}/s",
            counted(activity.volume_count, "volume"),
            activity.active_volume_count,
            tables::count(total.iops()),
            tables::bytes(total.read_bytes_per_s as f64),
            tables::bytes(total.write_bytes_per_s as f64),
        ))
    }

    fn draw_table(&mut self, frame: &mut Frame<'_>, table: usize, area: Rect) {
        let Sheet { title, columns, rows } = self.sheet(table);
        let (pane, has_focus) = (&mut self.panes[table], table == self.focus);
        let shown = fit(&columns, &rows, pane.sort, area.width.into());
        let align = |at: usize, text: String| match columns[at].is_numeric {
            true => Line::from(text).right_aligned(),
            false => Line::from(text),
        };
        let headings = shown.iter().map(|&(at, _)| {
            let Column { heading, is_numeric, .. } = columns[at];
            let arrow = if is_numeric != pane.is_reversed { "▼" } else { "▲" };
            align(at, format!("{heading}{}", if at == pane.sort { arrow } else { "" }))
        });
        let lines = rows.iter().map(|row| {
            let cell = |(at, width)| align(at, shorten(&row[at].text, width)).fg(row[at].color);
            Row::new(shown.iter().copied().map(cell))
        });
        let mut title = format!("{title} ");
        if table == VOLUMES && (rows.len() as u64) < self.activity.volume_count {
            title += &format!("({} of {}) ", rows.len(), self.activity.volume_count);
        }
        let title = if has_focus { title.cyan().bold() } else { title.into() };
        let widget = Table::new(lines, shown.iter().map(|(_, width)| *width as u16))
            .header(Row::new(headings).bold())
            .column_spacing(COLUMN_GAP as u16)
            .block(Block::new().borders(Borders::TOP).title(title))
            .style(if self.error.is_some() { Style::new().dim() } else { Style::new() })
            .row_highlight_style(if has_focus { Style::new().reversed() } else { Style::new() });
        frame.render_stateful_widget(widget, area, &mut pane.state);
    }
}

/// Chooses the columns that fit into `width`, and returns their indexes and widths. The sort column
/// is always among them.
fn fit(columns: &[Column], rows: &[Vec<Cell>], sort: usize, width: usize) -> Vec<(usize, usize)> {
    let wanted = |at: usize| {
        let cells = rows.iter().map(|row| Span::raw(&row[at].text).width());
        // Figures get a minimum width, so that columns do not move with every sample.
        let minimum = match columns[at].heading {
            "READ/s" | "WRITE/s" => "999.9MiB".len(),
            _ => "99999".len(),
        };
        let heading = columns[at].heading.len() + usize::from(at == sort);
        cells.fold(heading.max(minimum), usize::max)
    };
    let narrow = (0..columns.len()).map(|at| (at, wanted(at).min(TEXT_WIDTH_MIN)));
    let mut shown: Vec<(usize, usize)> = narrow.collect();
    let used = |shown: &[(usize, usize)]| {
        shown.iter().map(|(_, width)| width + COLUMN_GAP).sum::<usize>().saturating_sub(COLUMN_GAP)
    };
    while used(&shown) > width {
        let hidable = shown.iter().map(|(at, _)| *at).filter(|at| ![0, sort].contains(at));
        let Some(hidden) = hidable.max_by_key(|at| columns[*at].dispensable) else { break };
        shown.retain(|(at, _)| *at != hidden);
    }
    let mut spare = width.saturating_sub(used(&shown));
    for (at, width) in &mut shown {
        let extra = spare.min(wanted(*at) - *width);
        (*width, spare) = (*width + extra, spare - extra);
    }
    shown
}

/// Drops the start of a long text, because paths and generated names differ at their end.
fn shorten(text: &str, width: usize) -> String {
    match text.chars().count().checked_sub(width) {
        None | Some(0) => text.to_owned(),
        Some(excess) => std::iter::once('…').chain(text.chars().skip(excess + 1)).collect(),
    }
}

impl Overlay {
    fn draw(&mut self, frame: &mut Frame<'_>, area: Rect) {
        let text = match &self.explanation {
            None => "Measuring…".to_owned(),
            Some(Ok(explanation)) => explain::text(explanation, area.width.into()),
            Some(Err(error)) => printable(error).into_owned(),
        };
        let lines = u16::try_from(text.lines().count()).unwrap_or(u16::MAX);
        self.scroll = self.scroll.min(lines.saturating_sub(area.height.saturating_sub(1)));
        let block = Block::new().borders(Borders::TOP).title("Explanation ".cyan().bold());
        frame.render_widget(Paragraph::new(text).block(block).scroll((self.scroll, 0)), area);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_api::types::{DiskActivity, IoRates, VolumeActivity};
    use ratatui::{Terminal, backend::TestBackend};

    fn screen() -> Screen {
        let volume = |name: &str, write_iops| VolumeActivity {
            name: name.to_owned(),
            io: IoRates { write_iops, ..IoRates::default() },
            ..VolumeActivity::default()
        };
        let disk = DiskActivity { path: "/\x1b[2Jd\n".to_owned(), ..DiskActivity::default() };
        let volumes = vec![volume("a", 9.0), volume("b", 1000.0), volume("c", 20.0)];
        let activity = Activity { volumes, disks: vec![disk], ..Activity::default() };
        Screen::new((activity, HealthSummary::default()))
    }

    fn drawn(screen: &mut Screen, width: u16, height: u16) -> String {
        let mut terminal = Terminal::new(TestBackend::new(width, height)).unwrap();
        terminal.draw(|frame| screen.draw(frame)).unwrap();
        terminal.backend().buffer().content().iter().map(|cell| cell.symbol()).collect()
    }

    #[test]
    fn keys_sort_by_figure_and_explain_the_selected_volume() {
        let mut screen = screen();
        let names = |screen: &Screen| -> String {
            screen.sheet(VOLUMES).rows.iter().map(|row| row[0].text.as_str()).collect()
        };
        assert_eq!(names(&screen), "bca");
        screen.key(KeyCode::Char('r').into());
        assert_eq!(names(&screen), "acb");
        screen.key(KeyCode::End.into());
        drawn(&mut screen, 80, 24);
        assert_eq!(screen.key(KeyCode::Enter.into()), Some(Request::Explain(Some("b".into()))));
        screen.key(KeyCode::Esc.into());
        assert_eq!(
            screen.key(KeyCode::Right.into()),
            Some(Request::Rank(ActivitySort::Throughput))
        );
    }

    #[test]
    fn every_size_is_drawn_and_control_characters_become_text() {
        let mut screen = screen();
        for (width, height) in [(0, 0), (1, 1), (3, 40), (200, 3), (30, 16)] {
            assert!(!drawn(&mut screen, width, height).contains(char::is_control));
        }
        assert!(drawn(&mut screen, 120, 30).contains(r"/\u{1b}[2Jd\n"));
        let narrow = drawn(&mut screen, 30, 8);
        assert!(narrow.contains("IOPS▼") && !narrow.contains("SIZE"), "{narrow}");
    }
}
