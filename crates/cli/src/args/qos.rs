//! The flags for a volume's limits and weight.

use super::typed;
use clap::Args;
use holdfast_api::types::SetQos;
use holdfast_values::{is_keyword, size, trim};

/// The limits and the weight of a volume.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct QosArgs {
    /// Limit on reads, writes and discards per second: at least 10, or none.
    #[arg(long, value_name = "N", value_parser = iops)]
    max_iops: Option<u64>,
    /// Limit on bytes read and written per second: at least 1MiB, or none.
    #[arg(long, value_name = "SIZE", value_parser = size::limit)]
    max_bandwidth: Option<u64>,
    /// Seconds of its limits that the volume may save up and spend at any speed, at most 3600.
    #[arg(long, value_name = "N", value_parser = typed::seconds(0..=u32::MAX))]
    burst_seconds: Option<u32>,
    /// Share of a busy disk relative to other volumes, from 1 to 10000. Volumes start with 100.
    #[arg(long, value_name = "N")]
    weight: Option<u32>,
    /// Let reads overflow from a busy replica to other zones, whose traffic clouds charge for.
    #[arg(long, value_name = "true|false")]
    cross_zone_reads: Option<bool>,
}

impl From<QosArgs> for SetQos {
    fn from(
        QosArgs { max_iops, max_bandwidth, burst_seconds, weight, cross_zone_reads }: QosArgs,
    ) -> Self {
        Self { max_iops, max_bytes_per_s: max_bandwidth, burst_seconds, weight, cross_zone_reads }
    }
}

fn iops(text: &str) -> Result<u64, String> {
    if is_keyword(text, "none") {
        return Ok(0);
    }
    trim(text).parse().map_err(|_| format!("{text:?} is not a limit; write a number or none"))
}
