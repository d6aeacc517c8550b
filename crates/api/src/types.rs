//! The API's requests and responses. Field names are a stable interface: `-o json` prints them,
//! scripts read them, and `/openapi.json` describes them. Fields are added but never renamed, and
//! readers of a response ignore unknown fields.

mod activity;
mod backup;
mod cluster;
mod condition;
mod deletion;
mod disk;
mod error;
mod event;
mod expect;
mod explanation;
mod health;
mod orphan;
mod placement;
mod qos;
mod recovery;
mod restore;
mod schedule;
mod security;
mod settings;
mod snapshot;
pub(crate) mod standard_names;
mod state;
mod stored;
mod verify;
mod volume;

pub use crate::operations::{
    cluster::*, diagnostics::*, disks::*, nodes::*, trash::*, values::*, volumes::*,
};
pub use activity::*;
pub use backup::*;
pub use cluster::*;
pub use condition::*;
pub use deletion::*;
pub use disk::*;
pub use error::*;
pub use event::*;
pub use expect::*;
pub use explanation::*;
pub use health::*;
pub use orphan::*;
pub use placement::*;
pub use qos::*;
pub use recovery::*;
pub use restore::*;
pub use schedule::*;
pub use security::*;
pub use settings::*;
pub use snapshot::*;
pub use state::*;
pub use stored::*;
pub use verify::*;
pub use volume::*;
