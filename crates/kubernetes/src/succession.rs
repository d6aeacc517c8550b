//! Which of the volumes that have had one claim is the claim's own (ADR 0103).
//!
//! The controller labels a released volume with the PersistentVolume that its claim uses now. The
//! label is on the old volume, so that it reaches a backup target even if the new one never does.

use crate::{DRIVER, claims, record::Record};
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt as _;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The key of the label.
pub(crate) const LABEL: &str = "kubernetes-replaced-by";

/// The value of the label.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Successor {
    /// The name of the PersistentVolume, which a restore preserves.
    volume: String,
    /// When the claim released the labelled volume. Only a restore to a time reads this.
    released_ms: Option<u64>,
}

/// The successors of released Holdfast volumes, by CSI handle. A successor can have any driver.
pub(crate) fn observe(volumes: &[PersistentVolume]) -> BTreeMap<&str, Successor> {
    fn claim(volume: &PersistentVolume) -> Option<(&str, &str)> {
        let claim = volume.spec.as_ref()?.claim_ref.as_ref()?;
        claim.namespace.as_deref().zip(claim.name.as_deref())
    }
    fn handle(volume: &PersistentVolume) -> Option<&str> {
        Some(&volume.spec.as_ref()?.csi.as_ref().filter(|it| it.driver == DRIVER)?.volume_handle)
    }
    let in_phase = |phase: &'static str| {
        volumes
            .iter()
            .filter(move |it| it.status.as_ref().and_then(|it| it.phase.as_deref()) == Some(phase))
    };
    let bound: BTreeMap<_, _> = in_phase("Bound").filter_map(|it| Some((claim(it)?, it))).collect();
    // A static PersistentVolume can use the volume of a released one.
    let in_use: BTreeSet<_> =
        in_phase("Bound").filter_map(|it| handle(it)?.split('.').next()).collect();
    let replaced = in_phase("Released").filter_map(|old| {
        let handle = handle(old)?;
        let released = old.status.as_ref()?.last_phase_transition_time.as_ref();
        let released_ms = released.and_then(|it| it.0.as_millisecond().try_into().ok());
        let successor = Successor { volume: bound.get(&claim(old)?)?.name_any(), released_ms };
        (!in_use.contains(handle.split('.').next()?)).then_some((handle, successor))
    });
    replaced.collect()
}

/// Whether these labels say that the PersistentVolume `successor` has replaced their volume.
pub(crate) fn is_replaced_by(labels: &BTreeMap<String, String>, successor: &str) -> bool {
    Link::new(&Record::default(), labels, None).successor.as_deref() == Some(successor)
}

/// A volume's place among those of its claim, in names of PersistentVolumes.
#[derive(Clone, Debug)]
pub(crate) struct Link {
    volume: String,
    pub(crate) successor: Option<String>,
}

impl Link {
    /// The place at `at_ms`, or now. A bound volume has no successor, whatever its label says,
    /// because the controller of release 0.7 does not remove that label.
    pub(crate) fn new(
        record: &Record,
        labels: &BTreeMap<String, String>,
        at_ms: Option<u64>,
    ) -> Self {
        let label = labels.get(LABEL).filter(|_| !claims::is_bound(labels));
        let successor = label.and_then(|it| serde_json::from_str::<Successor>(it).ok());
        let successor = successor.filter(|it| at_ms.is_none() || it.released_ms <= at_ms);
        Self { volume: record.volume.clone(), successor: successor.map(|it| it.volume) }
    }

    /// Whether `last` has replaced this volume, directly or through some of `all`, and has no
    /// successor itself.
    pub(crate) fn ends_in(&self, last: &Self, all: &[Self]) -> bool {
        let chain = std::iter::successors(self.successor.as_ref(), |name| {
            all.iter().find(|it| it.volume == **name)?.successor.as_ref()
        });
        // Labels that were stored at different moments can form a cycle.
        last.successor.is_none() && chain.take(all.len()).any(|name| *name == last.volume)
    }
}

/// The index of the volume that has replaced all others, if that is proven. A deleted volume gets no
/// label, so `outlasts` says whether other evidence puts the first index after the second.
pub(crate) fn last(all: &[Link], outlasts: impl Fn(usize, usize) -> bool) -> Option<usize> {
    (0..all.len()).filter(|last| all[*last].successor.is_none()).find(|&last| {
        (0..all.len()).all(|other| {
            other == last || all[other].ends_in(&all[last], all) || outlasts(last, other)
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn only_an_unbroken_succession_chooses_a_volume() {
        let link = |text: &str| Link {
            volume: text[..1].into(),
            successor: text.get(2..).map(Into::into),
        };
        for (links, expected) in [
            ("a", Some(0)),
            ("a>b c b>c", Some(1)),
            ("a b", None),
            ("a>b", None),
            ("a b>c", None),
            ("a>b b b", None),
            ("a>b b>a c", None),
        ] {
            assert_eq!(
                last(&Vec::from_iter(links.split(' ').map(link)), |_, _| false),
                expected,
                "{links}"
            );
        }
    }

    #[test]
    fn a_volume_is_replaced_only_while_its_claim_uses_another() {
        let volume = |handle: &str, claim: &str, phase: &str| -> PersistentVolume {
            let csi = json!({"driver": DRIVER, "volumeHandle": handle});
            let spec = json!({"csi": csi, "claimRef": {"namespace": "shop", "name": claim}});
            from_value(
                json!({"metadata": {"name": handle}, "spec": spec, "status": {"phase": phase}}),
            )
            .unwrap()
        };
        let all = [
            volume("old.1", "data", "Released"),
            volume("new.2", "data", "Released"),
            volume("new", "data", "Bound"),
            volume("left.3", "deleted", "Released"),
        ];
        let successor = Successor { volume: "new".into(), released_ms: None };
        assert_eq!(observe(&all), [("old.1", successor)].into());
    }
}
