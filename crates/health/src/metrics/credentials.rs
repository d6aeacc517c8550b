//! The expiry of tokens and client certificates.

use super::{MetricSources, MetricsPage};
use holdfast_cluster::security::expiry;
use holdfast_trust::{Grant, Right};

impl MetricSources {
    pub(super) fn credentials(&self, page: &mut MetricsPage) {
        let mut grants = page.table(self.catalogue.grants().iter(), |(name, it)| labels(name, it));
        let help = "Unix time at which a token or a client certificate expires; +Inf for never.";
        grants.gauge("holdfast_credential_expiry_timestamp_seconds", help, |(_, it)| {
            if it.until_s == u64::MAX { "+Inf".to_owned() } else { it.until_s.to_string() }
        });
        let help =
            "How long before its expiry a token or a client certificate is due for replacement.";
        grants.gauge("holdfast_credential_notice_seconds", help, |(_, it)| expiry::notice_s(it));
    }
}

fn labels(name: &str, grant: &Grant) -> [(&'static str, String); 2] {
    let kind = match grant.right {
        Right::Open { .. } => "client",
        Right::Join => "join-token",
        Right::Admin | Right::Operator | Right::Viewer | Right::User(_) | Right::Restricted(_) => {
            "token"
        }
    };
    [("kind", kind.to_owned()), ("name", name.to_owned())]
}
