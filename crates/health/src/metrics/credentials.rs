//! The expiry of tokens and client certificates.

use super::{
    MetricSources,
    text::{MetricKind, MetricsPage},
};
use holdfast_cluster::security::expiry;
use holdfast_trust::{Grant, Right};

impl MetricSources {
    pub(super) fn credentials(&self, page: &mut MetricsPage) {
        let help = "Unix time at which a token or a client certificate expires; +Inf for never.";
        let mut family =
            page.family("holdfast_credential_expiry_timestamp_seconds", MetricKind::Gauge, help);
        for (name, grant) in self.catalogue.grants().iter() {
            match grant.until_s {
                u64::MAX => family.add(&labels(name, grant), "+Inf"),
                until_s => family.add(&labels(name, grant), until_s),
            }
        }
        let help =
            "How long before its expiry a token or a client certificate is due for replacement.";
        let mut family = page.family("holdfast_credential_notice_seconds", MetricKind::Gauge, help);
        for (name, grant) in self.catalogue.grants().iter() {
            family.add(&labels(name, grant), expiry::notice_s(grant));
        }
    }
}

fn labels<'a>(name: &'a str, grant: &Grant) -> [(&'static str, &'a str); 2] {
    let kind = match grant.right {
        Right::Open { .. } => "client",
        Right::Join => "join-token",
        Right::Admin | Right::Operator | Right::Viewer | Right::User(_) | Right::Restricted(_) => {
            "token"
        }
    };
    [("kind", kind), ("name", name)]
}
