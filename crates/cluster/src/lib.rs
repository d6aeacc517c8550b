//! A node as a member of its cluster. [`Cluster`] has its handles to the metadata group, the shards and
//! the other nodes, and [`runner`] runs its controllers.
//!
//! The modules are layers, and each imports only from those before it: `uri`, `ready`, `peer`, `member`,
//! `changes`, `security`, `api`.

#![allow(
    missing_docs,
    reason = "only the daemon uses this crate, and a comment must add to the name"
)]

pub mod api;
pub mod changes;
mod member;
pub mod peer;
mod ready;
pub mod security;
pub mod uri;

pub use member::*;
pub use ready::{Ready, ReadyVolume};
