//! Describes the objects that give a rebuilt Kubernetes cluster the claims of the surviving volumes.
//!
//! As in [`crate::restore`], nothing here calls Kubernetes. The user lists the existing objects, and
//! creates the missing ones.

mod undelete;

use crate::{DRIVER, record::Record, succession::Link};
use holdfast_api::{
    client::{Client, ClientError},
    types::{DeletedVolume, Expect, VolumePhase, VolumeStatus},
};
use holdfast_types::advice;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use kube::ResourceExt as _;
use serde::Deserialize;
use serde_json::{Value, from_value};

/// Kubernetes sets this annotation when it asks for a new volume for a claim.
const PROVISIONING: &str = "volume.kubernetes.io/storage-provisioner";
/// Marks a PersistentVolume whose volume the user has named, so that a repeated run needs no choice.
const CHOSEN: &str = "csi.holdfast.internal/chosen";

/// A request to bind volumes to their recorded claims again.
#[derive(Clone, Debug, Default)]
pub struct Rebind {
    /// Selects only the claims of this namespace.
    pub namespace: Option<String>,
    /// Selects only the claims of this name.
    pub claim: Option<String>,
    /// Selects only the volume with this name or id.
    pub volume: Option<String>,
    /// Only reports what would be done.
    pub dry_run: bool,
}

/// The PersistentVolumes and claims that Kubernetes has now.
#[derive(Clone, Debug, Default)]
pub struct ExistingObjects {
    volumes: Vec<PersistentVolume>,
    claims: Vec<PersistentVolumeClaim>,
}

/// What [`Rebind`] does with a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rebound {
    /// The volume gets its claim back.
    Bind {
        /// The Namespace, the PersistentVolume and the claim, of which some may exist.
        objects: Vec<Value>,
        /// The nodes whose stale attachments end.
        detached: Vec<String>,
    },
    /// A PersistentVolume manages the volume already.
    Exists,
    /// The volume has no recorded claim.
    NoClaim,
    /// The claim has moved on to this PersistentVolume.
    Replaced(String),
}

/// Why a volume does not get its claim back.
#[derive(Debug, thiserror::Error)]
pub enum RebindError {
    /// A node refused a request, or did not answer.
    #[error(transparent)]
    Holdfast(#[from] ClientError),
    /// The claim is deleted, but its PersistentVolume still exists and may delete the volume.
    #[error(
        "its old PersistentVolume still exists; wait until Kubernetes has deleted that or, if its \
         reclaim policy is Retain, delete it yourself, and run this command again"
    )]
    Released,
    /// A newer claim has the name.
    #[error(
        "the claim has been created again with another volume; to go back to this one, stop the \
         claim's pods, delete the claim, and name this volume with --volume"
    )]
    ClaimTaken,
    /// The PersistentVolume of this name belongs to another volume.
    #[error("the PersistentVolume {0} belongs to another volume; delete one of the two")]
    NameTaken(String),
    /// A live volume has the name of the one in the trash, whose id this is.
    #[error(
        "another volume has its name; delete that one, or run `kubectl {undelete_as}`, and run \
         this command again",
        undelete_as = advice::undelete_as(.0)
    )]
    VolumeNameTaken(String),
    /// Other volumes, named here, have recorded the same claim.
    #[error("other volumes have had the same claim: {0}; choose one with --volume")]
    Ambiguous(String),
    /// The claim has moved on to this PersistentVolume, which cannot take it.
    #[error(
        "the claim has since used the PersistentVolume {0}; undelete or restore that one, or choose \
         this older volume with --volume"
    )]
    Outdated(String),
    /// The volume has clients, and is attached to these nodes.
    #[error(
        "it is still in use on {0}; reboot the machine, or fence its clients with \
         `kubectl holdfast volume detach`"
    )]
    InUse(String),
}

impl ExistingObjects {
    /// Reads the output of `kubectl get pv,pvc --all-namespaces --output json`.
    ///
    /// # Errors
    /// The text is not a complete list of such objects.
    pub fn parse(json: &str) -> Result<Self, serde_json::Error> {
        #[derive(Deserialize)]
        struct List {
            items: Vec<Value>,
        }
        let mut all = Self::default();
        for item in serde_json::from_str::<List>(json)?.items {
            match item["kind"] == "PersistentVolume" {
                true => all.volumes.push(from_value(item)?),
                false => all.claims.push(from_value(item)?),
            }
        }
        Ok(all)
    }

    fn persistent_volume(&self, volume: &VolumeStatus) -> Option<&PersistentVolume> {
        let handles = [handle(volume), volume.name.clone()];
        self.volumes.iter().find(|it| {
            let csi = it.spec.as_ref().and_then(|spec| spec.csi.as_ref());
            csi.is_some_and(|csi| csi.driver == DRIVER && handles.contains(&csi.volume_handle))
        })
    }

    /// The PersistentVolume that the recorded claim uses, if the user has chosen it.
    fn chosen(&self, record: &Record) -> Option<String> {
        let name = self.claim(record)?.spec.as_ref()?.volume_name.as_ref()?;
        self.named(name)?.annotations().contains_key(CHOSEN).then(|| name.clone())
    }

    fn named(&self, name: &str) -> Option<&PersistentVolume> {
        self.volumes.iter().find(|it| it.metadata.name.as_deref() == Some(name))
    }

    fn claim(&self, record: &Record) -> Option<&PersistentVolumeClaim> {
        self.claims
            .iter()
            .find(|it| record.is_of(it.metadata.namespace.as_deref(), it.metadata.name.as_deref()))
    }

    /// Whether the recorded claim exists and has or awaits another volume. A claim that still waits
    /// for its first pod is not taken, and binds to the old volume.
    fn is_claim_taken(&self, record: &Record) -> bool {
        self.claim(record).is_some_and(|claim| {
            match claim.spec.as_ref().and_then(|spec| spec.volume_name.as_ref()) {
                Some(name) => *name != record.volume,
                None => claim.annotations().contains_key(PROVISIONING),
            }
        })
    }
}

type Recorded = (VolumeStatus, Option<Record>);
type Planned = (Recorded, Result<Rebound, RebindError>);

impl Rebind {
    /// Ends stale attachments, and returns a description and an outcome for each selected volume.
    ///
    /// # Errors
    /// The cluster's volumes cannot be listed.
    pub async fn run(
        &self,
        client: &Client,
        existing: &ExistingObjects,
    ) -> Result<Vec<(String, Result<Rebound, RebindError>)>, ClientError> {
        let (volumes, trash) = (client.volumes().await?, client.trash().await?);
        let mut all = Vec::new();
        for ((volume, record), mut outcome) in self.plan_survivors(volumes, &trash, existing) {
            // The attachment ends before the PersistentVolume exists. From then on, only Kubernetes
            // attaches and detaches the volume, so a repeated run disturbs no pod.
            if matches!(&outcome, Ok(Rebound::Bind { detached, .. }) if !detached.is_empty()) {
                outcome = self.detach(client, &volume).await.and(outcome);
            }
            all.push((subject(&volume, record.as_ref()), outcome));
        }
        Ok(all)
    }

    /// A volume in the trash cannot take a claim here, but it rivals one that can.
    fn plan_survivors(
        &self,
        volumes: Vec<VolumeStatus>,
        trash: &[DeletedVolume],
        existing: &ExistingObjects,
    ) -> Vec<Planned> {
        let all = self.select(undelete::with_trash(volumes, trash));
        let live: Vec<_> = all.iter().filter(|it| !is_in(trash, &it.0)).cloned().collect();
        let outcome = |it: &Recorded| match plan(self, it, &live, existing, trash) {
            Ok(Rebound::Bind { .. }) if self.volume.is_none() => {
                plan(self, it, &all, existing, trash)
            }
            other => other,
        };
        live.iter().map(|it| (it.clone(), outcome(it))).collect()
    }

    fn select(&self, volumes: Vec<VolumeStatus>) -> Vec<Recorded> {
        let fits = |wanted: &Option<String>, name: Option<&str>| {
            wanted.is_none() || wanted.as_deref() == name
        };
        let usable =
            volumes.into_iter().filter(|it| it.phase == VolumePhase::Active && !it.backups.standby);
        let recorded = usable.map(|volume| {
            let record = match self.volume {
                Some(_) => Record::last_from_labels(&volume.labels),
                None => Record::from_labels(&volume.labels),
            };
            (volume, record)
        });
        let is_selected = |(volume, record): &Recorded| {
            (fits(&self.volume, Some(&*volume.name)) || fits(&self.volume, Some(&*volume.id)))
                && fits(&self.namespace, record.as_ref().map(|it| &*it.namespace))
                && fits(&self.claim, record.as_ref().map(|it| &*it.claim))
        };
        recorded.filter(is_selected).collect()
    }

    /// Ends an attachment of the old cluster, for which no VolumeAttachment will ever be deleted.
    async fn detach(&self, client: &Client, volume: &VolumeStatus) -> Result<(), RebindError> {
        // Fetch the volume again, because lists of volumes omit the clients.
        if !client.volume(&volume.name).await?.clients.is_empty() {
            return Err(RebindError::InUse(users(volume).join(", ")));
        }
        if self.dry_run {
            return Ok(());
        }
        let is_shared = volume.attached.as_ref().is_some_and(|it| it.shared);
        let client = client.expecting(Expect {
            if_id: Some(volume.id.clone()),
            if_attachment: (!is_shared).then_some(volume.attachment),
            ..Expect::default()
        });
        // Unlike a detach, a release does not wait for a machine that has not returned.
        for node in users(volume) {
            client.release_volume(&volume.name, &node).await?;
        }
        Ok(())
    }
}

fn plan(
    request: &Rebind,
    (volume, record): &Recorded,
    selected: &[Recorded],
    existing: &ExistingObjects,
    trash: &[DeletedVolume],
) -> Result<Rebound, RebindError> {
    let own = existing.persistent_volume(volume);
    let record = match (record, own) {
        (None, None) => return Ok(Rebound::NoClaim),
        (Some(record), None) => record,
        (Some(record), Some(own)) if awaits_claim(own, record) => record,
        (_, Some(_)) => return Ok(Rebound::Exists),
    };
    if let Some(chosen) =
        existing.chosen(record).filter(|_| own.is_none() && request.volume.is_none())
    {
        return Ok(Rebound::Replaced(chosen));
    }
    let link = |volume: &VolumeStatus, record: &Record| Link::new(record, &volume.labels, None);
    let has_same_claim = |it: &Record| it.is_of(Some(&record.namespace), Some(&record.claim));
    let links = selected.iter().filter_map(|(other, its)| {
        Some(link(other, its.as_ref().filter(|it| has_same_claim(it))?))
    });
    let (links, this) = (Vec::from_iter(links), link(volume, record));
    if let Some(successor) = this.successor.clone().filter(|_| request.volume.is_none()) {
        return match links.iter().any(|last| this.ends_in(last, &links)) {
            true => Ok(Rebound::Replaced(successor)),
            false => Err(RebindError::Outdated(successor)),
        };
    }
    if existing.is_claim_taken(record) {
        return Err(RebindError::ClaimTaken);
    }
    let [namespace, mut persistent, claim] =
        record.objects(&handle(volume), volume.size_bytes, None);
    if request.volume.is_some() {
        persistent["metadata"]["annotations"][CHOSEN] = "true".into();
    }
    let objects = vec![namespace, persistent, claim];
    if own.is_some() {
        return Ok(Rebound::Bind { objects, detached: Vec::new() });
    }
    if existing.named(&record.volume).is_some() {
        return Err(RebindError::NameTaken(record.volume.clone()));
    }
    // A released volume may be the latest of a deleted claim, so it rivals those in the trash.
    let is_rival = |(other, its): &&Recorded| {
        its.as_ref().is_some_and(|its| {
            other.id != volume.id
                && (its.volume == record.volume || has_same_claim(its))
                && !link(other, its).ends_in(&this, &links)
                && (existing.persistent_volume(other).is_none_or(|it| awaits_claim(it, its))
                    || (is_in(trash, volume) || is_in(trash, other))
                        && !undelete::is_bound(existing, other))
        })
    };
    let describe = |(it, _): &Recorded| match is_in(trash, it) {
        true => format!("{} (in the trash; `undelete --volume {}`)", it.name, it.id),
        false => it.name.clone(),
    };
    let rivals: Vec<_> = selected.iter().filter(is_rival).map(describe).collect();
    match rivals.is_empty() {
        false => Err(RebindError::Ambiguous(rivals.join(", "))),
        true => Ok(Rebound::Bind { objects, detached: users(volume) }),
    }
}

/// Names a volume and its recorded claim in a report.
fn subject(volume: &VolumeStatus, record: Option<&Record>) -> String {
    let claim = record.map(|it| format!(" of claim {}/{}", it.namespace, it.claim));
    format!("volume {}{}", volume.name, claim.unwrap_or_default())
}

fn is_in(trash: &[DeletedVolume], volume: &VolumeStatus) -> bool {
    trash.iter().any(|it| it.id == volume.id)
}

/// Whether an interrupted run has left this object, which has never been bound.
fn awaits_claim(volume: &PersistentVolume, record: &Record) -> bool {
    let claim = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    volume.name_any() == record.volume
        && claim.is_some_and(|it| {
            it.uid.is_none() && record.is_of(it.namespace.as_deref(), it.name.as_deref())
        })
}

fn handle(volume: &VolumeStatus) -> String {
    format!("{}.{}", volume.name, volume.id)
}

fn users(volume: &VolumeStatus) -> Vec<String> {
    volume.attached.iter().flat_map(|it| it.users.keys().cloned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::LABEL;
    use serde_json::json;

    /// The outcome for the first of these volumes, which all had the claim `shop/data` on node `a`.
    /// `old>new` is a volume with its successor.
    fn outcome(rebind: &Rebind, names: &[&str], items: &[Value]) -> String {
        show(&rebind.plan_survivors(volumes(names), &[], &existing(items))[0])
    }

    /// The outcomes of an undelete, for the detached volumes `live` and then for those in the trash.
    fn undeleted(rebind: &Rebind, live: &[&str], deleted: &[&str], items: &[Value]) -> Vec<String> {
        let live = volumes(live).into_iter().map(|it| VolumeStatus { attached: None, ..it });
        rebind
            .plan_undelete(live.collect(), &trash(deleted), &existing(items))
            .iter()
            .map(show)
            .collect()
    }

    fn trash(names: &[&str]) -> Vec<DeletedVolume> {
        let deleted = |it: VolumeStatus| DeletedVolume {
            name: it.name,
            id: it.id,
            labels: it.labels,
            ..DeletedVolume::default()
        };
        volumes(names).into_iter().map(deleted).collect()
    }

    fn volumes(names: &[&str]) -> Vec<VolumeStatus> {
        let volume = |text: &&str| {
            let (name, successor) =
                text.split_once('>').map_or((*text, None), |(a, b)| (a, Some(b)));
            let successor = successor
                .map(|it| (crate::succession::LABEL.to_owned(), json!({"volume": it}).to_string()));
            let record = json!({"namespace": "shop", "claim": "data", "volume": name});
            let attached = json!({"node": "engine", "read_only": false, "users": {"a": 1}});
            VolumeStatus {
                name: name.to_owned(),
                id: format!("id-{name}"),
                labels: [(LABEL.to_owned(), record.to_string())]
                    .into_iter()
                    .chain(successor)
                    .collect(),
                attached: from_value(attached).unwrap(),
                ..VolumeStatus::default()
            }
        };
        names.iter().map(volume).collect()
    }

    fn existing(items: &[Value]) -> ExistingObjects {
        ExistingObjects::parse(&json!({"items": items}).to_string()).unwrap()
    }

    fn show((_, outcome): &Planned) -> String {
        match outcome {
            Ok(Rebound::Bind { detached, .. }) => format!("Bind({})", detached.concat()),
            Ok(other) => format!("{other:?}"),
            Err(error) => format!("{error:?}").replace('"', ""),
        }
    }

    fn persistent(name: &str, handle: &str, claim_uid: Option<&str>) -> Value {
        json!({"kind": "PersistentVolume", "metadata": {"name": name}, "spec": {
            "csi": {"driver": DRIVER, "volumeHandle": handle},
            "claimRef": {"namespace": "shop", "name": "data", "uid": claim_uid},
        }})
    }

    fn claim(volume: Option<&str>) -> Value {
        json!({"metadata": {"namespace": "shop", "name": "data"}, "spec": {"volumeName": volume}})
    }

    #[test]
    fn existing_objects_are_neither_replaced_nor_detached() {
        let mut provisioning = claim(None);
        provisioning["metadata"]["annotations"] = json!({PROVISIONING: DRIVER});
        for (object, expected) in [
            (claim(None), "Bind(a)"),
            (claim(Some("old")), "Bind(a)"),
            (claim(Some("new")), "ClaimTaken"),
            (provisioning, "ClaimTaken"),
            (persistent("old", "old.id-old", None), "Bind()"),
            (persistent("old", "old.id-old", Some("1")), "Exists"),
            (persistent("static", "old", None), "Exists"),
            (persistent("old", "old.other", Some("1")), "NameTaken(old)"),
        ] {
            assert_eq!(outcome(&Rebind::default(), &["old"], &[object]), expected);
        }
    }

    #[test]
    fn two_volumes_of_one_claim_need_a_choice_unless_one_is_released() {
        let (all, both) = (Rebind::default(), ["old", "new"]);
        assert_eq!(outcome(&all, &both, &[]), "Ambiguous(new)");
        assert_eq!(outcome(&all, &both, &[persistent("new", "new", Some("1"))]), "Bind(a)");
        assert_eq!(outcome(&Rebind { volume: Some("new".into()), ..all }, &both, &[]), "Bind(a)");
    }

    #[test]
    fn a_released_volume_rivals_one_in_the_trash_until_that_is_chosen() {
        let released = [persistent("new", "new", Some("1"))];
        assert_eq!(
            undeleted(&Rebind::default(), &["new"], &["old"], &released),
            ["Released", "Ambiguous(new)"]
        );
        let by_id = Rebind { volume: Some("id-old".into()), ..Rebind::default() };
        assert_eq!(undeleted(&by_id, &["new"], &["old"], &released), ["Bind()"]);
    }

    #[test]
    fn an_undelete_reports_retained_volumes() {
        let all = Rebind::default();
        assert_eq!(undeleted(&all, &["old"], &[], &[claim(Some("new"))]), ["ClaimTaken"]);
        assert_eq!(undeleted(&all, &["a", "b"], &[], &[]), ["Ambiguous(b)", "Ambiguous(a)"]);
        assert_eq!(show(&all.plan_undelete(volumes(&["old"]), &[], &existing(&[]))[0]), "InUse(a)");
        for items in [vec![], vec![persistent("old", "old", Some("1"))]] {
            let outcomes = undeleted(&all, &["old>new"], &["new"], &items);
            assert_eq!(outcomes, [r#"Replaced("new")"#, "Bind()"]);
        }
    }

    #[test]
    fn a_volume_in_the_trash_rivals_a_survivor() {
        let rebound = |rebind: &Rebind, live: &str, deleted: &str| {
            show(&rebind.plan_survivors(volumes(&[live]), &trash(&[deleted]), &existing(&[]))[0])
        };
        let all = Rebind::default();
        assert!(rebound(&all, "old", "new").starts_with("Ambiguous(new (in the trash"));
        assert_eq!(rebound(&all, "old>new", "new"), "Outdated(new)");
        assert_eq!(rebound(&all, "new", "old>new"), "Bind(a)");
        assert_eq!(rebound(&Rebind { volume: Some("old".into()), ..all }, "old", "new"), "Bind(a)");
    }

    #[test]
    fn a_repeated_run_accepts_an_earlier_choice() {
        let named = |name: &str| Rebind { volume: Some(name.into()), ..Rebind::default() };
        let planned = named("a").plan_undelete(Vec::new(), &trash(&["a", "b"]), &existing(&[]));
        let Ok(Rebound::Bind { objects, .. }) = &planned[0].1 else { panic!("{planned:?}") };
        let (all, items) = (Rebind::default(), &objects[1..]);
        assert_eq!(undeleted(&all, &["a"], &["b"], items)[1], r#"Replaced("a")"#);
        assert_eq!(outcome(&all, &["b", "a"], items), r#"Replaced("a")"#);
        assert_eq!(undeleted(&named("b"), &["a"], &["b"], items), ["ClaimTaken"]);
    }

    #[test]
    fn a_replaced_volume_is_bound_only_on_request() {
        let all = Rebind::default();
        assert_eq!(outcome(&all, &["new", "old>new"], &[]), "Bind(a)");
        assert_eq!(outcome(&all, &["old>new", "new"], &[]), r#"Replaced("new")"#);
        assert_eq!(outcome(&all, &["old>new"], &[]), "Outdated(new)");
        assert_eq!(
            outcome(&Rebind { volume: Some("old".into()), ..all }, &["old>new"], &[]),
            "Bind(a)"
        );
    }

    #[test]
    fn an_incomplete_list_is_not_an_empty_cluster() {
        for text in ["", "{}", r#"{"items": ["#, r#"{"items": [{"kind": "Pod"}]}"#] {
            assert!(ExistingObjects::parse(text).is_err(), "{text}");
        }
    }
}
