//! Obtains a new attachment of a share's volume, by compare-and-swap in the catalogue.

use crate::{Error, Share};
use holdfast_api::{
    client::Client,
    types::{
        AttachVolume, ChangeLabels, Expect, SHARE_STATE_LABEL, Status, VolumeState, VolumeStatus,
    },
};
use std::time::{Duration, Instant};

/// This label names the attachment whose server should stop. It reaches a server that is cut off
/// from Kubernetes, whose clients would get I/O errors if it were fenced while it runs.
const YIELD_LABEL: &str = "share-yield";
/// How long a server may take to yield before it is fenced. This exceeds its limit for a clean
/// unmount.
const YIELD_MAX: Duration = Duration::from_secs(20);

/// The characters of an error that are reported, because all labels of a volume share 4 KiB.
const ERROR_CHARS_MAX: usize = 200;

/// Whether this machine should serve a share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The server takes over when the volume is free, or when the node that holds its attachment is
    /// gone.
    Standby,
    /// Like `Standby`, but the server also asks a running one to stop.
    Assigned,
}

/// The state that persists between attempts to claim a volume.
#[derive(Debug, Default)]
pub(crate) struct Claim {
    /// The attachment that was asked to yield, and when.
    asked: Option<(u64, Instant)>,
}

impl Claim {
    /// Makes one attempt. `role` is asked after the volume has been read, so a machine that has lost
    /// its assignment cannot take the volume from a successor that attached it in the meantime.
    pub(crate) async fn attempt(
        &mut self,
        client: &Client,
        share: &Share,
        gone_after: Duration,
        role: impl AsyncFnOnce() -> Result<Role, Error>,
    ) -> Result<VolumeStatus, Error> {
        let name = &share.volume;
        let volume = client.volume(name).await?;
        let role = role().await?;
        let same = Expect { if_id: Some(share.volume_id.clone()), ..Expect::default() };
        let mut expect = Expect { if_free: true, ..same.clone() };
        if let Some(holder) = holder(&volume) {
            let is_abandoned = is_abandoned(client, &volume, holder, gone_after).await?;
            let may_take = match takeover(role, is_abandoned) {
                Takeover::Now => true,
                Takeover::AfterAsking => self.ask(client, &volume).await,
                Takeover::Never => false,
            };
            if !may_take {
                return Err(Error::Waiting(format!("the volume is attached to {holder}")));
            }
            let seen = Expect { if_attachment: Some(volume.attachment), ..same };
            // If this node holds the volume, detach it first to get a new attachment number.
            // Otherwise take it over directly, because a detach would wait for the holder.
            if client.status().await?.name == holder {
                client.expecting(seen).detach_volume(name).await?;
            } else {
                expect = seen;
            }
        }
        let attach = AttachVolume { node: None, read_only: false };
        Ok(client.expecting(expect).attach_volume(name, &attach).await?.volume)
    }

    /// Asks the volume's server to stop. Returns true once it has had enough time.
    async fn ask(&mut self, client: &Client, volume: &VolumeStatus) -> bool {
        let earlier = self.asked.filter(|(attachment, _)| *attachment == volume.attachment);
        let (_, since) = *self.asked.insert(earlier.unwrap_or((volume.attachment, Instant::now())));
        if !must_yield(volume) {
            label(client, volume, YIELD_LABEL, yield_request(volume)).await;
        }
        since.elapsed() > YIELD_MAX
    }
}

/// When a machine may take a volume that is attached.
enum Takeover {
    Now,
    AfterAsking,
    Never,
}

fn takeover(role: Role, is_abandoned: bool) -> Takeover {
    match role {
        _ if is_abandoned => Takeover::Now,
        Role::Assigned => Takeover::AfterAsking,
        Role::Standby => Takeover::Never,
    }
}

/// The node that holds the volume's attachment. Its engine may have moved to another node.
fn holder(volume: &VolumeStatus) -> Option<&str> {
    let attached = volume.attached.as_ref()?;
    Some(if attached.home.is_empty() { &attached.node } else { &attached.home })
}

/// Whether the share server on node `holder` is gone. The engine's sessions are no evidence,
/// because an engine that has moved to another node counts the holder's relay as a session.
async fn is_abandoned(
    client: &Client,
    volume: &VolumeStatus,
    holder: &str,
    gone_after: Duration,
) -> Result<bool, Error> {
    let engine = volume.attached.as_ref().map(|attached| attached.node.as_str());
    if volume.clients.iter().any(|it| it.through.as_deref().or(engine) == Some(holder)) {
        return Ok(false);
    }
    Ok(match is_gone_by_status(volume, holder, &client.status().await?) {
        Some(is_gone) => is_gone,
        None => client.unreachable_for(holder).await?.is_some_and(|silence| silence >= gone_after),
    })
}

/// Whether the server of a `holder` without a client is gone. Returns `None` if that depends on how
/// long the node has been silent.
fn is_gone_by_status(volume: &VolumeStatus, holder: &str, status: &Status) -> Option<bool> {
    if status.name == holder {
        // This node holds the volume but has no client, as after a restart. That shows that the
        // server is gone only once the volume is served, because clients cannot connect earlier.
        return Some(volume.state == VolumeState::Serving);
    }
    // Another machine's server may not have connected yet, so its node must be silent or removed.
    status.nodes.iter().all(|node| node.name != holder).then_some(true)
}

fn yield_request(volume: &VolumeStatus) -> String {
    format!("{}/{}", volume.id, volume.attachment)
}

/// Whether a successor waits for the end of the volume's current attachment.
pub(crate) fn must_yield(volume: &VolumeStatus) -> bool {
    volume.labels.get(YIELD_LABEL) == Some(&yield_request(volume))
}

/// Tells the cluster that the server of `attachment` runs or, unless `error` is empty, has failed.
pub(crate) async fn report(client: &Client, volume: &VolumeStatus, attachment: u64, error: &str) {
    let error = error.replace(char::is_control, " ");
    let state = format!("{}/{attachment}/{error:.ERROR_CHARS_MAX$}", volume.id);
    if volume.labels.get(SHARE_STATE_LABEL) != Some(&state) {
        label(client, volume, SHARE_STATE_LABEL, state).await;
    }
}

/// Sets a label. Callers compare it at each poll, and so try again after a failure.
pub(crate) async fn label(client: &Client, volume: &VolumeStatus, key: &str, value: String) {
    let same = client.expecting(Expect { if_id: Some(volume.id.clone()), ..Expect::default() });
    let change = ChangeLabels { labels: [(key.to_owned(), Some(value))].into() };
    if let Err(error) = same.label_volume(&volume.name, &change).await {
        tracing::debug!(key, %error, "cannot label the volume");
    }
}
