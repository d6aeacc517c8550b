//! `holdfast replica verify`: compares a volume's replicas and reports the differences.

use super::compare::{ComparedReplica, compare, copies};
use holdfast_api::types::{
    Difference, ErrorBody, ErrorCode, Verdict, VerifiedReplica, VerifyReport,
};
use holdfast_cluster::{Cluster, api::errors, name_of};
use holdfast_engine::scrub::WalkResult;
use holdfast_meta::StripeRef;
use holdfast_types::{Lsn, advice};

/// Compares the replicas of the volume of that name.
pub async fn verify(cluster: &Cluster, name: &str) -> Result<VerifyReport, ErrorBody> {
    let volume = errors::volume(cluster, name)?;
    if let Some(missing) = volume.missing_stripes().next() {
        let message =
            format!("no replica of stripe {} of {name} has been found", missing.place().index);
        return Err(ErrorBody::new(
            ErrorCode::Unavailable,
            message,
            format!("see `{explain}`", explain = advice::explain(&name)),
        ));
    }
    let mut whole = verify_stripe(cluster, volume.lowest_stripe()).await?;
    for stripe in volume.stripes().skip(1) {
        let more = verify_stripe(cluster, stripe).await?;
        if whole.verdict == Verdict::Identical || more.verdict == Verdict::Different {
            whole.verdict = more.verdict;
        }
        whole.lsn += more.lsn;
        // Every stripe has the address space of the whole volume.
        whole.slots_compared = whole.slots_compared.max(more.slots_compared);
        whole.blocks_compared += more.blocks_compared;
        whole.differences_found += more.differences_found;
        whole.replicas.extend(more.replicas);
        whole.differences.extend(more.differences);
    }
    Ok(whole)
}

async fn verify_stripe(
    cluster: &Cluster,
    stripe: StripeRef<'_>,
) -> Result<VerifyReport, ErrorBody> {
    let copies = copies(cluster, stripe);
    let walked = compare(cluster, stripe, &copies, 0..u64::MAX).await;
    let Some(at) = walked.at else {
        let causes: Vec<String> = walked.errors.into_iter().flatten().collect();
        return Err(ErrorBody::new(
            ErrorCode::Unavailable,
            format!(
                "no replica of {} can be queried: {}",
                stripe.volume.described_name(),
                causes.join("; ")
            ),
            "see `holdfast status` for its nodes",
        ));
    };
    Ok(report(cluster, stripe, &copies, at, walked))
}

fn report(
    cluster: &Cluster,
    stripe: StripeRef<'_>,
    copies: &[ComparedReplica],
    at: Lsn,
    walked: WalkResult,
) -> VerifyReport {
    let WalkResult { slots, found, errors, .. } = walked;
    let verdict = if found.differences > 0 {
        Verdict::Different
    } else if errors.iter().any(Option::is_some) {
        Verdict::Incomplete
    } else {
        Verdict::Identical
    };
    let name = |copy: &ComparedReplica| name_of(cluster, copy.node);
    VerifyReport {
        volume: stripe.volume.name.to_string(),
        verdict,
        lsn: at.get(),
        slots_compared: slots,
        blocks_compared: found.blocks,
        replicas: copies
            .iter()
            .zip(&found.present)
            .zip(errors)
            .map(|((copy, blocks), error)| VerifiedReplica {
                id: copy.replica.to_string(),
                node: name(copy),
                voter: copy.voter,
                blocks: *blocks,
                error,
            })
            .collect(),
        differences_found: found.differences,
        differences: found
            .listed
            .into_iter()
            .map(|found| Difference {
                replica: copies[found.replica].replica.to_string(),
                node: name(&copies[found.replica]),
                slot: found.slot.get(),
                block: found.block,
                what: found.what,
            })
            .collect(),
    }
}
