//! The faults of the bucket and of the second cluster, beside those that `chaos` plans for the first.

use super::failure::Checked;
use super::scenario::Stream;
use super::world::World;
use crate::chaos::FaultKind;
use crate::chaos::injector::{FaultEdge, blocking};
use crate::chaos::plan::Phase;
use crate::s3::Faults;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

impl World<'_> {
    pub(super) async fn inject(&self, phase: &Phase) -> Checked {
        let (random, began) = (self.scenario.random(Stream::Faults(phase.number)), Instant::now());
        let reach = |ms| sleep_until(began + Duration::from_millis(ms));
        // The tenants are busiest when the nodes are back, so the bucket's fault can come later.
        let [bucket_ms, node_ms] = [2 * phase.lasts_ms, phase.lasts_ms].map(|end_ms| {
            let from_ms = random.within(0..end_ms);
            from_ms..random.within(from_ms..end_ms)
        });
        let of_bucket = [
            (
                "slow",
                Faults {
                    delay: Duration::from_millis(random.within(50..800)),
                    ..Faults::default()
                },
            ),
            ("full", Faults { full: true, ..Faults::default() }),
            ("gone", Faults { outage: true, ..Faults::default() }),
            (
                "unreliable",
                Faults { slow_down_every: 7, cut_every: 5, lose_put_every: 3, ..Faults::default() },
            ),
        ];
        let of_node =
            [FaultKind::Kill(0), FaultKind::Stop(0), FaultKind::Pause(0), FaultKind::Full(0)];
        let (of_bucket, of_node) =
            (&of_bucket[random.index(of_bucket.len())], &of_node[random.index(of_node.len())]);
        let east = async {
            for fault in &phase.faults {
                reach(fault.at_ms).await;
                self.journal
                    .fault(None, &format!("east: {} for {} ms", fault.what, fault.lasts_ms));
            }
        };
        let bucket = async {
            reach(bucket_ms.start).await;
            self.journal.fault(
                None,
                &format!(
                    "the bucket is {} for {} ms",
                    of_bucket.0,
                    bucket_ms.end - bucket_ms.start
                ),
            );
            self.bucket.set(|faults| *faults = of_bucket.1.clone());
            reach(bucket_ms.end).await;
            self.bucket.set(|faults| *faults = Faults::default());
        };
        let west = async {
            let act = |edge| {
                let what = of_node.clone();
                blocking(&self.sites[1].injector, move |injector| injector.apply_edge(&what, edge))
            };
            reach(node_ms.start).await;
            self.journal
                .fault(None, &format!("west: {of_node} for {} ms", node_ms.end - node_ms.start));
            act(FaultEdge::Begins).await?;
            reach(node_ms.end).await;
            act(FaultEdge::Ends).await
        };
        Ok(tokio::join!(west, east, bucket).0?)
    }
}
