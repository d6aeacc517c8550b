//! Waits for transfers, and shows their progress.

use crate::{args::ApiArgs, failure::Failure, progress::Progress, stop::Interrupts};
use holdfast_api::{
    client::Client,
    types::{Transfer, VolumeFilter},
};
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

/// The interval between polls is a twentieth of the time waited so far, within these bounds.
const POLL_MIN: Duration = Duration::from_millis(20);
const POLL_MAX: Duration = Duration::from_millis(500);
/// An error is reported once its transfer has made no progress for this long. A failover causes
/// errors that the next attempt clears.
const STALLED_MAX: Duration = Duration::from_secs(3);
/// How long the cluster may be unreachable, which covers the restart of the contacted node.
const UNREACHABLE_MAX: Duration = Duration::from_secs(60);

/// Waits until no transfer matches `is_ours`. Replaces `client` if its node stops answering and
/// `api` finds another. An error ends with `advice`, which says what happens to the transfers.
pub(super) async fn until_done(
    api: &ApiArgs,
    client: &mut Client,
    label: &'static str,
    is_ours: impl Fn(&Transfer) -> bool,
    advice: &str,
) -> Result<(), Failure> {
    let waited = Interrupts::new()?.run(poll(api, client, label, is_ours)).await;
    waited.map_err(|failure| format!("{failure}\nholdfast: {advice}").into())
}

async fn poll(
    api: &ApiArgs,
    client: &mut Client,
    label: &'static str,
    is_ours: impl Fn(&Transfer) -> bool,
) -> Result<(), Failure> {
    let (started, mut answered, mut bar) = (Instant::now(), Instant::now(), Progress::new(label));
    // For each volume: its bytes that are done, its total, and when it last was not stalled.
    let mut seen = BTreeMap::<String, (u64, Option<u64>, Instant)>::new();
    loop {
        tokio::time::sleep((started.elapsed() / 20).clamp(POLL_MIN, POLL_MAX)).await;
        let mut running = match client.transfers(VolumeFilter::default()).await {
            Ok(transfers) => transfers,
            Err(error) if answered.elapsed() > UNREACHABLE_MAX => return Err(error.into()),
            Err(_) => {
                if let Ok(found) = api.client().await {
                    *client = found;
                }
                continue;
            }
        };
        answered = Instant::now();
        running.retain(&is_ours);
        if running.is_empty() {
            return Ok(());
        }
        for (_, (done, total, _)) in
            seen.iter_mut().filter(|(volume, _)| running.iter().all(|it| it.volume != **volume))
        {
            *done = total.unwrap_or(*done);
            *total = Some(*done);
        }
        for Transfer { volume, done_bytes, total_bytes, error, .. } in running {
            let (done, total, moved) = seen.entry(volume.clone()).or_insert((0, None, answered));
            match error {
                Some(error) if done_bytes <= *done && moved.elapsed() > STALLED_MAX => {
                    return Err(format!("the {label} of volume {volume} failed: {error}").into());
                }
                Some(_) if done_bytes <= *done => {}
                _ => *moved = answered,
            }
            (*done, *total) = (done_bytes.max(*done), total_bytes.or(*total));
        }
        bar.set_bytes(seen.values().map(|it| it.0).sum(), seen.values().map(|it| it.1).sum());
    }
}
