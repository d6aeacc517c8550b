//! Every operation of the API, each declared once, in groups that match the OpenAPI tags.
//!
//! ```text
//! /// Grows a volume.
//! fn resize_volume(path name, context expect: Expect, body resize: ResizeVolume) -> Json<Changed>
//!     = Route::post("/v1/volumes/{name}/resize").roles(&[Operator]),
//!     within 90 s, depends on [Metadata, Space];
//! ```
//!
//! The doc comment becomes the OpenAPI summary. Arguments come in this order, and all are optional:
//!
//! | Argument | Source | Client method | Service method |
//! |---|---|---|---|
//! | `path name` | `{name}` in the path | `&str` | `String` |
//! | `context x: T` | an [`Input`](crate::operation::Input) | | `T` |
//! | `query x: T` | a [`Query`](crate::operation::Query) | its value | its value |
//! | `body x: T` | the JSON body | `&T` | `T` |
//!
//! The return type is a [`Reply`](crate::operation::Reply), and the [`Route`](crate::operation::Route)
//! holds the access rules. The last line is the [`Promise`](crate::operation::Promise).
//! A type that belongs to one operation is defined beside its declaration.
//! Volumes are addressed by name, nodes by name or id, and disks by id.

pub mod backups;
pub mod cluster;
pub mod diagnostics;
pub mod disks;
pub mod health;
pub mod nodes;
pub mod schedules;
pub mod security;
pub mod snapshots;
pub mod trash;
pub mod values;
pub mod volumes;

use crate::{AccessControl, operation::Operation};

/// Everything that the server needs from a node. A type has it by implementing [`AccessControl`] and
/// the trait of each group, such as [`crate::VolumeApi`].
#[allow(private_bounds, reason = "only the router calls the boxed methods")]
pub trait Service:
    AccessControl
    + health::Boxed
    + cluster::Boxed
    + volumes::Boxed
    + trash::Boxed
    + snapshots::Boxed
    + backups::Boxed
    + schedules::Boxed
    + nodes::Boxed
    + disks::Boxed
    + security::Boxed
    + diagnostics::Boxed
    + values::Boxed
{
}

impl<T> Service for T where
    T: AccessControl
        + health::Boxed
        + cluster::Boxed
        + volumes::Boxed
        + trash::Boxed
        + snapshots::Boxed
        + backups::Boxed
        + schedules::Boxed
        + nodes::Boxed
        + disks::Boxed
        + security::Boxed
        + diagnostics::Boxed
        + values::Boxed
{
}

/// All declared operations.
pub fn all() -> impl Iterator<Item = &'static Operation> {
    let groups = [
        health::OPERATIONS,
        cluster::OPERATIONS,
        volumes::OPERATIONS,
        trash::OPERATIONS,
        snapshots::OPERATIONS,
        backups::OPERATIONS,
        schedules::OPERATIONS,
        nodes::OPERATIONS,
        disks::OPERATIONS,
        security::OPERATIONS,
        diagnostics::OPERATIONS,
        values::OPERATIONS,
    ];
    groups.into_iter().flatten()
}
