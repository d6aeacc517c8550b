//! The last stages of a node's start.

use crate::context::NodeContext;
use holdfast_cluster::{ReadyVolume, Stage, security::key_rotation};
use holdfast_local::{NodeError, own_record::OwnRecord};
use tokio::sync::watch;

/// Returns when the node serves all operations, and the quick start's volume if it has one.
pub(super) async fn finish(
    context: &NodeContext,
    mut registered: watch::Receiver<bool>,
) -> Result<Option<ReadyVolume>, NodeError> {
    // This cannot fail, because the node owns the sender.
    let _ = registered.wait_for(|registered| *registered).await;
    OwnRecord::store(&context.config, &context.cluster.me.name).await;
    if context.config.security.secure {
        context.cluster.start.enter(Stage::Securing);
        key_rotation::renew(&context.security, 0).await?;
    }
    // The API opens first, because the volume may need an operator's command before it can serve.
    context.cluster.start.enter(Stage::Up);
    super::quick_start::start(context).await
}
