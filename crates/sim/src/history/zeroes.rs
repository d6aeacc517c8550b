//! Attributes each read of zeroes to a discard or to the block's initial state.
//!
//! A discard is a candidate if it began before the read ended, unless another write began after the
//! discard ended and took effect before the read began. A read with one candidate is attributed to
//! it. A read with several stays unattributed.

use super::{BlockOp, LogicalTime, zones::Cluster};
use crate::invariants::Anomaly;
use crate::model::WriteId;
use std::collections::BTreeMap;

/// Adds each of `reads`, which all saw zeroes, to the cluster of its source if that is unambiguous.
///
/// # Errors
/// A read has no possible source.
pub(super) fn assign(
    clusters: &mut BTreeMap<WriteId, Cluster>,
    reads: &[BlockOp],
) -> Result<(), Anomaly> {
    if reads.is_empty() {
        return Ok(());
    }
    // These are the non-zero writes that are known to have taken effect.
    let values: Vec<&Cluster> =
        clusters.values().filter(|cluster| !cluster.is_zeroes() && cluster.took_effect()).collect();
    for read in reads {
        if let Some(value) = values.iter().find(|value| value.holds(*read)) {
            return Err(Anomaly(format!("{read} read zeroes within {}", value.describe())));
        }
    }
    // This is the time by which a discard's zeroes had certainly been overwritten.
    let overwritten_at = |cluster: &Cluster| {
        let later = values.iter().filter(|value| value.span().0 > cluster.span().1);
        later.map(|value| value.first_end()).min().unwrap_or(LogicalTime::MAX)
    };
    let zeroes: Vec<(WriteId, LogicalTime, LogicalTime)> = clusters
        .iter()
        .filter(|(_, cluster)| cluster.is_zeroes())
        .map(|(id, cluster)| (*id, cluster.span().0, overwritten_at(cluster)))
        .collect();
    for read in reads {
        let may = |(_, begun, overwritten_at): &&(WriteId, LogicalTime, LogicalTime)| {
            *begun < read.end() && *overwritten_at >= read.begun
        };
        let mut found = zeroes.iter().filter(may);
        match (found.next(), found.next()) {
            (None, _) => return Err(Anomaly(format!("{read} read zeroes that were overwritten"))),
            (Some((id, ..)), None) => {
                if let Some(cluster) = clusters.get_mut(id) {
                    cluster.add_read(*read)?;
                }
            }
            (Some(_), Some(_)) => {}
        }
    }
    Ok(())
}
