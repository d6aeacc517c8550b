//! Conditional changes of a volume.

use super::{Client, ClientError, request::escape};
use crate::operation::Route;
use crate::types::{ErrorBody, ErrorCode, Expect, Reason, Version};

/// The first release that checks preconditions. Earlier ones ignore them and make the change.
const PRECONDITIONS_SINCE: (u32, u32) = (0, 2);

impl Client {
    /// Returns a client that sends `expect` with every operation that accepts preconditions.
    #[must_use]
    pub fn expecting(&self, expect: Expect) -> Self {
        Self { expect, ..self.clone() }
    }

    /// Returns the preconditions as a query string, after checking that the node supports them.
    pub(super) async fn precondition_query(&self, route: Route) -> Result<String, ClientError> {
        let Version { version, protocol, .. } = self.version().await?;
        if release(&version) < PRECONDITIONS_SINCE || protocol < route.conditional_since {
            let message = format!(
                "the node runs release {version}, which does not support preconditions on this operation"
            );
            let remedy = "upgrade it, or send the request to a node with a later release";
            let refused = ErrorBody::new(ErrorCode::Conflict, message, remedy);
            return Err(ClientError::Refused(refused.because(Reason::OldRelease)));
        }
        Ok(query(&self.expect))
    }
}

fn query(expect: &Expect) -> String {
    let Expect { if_id, if_free, if_node, if_attachment, if_epoch } = expect;
    let parts = [
        ("if_id", if_id.clone()),
        ("if_free", if_free.then(|| "true".to_owned())),
        ("if_node", if_node.clone()),
        ("if_attachment", if_attachment.map(|number| number.to_string())),
        ("if_epoch", if_epoch.map(|epoch| epoch.to_string())),
    ];
    let pairs = parts.into_iter().filter_map(|(name, value)| Some((name, value?)));
    let pairs: Vec<_> = pairs.map(|(name, value)| format!("{name}={}", escape(&value))).collect();
    pairs.join("&")
}

/// Parses the major and minor version. An invalid number counts as 0.
fn release(version: &str) -> (u32, u32) {
    let mut numbers = version.split('.').map(|number| number.parse().unwrap_or(0));
    (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
}
