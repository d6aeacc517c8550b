//! The expiry of tokens and client certificates.

use super::{
    MetricSources,
    text::{MetricKind, MetricsPage},
};
use holdfast_trust::Right;

impl MetricSources {
    pub(super) fn credentials(&self, page: &mut MetricsPage) {
        let help = "Unix time at which a token or a client certificate expires; +Inf for never.";
        let mut family =
            page.family("holdfast_credential_expiry_timestamp_seconds", MetricKind::Gauge, help);
        for (name, grant) in self.catalogue.grants().iter() {
            let kind = match grant.right {
                Right::Open { .. } => "client",
                Right::Join => "join-token",
                Right::Admin | Right::Operator | Right::Viewer | Right::User(_) => "token",
            };
            let labels = [("kind", kind), ("name", name)];
            match grant.until_s {
                u64::MAX => family.add(&labels, "+Inf"),
                until_s => family.add(&labels, until_s),
            }
        }
    }
}
