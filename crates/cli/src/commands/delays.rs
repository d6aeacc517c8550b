//! Tells the user what a slow command may be waiting for.

use crate::{args::ApiArgs, print::remark};
use holdfast_api::types::Cause;
use std::{collections::BTreeSet, time::Duration};

/// The time before each request for the cluster's conditions.
const INTERVAL: Duration = Duration::from_secs(5);

/// Runs `work`, and meanwhile names each hung dependency of a node once.
pub(super) async fn explained<T>(api: &ApiArgs, work: impl Future<Output = T>) -> T {
    tokio::select! {
        done = work => done,
        never = Box::pin(name_dependencies(api)) => never,
    }
}

async fn name_dependencies(api: &ApiArgs) -> ! {
    let mut named = BTreeSet::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        // The command itself reports a node that it cannot reach.
        let Ok(client) = api.client().await else { continue };
        let Ok(status) = client.status().await else { continue };
        for it in status.conditions.into_iter().flatten() {
            if it.cause == Cause::Dependency && named.insert((it.node, it.category)) {
                remark(&format!("still waiting, possibly for this: {} {}", it.summary, it.remedy));
            }
        }
    }
}
