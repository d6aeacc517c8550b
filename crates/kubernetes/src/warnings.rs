//! Records warning events about lasting conditions.

use crate::Error;
use k8s_openapi::{
    api::core::v1::{Event, EventSource, ObjectReference},
    apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time},
    jiff::Timestamp,
};
use kube::{Api, api::PostParams};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

/// A warning is recorded again after this many seconds, because events expire in an hour.
const REPEAT_S: i64 = 1800;

/// Records an event, unless any process has recorded the same one recently.
pub(crate) async fn warn(
    kube: &kube::Client,
    object: ObjectReference,
    reason: &str,
    message: &str,
) -> Result<(), Error> {
    let (now, mut hasher) = (Timestamp::now(), DefaultHasher::new());
    (&object.uid, message, now.as_second() / REPEAT_S).hash(&mut hasher);
    let name = Some(format!("holdfast.{:016x}", hasher.finish()));
    let events = Api::namespaced(kube.clone(), object.namespace.as_deref().unwrap_or("default"));
    let event = Event {
        metadata: ObjectMeta { name, ..ObjectMeta::default() },
        involved_object: object,
        type_: Some("Warning".into()),
        reason: Some(reason.into()),
        message: Some(message.into()),
        source: Some(EventSource { component: Some(crate::DRIVER.into()), host: None }),
        first_timestamp: Some(Time(now)),
        last_timestamp: Some(Time(now)),
        ..Event::default()
    };
    match events.create(&PostParams::default(), &event).await {
        Err(kube::Error::Api(refused)) if refused.code == 409 => Ok(()),
        created => Ok(created.map(drop)?),
    }
}
