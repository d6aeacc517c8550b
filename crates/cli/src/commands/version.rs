//! `holdfast version`

use super::show;
use crate::{args::CallArgs, failure::Failure};
use holdfast_api::types::Version;
use serde::Serialize;

#[derive(Serialize)]
struct Versions {
    /// The version of this program.
    version: &'static str,
    /// The version of the contacted node.
    node: Option<Version>,
}

/// Prints the program's version, and the node's if one answers. A missing node is an error only if
/// the user named one.
pub(crate) async fn run(call: &CallArgs) -> Result<(), Failure> {
    let client = match call.api.given()? {
        None => crate::endpoint::local_client(&call.api.dir.data_dir).await.unwrap_or_default(),
        given => given,
    };
    let node = match client {
        Some(client) => Some(client.version().await?),
        None => None,
    };
    let versions = Versions { version: env!("CARGO_PKG_VERSION"), node };
    show(&versions, call.output, |versions| {
        let mut text = format!("holdfast {}\n", versions.version);
        if let Some(node) = &versions.node {
            text += &format!("node     {} (protocol {})\n", node.version, node.protocol);
        }
        text
    })
}
