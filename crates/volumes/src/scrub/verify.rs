//! `holdfast replica verify`: compares a volume's replicas and reports the differences.

use super::compare::{ComparedReplica, copies, drive};
use holdfast_api::types::{
    ApiResult, Difference, ErrorBody, ErrorCode, Verdict, VerifiedReplica, VerifyReport,
};
use holdfast_cluster::{Cluster, api::errors, name_of};
use holdfast_engine::scrub::{Walk, WalkResult};
use holdfast_meta::StripeRef;
use holdfast_types::advice;

/// Compares the replicas of the volume of that name.
pub async fn verify(cluster: &Cluster, name: &str) -> ApiResult<VerifyReport> {
    let volume = errors::volume(cluster, name)?;
    if let Some(missing) = volume.missing_stripes().next() {
        let message =
            format!("no replica of stripe {} of {name} has been found", missing.place().index);
        let remedy = format!("see `{}`", advice::explain(&name));
        return Err(ErrorBody::new(ErrorCode::Unavailable, message, remedy));
    }
    let mut whole = verify_stripe(cluster, volume.lowest_stripe()).await?;
    for stripe in volume.stripes().skip(1) {
        merge(&mut whole, verify_stripe(cluster, stripe).await?);
    }
    Ok(whole)
}

/// Adds the report of a further stripe. The worst verdict counts.
fn merge(whole: &mut VerifyReport, more: VerifyReport) {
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

async fn verify_stripe(cluster: &Cluster, stripe: StripeRef<'_>) -> ApiResult<VerifyReport> {
    let copies = copies(cluster, stripe);
    let walked = drive(cluster, stripe, &copies, Walk::new(copies.len(), 0..u64::MAX)).await;
    report(cluster, stripe, &copies, walked)
}

fn report(
    cluster: &Cluster,
    stripe: StripeRef<'_>,
    copies: &[ComparedReplica],
    WalkResult { at, slots, found, errors, .. }: WalkResult,
) -> ApiResult<VerifyReport> {
    let Some(at) = at else {
        let causes = Vec::from_iter(errors.into_iter().flatten()).join("; ");
        let name = stripe.volume.described_name();
        let message = format!("no replica of {name} can be queried: {causes}");
        let remedy = "see `holdfast status` for its nodes";
        return Err(ErrorBody::new(ErrorCode::Unavailable, message, remedy));
    };
    let verdict = if found.differences > 0 {
        Verdict::Different
    } else if errors.iter().any(Option::is_some) {
        Verdict::Incomplete
    } else {
        Verdict::Identical
    };
    let replicas = copies.iter().zip(&found.present).zip(errors).map(|((copy, &blocks), error)| {
        let (id, node) = (copy.at.replica.to_string(), name_of(cluster, copy.at.node));
        VerifiedReplica { id, node, voter: copy.voter, blocks, error }
    });
    let differences = found.listed.into_iter().map(|it| {
        let copy = copies[it.replica].at;
        let (replica, node) = (copy.replica.to_string(), name_of(cluster, copy.node));
        Difference { replica, node, slot: it.slot.get(), block: it.block, what: it.what }
    });
    Ok(VerifyReport {
        volume: stripe.volume.name.to_string(),
        verdict,
        lsn: at.get(),
        slots_compared: slots,
        blocks_compared: found.blocks,
        replicas: replicas.collect(),
        differences_found: found.differences,
        differences: differences.collect(),
    })
}
