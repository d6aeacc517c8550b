//! `holdfast events`

use crate::{
    args::{ApiArgs, Output},
    failure::Failure,
    print::print_more,
};
use holdfast_api::types::Event;
use holdfast_types::text::printable;
use std::time::Duration;

/// The polling interval of `--watch`.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Prints the last events. With `watch`, it then prints new ones as they occur.
pub(crate) async fn run(
    last: usize,
    watch: bool,
    api: &ApiArgs,
    output: Output,
) -> Result<(), Failure> {
    let client = api.client().await?;
    let mut events = client.events(0).await?;
    let mut skipped = events.len().saturating_sub(last);
    let mut seen: Vec<Event> = Vec::new();
    loop {
        let text: String = events.iter().skip(skipped).map(|event| line(event, output)).collect();
        let read = print_more(|out| out.write_all(text.as_bytes()))?;
        if !watch || read.is_break() {
            return Ok(());
        }
        skipped = 0;
        // Successive queries overlap, so events that were already printed are filtered out.
        seen.append(&mut events);
        // Cap times at now, so that an event from a fast clock does not hide all later ones.
        let now_ms = holdfast_trust::now_s() * 1000;
        let latest_ms = seen.iter().map(|event| event.at_ms.min(now_ms)).max().unwrap_or(0);
        let since_ms = latest_ms.saturating_sub(OVERLAP_MS);
        seen.retain(|event| event.at_ms >= since_ms);
        tokio::time::sleep(POLL_INTERVAL).await;
        events = client.events(since_ms).await?;
        events.retain(|event| !seen.contains(event));
    }
}

/// The overlap between queries, which allows for clock skew between nodes and for late replies.
const OVERLAP_MS: u64 = 10_000;

fn line(event: &Event, output: Output) -> String {
    match output {
        Output::Table => format!("{}  {:<12}  {}\n", event.at, event.node, printable(&event.what)),
        Output::Json => serde_json::to_string(event).unwrap_or_default() + "\n",
    }
}
