//! Records events about lasting conditions, where `kubectl describe` and `kubectl events` show them.

use crate::Error;
use k8s_openapi::{
    api::core::v1::{Event, EventSource, ObjectReference, PersistentVolume},
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time},
    jiff::Timestamp,
};
use kube::{Api, api::PostParams};
use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hash as _, Hasher as _},
};

/// A lasting condition is recorded again after this many seconds, because events expire in an hour.
const REPEAT_S: i64 = 600;

/// The name of a variant is the event's reason, by which users filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reason {
    DrainBlocked,
    DrainGuardChanged,
    DrainGuardFailed,
    EncryptionKeyUnavailable,
    JoinTokensRevoked,
    StorageNodeKept,
    StorageNodeMissing,
    StorageNodeRejoins,
    StorageNodeRemoved,
    HoldfastDeviceFallback,
    ShareImageMissing,
}

/// Returns the name of the Holdfast volume behind a PersistentVolume, and the claim to report on.
pub(crate) fn claim_of(volume: PersistentVolume) -> Option<(String, ObjectReference)> {
    let spec = volume.spec?;
    let csi = spec.csi.filter(|csi| csi.driver == crate::DRIVER)?;
    Some((csi.volume_handle.split('.').next()?.to_owned(), spec.claim_ref?))
}

pub(crate) struct Events {
    kube: kube::Client,
    /// The current period of [`REPEAT_S`], and the names of the events that were recorded in it.
    period: i64,
    recorded: BTreeSet<String>,
}

impl Events {
    pub(crate) fn new(kube: &kube::Client) -> Self {
        Self { kube: kube.clone(), period: 0, recorded: BTreeSet::new() }
    }

    pub(crate) async fn on_node(&mut self, node: &str, reason: Reason, message: &str) {
        // The kubelet also gives the name as the UID, and `kubectl describe` searches for that.
        let object = ObjectReference {
            api_version: Some("v1".into()),
            kind: Some("Node".into()),
            name: Some(node.into()),
            uid: Some(node.into()),
            ..ObjectReference::default()
        };
        self.record(object, reason, message).await;
    }

    /// Records and logs an event, unless that has happened recently. A failure is only logged.
    pub(crate) async fn record(&mut self, object: ObjectReference, reason: Reason, message: &str) {
        let now = Timestamp::now();
        let period = now.as_second() / REPEAT_S;
        if std::mem::replace(&mut self.period, period) != period {
            self.recorded.clear();
        }
        // Both controllers derive the same name, so the API server keeps only one event.
        let mut hasher = DefaultHasher::new();
        (&object.uid, message, period).hash(&mut hasher);
        let name = format!("holdfast.{:016x}", hasher.finish());
        if !self.recorded.insert(name.clone()) {
            return;
        }
        tracing::warn!(object = object.name, "{message}");
        // The events of objects without a namespace belong in the default one.
        let api =
            Api::namespaced(self.kube.clone(), object.namespace.as_deref().unwrap_or("default"));
        let is_normal = matches!(reason, Reason::StorageNodeRemoved | Reason::StorageNodeRejoins);
        let kind = if is_normal { "Normal" } else { "Warning" };
        let event = Event {
            metadata: ObjectMeta { name: Some(name), ..ObjectMeta::default() },
            involved_object: object,
            type_: Some(kind.into()),
            reason: Some(format!("{reason:?}")),
            message: Some(message.into()),
            source: Some(EventSource { component: Some(crate::DRIVER.into()), host: None }),
            first_timestamp: Some(Time(now)),
            last_timestamp: Some(Time(now)),
            ..Event::default()
        };
        if let Err(error) =
            crate::machines::applied(api.create(&PostParams::default(), &event).await)
        {
            tracing::warn!(error = %Error::from(error), "cannot record an event");
        }
    }
}
