//! The state of the node's running transfers, for the API and the metrics.

use holdfast_backup::{Error, Progress, Shipment, is_future};
use holdfast_cluster::peer::{TransferReport, TransferRole};
use holdfast_local::clock::now_ms;
use holdfast_types::VolumeId;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

/// Lists each transfer for as long as its task holds it.
#[derive(Clone, Default)]
pub struct Registry(Arc<Mutex<Transfers>>);

type Transfers = BTreeMap<(VolumeId, TransferRole), Weak<Transfer>>;

#[derive(Default)]
pub(super) struct Transfer {
    pub(super) progress: Progress,
    pub(super) shipment: Option<Shipment>,
    /// The time at which a shipper started.
    started_ms: Option<u64>,
    /// The time of a standby's state, or the time at which a shipper was superseded.
    pub(super) time_ms: Mutex<Option<u64>>,
    /// Asks a standby to catch up at once, and to record its position in the catalogue.
    pub(super) flush: tokio::sync::Notify,
    /// The last error, and the progress at that time.
    error: Mutex<Option<(String, u64)>>,
}

impl Transfer {
    pub(super) fn shipping(shipment: Shipment) -> Self {
        Self { shipment: Some(shipment), started_ms: Some(now_ms()), ..Self::default() }
    }

    /// Records an attempt's result. Returns whether the transfer has started or stopped failing.
    pub(super) fn attempted(&self, error: Option<&Error>) -> bool {
        let new = error.map(|error| (error.to_string(), self.progress.get().0));
        std::mem::replace(&mut *self.error.lock(), new).is_some() != error.is_some()
    }

    fn report(&self, volume: VolumeId, role: TransferRole) -> TransferReport {
        let (done_bytes, total_bytes) = self.progress.get();
        let status = self.shipment.as_ref().map(Shipment::status);
        let shipping_ms = status.as_ref().map(|it| it.behind_since_ms.unwrap_or(u64::MAX));
        // A date in the future says nothing about the lag.
        let time_ms = self.time_ms.lock().filter(|time_ms| !is_future(*time_ms, now_ms()));
        let status = status.unwrap_or_default();
        // Until a shipper reaches the target, the previous engine's last writes may be missing there.
        let unknown_ms = self.started_ms.filter(|_| status.needs_base && status.until_ms == 0);
        let since_ms = time_ms.into_iter().chain(shipping_ms).chain(unknown_ms).min();
        // Progress beyond the failed attempt supersedes its error.
        let error = self.error.lock().clone().filter(|(_, at_bytes)| done_bytes <= *at_bytes);
        TransferReport {
            volume,
            role,
            done_bytes,
            total_bytes,
            lag_ms: since_ms.map(|since_ms| now_ms().saturating_sub(since_ms)),
            until_ms: time_ms.filter(|_| role == TransferRole::Inflow).unwrap_or(status.until_ms),
            needs_base: status.needs_base,
            superseded: status.superseded,
            error: status.error.or(error.map(|(text, _)| text)),
        }
    }
}

impl Registry {
    pub(super) fn add(
        &self,
        volume: VolumeId,
        role: TransferRole,
        transfer: Transfer,
    ) -> Arc<Transfer> {
        let (transfer, mut all) = (Arc::new(transfer), self.0.lock());
        // Sweeping at every power of two keeps the cost of an insertion constant.
        if all.len().is_power_of_two() {
            all.retain(|_, transfer| transfer.strong_count() > 0);
        }
        all.insert((volume, role), Arc::downgrade(&transfer));
        transfer
    }

    /// Describes the transfers of one volume or snapshot view, or all.
    pub fn reports(&self, only: Option<VolumeId>) -> Vec<TransferReport> {
        let all = self.0.lock();
        let wanted = all.iter().filter(|((volume, _), _)| only.is_none_or(|only| only == *volume));
        wanted
            .filter_map(|(&(volume, role), it)| Some(it.upgrade()?.report(volume, role)))
            .collect()
    }

    /// Tells the volume's shipper to upload its buffered writes, or its standby to catch up.
    pub(super) fn flush(&self, volume: VolumeId) {
        let find = |role| self.0.lock().get(&(volume, role)).and_then(Weak::upgrade);
        find(TransferRole::Shipper).iter().flat_map(|it| &it.shipment).for_each(Shipment::flush);
        find(TransferRole::Inflow).iter().for_each(|it| it.flush.notify_one());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_backup::{Owner, ShippingBudget, SystemHost};
    use holdfast_types::{ClusterId, HistoryId};

    #[test]
    fn a_shipper_that_has_not_reached_its_target_lags_from_its_start() {
        let owner = Owner { cluster: ClusterId::random(), volume: VolumeId::random() };
        let budget = ShippingBudget::new(1 << 20, 1 << 20);
        let shipment = Shipment::new(owner, HistoryId::random(), 1, Arc::new(SystemHost), budget);
        let mut transfer = Transfer::shipping(shipment);
        transfer.started_ms = transfer.started_ms.map(|it| it - 60_000);
        assert!(transfer.report(owner.volume, TransferRole::Shipper).lag_ms > Some(50_000));
    }
}
