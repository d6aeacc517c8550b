//! `holdfast top`: owns the terminal, and polls the node.

mod screen;
mod tables;

use super::{explain, show};
use crate::{
    args::{ApiArgs, Output, typed},
    failure::Failure,
    stop::Interrupts,
};
use clap::Args;
use holdfast_api::{
    client::{Client, ClientError},
    types::{Activity, ActivityFilter, Explanation, HealthSummary},
};
use ratatui::{
    DefaultTerminal,
    crossterm::event::{self, Event},
};
use screen::{Request, Screen};
use std::{io::IsTerminal, mem::ManuallyDrop, process::ExitCode, time::Duration};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::{mpsc, watch},
    task::JoinSet,
    time::{MissedTickBehavior, interval},
};

/// The updates that may wait for the screen. Their senders wait when there are more.
const UPDATES_MAX: usize = 64;

/// The options of `holdfast top`.
#[derive(Debug, Args)]
pub(crate) struct TopArgs {
    /// Seconds between updates.
    #[arg(long, value_name = "SECONDS", default_value_t = 1, value_parser = typed::seconds(1..=3600))]
    interval: u32,
    /// Number of volumes to list, the busiest first.
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = typed::count::<u32>(1..=500))]
    volumes: u32,
    /// Output format; `json` prints one sample and exits.
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
    #[command(flatten)]
    api: ApiArgs,
}

type Sample = (Activity, HealthSummary);

enum Update {
    Input(std::io::Result<Event>),
    Sample(Result<Box<Sample>, ClientError>),
}

/// Shows live figures until the user quits or a signal arrives.
pub(crate) async fn run(args: &TopArgs) -> Result<ExitCode, Failure> {
    let client = args.api.client().await?;
    let filter = ActivityFilter { top: Some(args.volumes), ..ActivityFilter::default() };
    if matches!(args.output, Output::Json) {
        show(&client.activity(filter).await?, args.output, |_| String::new())?;
        return Ok(ExitCode::SUCCESS);
    }
    if !std::io::stdout().is_terminal() {
        let message = "`holdfast top` needs a terminal; use `-o json` to print one sample";
        return Err(Failure::usage(message));
    }
    // A wrong address or token is an ordinary error. Only later failures are retried.
    let screen = Screen::new(sample(&client, filter.clone()).await?);
    let mut interrupts = Interrupts::new()?;
    let mut quit = signal(SignalKind::quit()).map_err(terminal_error)?;
    let mut terminal = TerminalGuard::enter()?;
    let every = Duration::from_secs(args.interval.into());
    tokio::select! {
        shown = interrupts.run(interact(&mut terminal.0, screen, client, filter, every)) => shown?,
        _ = quit.recv() => return Ok(ExitCode::FAILURE),
    }
    Ok(ExitCode::SUCCESS)
}

/// Keeps the terminal in raw mode on the alternate screen. ratatui's panic hook also restores it.
struct TerminalGuard(ManuallyDrop<DefaultTerminal>);

impl TerminalGuard {
    fn enter() -> Result<Self, Failure> {
        let terminal = ratatui::try_init().inspect_err(|_| drop(ratatui::try_restore()));
        // Skip the terminal's destructor, which prints errors and would panic after a hangup.
        Ok(Self(ManuallyDrop::new(terminal.map_err(terminal_error)?)))
    }
}

impl Drop for TerminalGuard {
    fn drop(&mut self) {
        // These fail only if the terminal is gone.
        let _ = self.0.show_cursor();
        let _ = ratatui::try_restore();
    }
}

fn terminal_error(error: std::io::Error) -> Failure {
    format!("cannot use the terminal: {error}").into()
}

async fn sample(client: &Client, filter: ActivityFilter) -> Result<Sample, ClientError> {
    tokio::try_join!(client.activity(filter), client.health_summary())
}

/// Runs the event loop. Requests run as tasks, so that a node that hangs does not block the
/// keyboard.
async fn interact(
    terminal: &mut DefaultTerminal,
    mut screen: Screen,
    client: Client,
    filter: ActivityFilter,
    every: Duration,
) -> Result<(), Failure> {
    let (sender, mut updates) = mpsc::channel(UPDATES_MAX);
    let input = sender.clone();
    // The thread is blocked in a read until the process exits.
    std::thread::spawn(move || while input.blocking_send(Update::Input(event::read())).is_ok() {});
    let (filter, mut poller) = (watch::Sender::new(filter), JoinSet::new());
    poller.spawn(poll(client.clone(), filter.subscribe(), every, sender));
    let mut explaining = JoinSet::<Result<Explanation, ClientError>>::new();
    loop {
        terminal.draw(|frame| screen.draw(frame)).map_err(terminal_error)?;
        let update = tokio::select! {
            Some(update) = updates.recv() => update,
            Some(Ok(explanation)) = explaining.join_next() => {
                screen.explained(explanation.map_err(|error| error.to_string()));
                continue;
            }
            else => return Ok(()),
        };
        match update {
            Update::Sample(sample) => {
                screen.sampled(sample.map(|sample| *sample).map_err(|error| error.to_string()));
            }
            // Every other event, such as a resize, only needs the screen to be drawn again.
            Update::Input(event) => {
                let key = event.map_err(terminal_error)?.as_key_press_event();
                match key.and_then(|key| screen.key(key)) {
                    Some(Request::Quit) => return Ok(()),
                    Some(Request::Rank(sort)) => filter.send_modify(|it| it.sort = Some(sort)),
                    Some(Request::Explain(volume)) => {
                        let client = client.clone();
                        explaining = JoinSet::new();
                        explaining
                            .spawn(async move { explain::fetch(&client, volume.as_deref()).await });
                    }
                    None => {}
                }
            }
        }
    }
}

async fn poll(
    client: Client,
    filter: watch::Receiver<ActivityFilter>,
    every: Duration,
    updates: mpsc::Sender<Update>,
) {
    let mut ticks = interval(every);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let filter = filter.borrow().clone();
        let sample = sample(&client, filter).await.map(Box::new);
        if updates.send(Update::Sample(sample)).await.is_err() {
            return;
        }
    }
}
