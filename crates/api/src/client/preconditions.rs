//! Changes that are made only if a volume is as expected.

use super::{Client, ClientError, segment, volume};
use crate::types::{ErrorBody, ErrorCode, Expect, Reason};

/// The first release that looks at what is expected: others make the change in any case.
const EXPECTS: (u32, u32) = (0, 2);

impl Client {
    /// The same client, which attaches, detaches, resizes and deletes a volume only if that is as expected.
    #[must_use]
    pub fn expecting(&self, expect: Expect) -> Self {
        Self { expect, ..self.clone() }
    }

    /// The path of such a change.
    pub(super) async fn change(&self, name: &str, action: &str) -> Result<String, ClientError> {
        let path = volume(name, action);
        if self.expect.is_empty() {
            return Ok(path);
        }
        let version = self.version().await?.version;
        if release(&version) < EXPECTS {
            let message =
                format!("the node runs release {version}, which does not support preconditions");
            let refused = ErrorBody::new(
                ErrorCode::Conflict,
                message,
                "upgrade it, or send the request to a node with a later release",
            );
            return Err(ClientError::Refused(refused.because(Reason::OldRelease)));
        }
        Ok(format!("{path}?{}", query(&self.expect)))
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
    let said = parts.into_iter().filter_map(|(name, value)| Some((name, value?)));
    let said: Vec<_> = said.map(|(name, value)| format!("{name}={}", segment(&value))).collect();
    said.join("&")
}

/// Major and minor number; what is none counts as the oldest.
fn release(version: &str) -> (u32, u32) {
    let mut numbers = version.split('.').map(|number| number.parse().unwrap_or(0));
    (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
}
