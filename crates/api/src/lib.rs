//! The management API: JSON over HTTP/1.1, on a unix socket in the data directory and optionally on
//! TCP. Access to the socket is controlled by the directory's permissions. In a secure cluster, TCP
//! requests need TLS and a token ([`AccessControl`]).
//!
//! Each operation is declared once, in [`operations`]. The [`Service`] method that a node
//! implements, the route and its authorization in [`server`], the [`client`] method and the OpenAPI
//! document all follow from that declaration.

mod access_control;
pub mod client;
#[cfg(test)]
mod document;
pub mod operation;
pub mod operations;
pub mod server;
pub mod standby;
pub mod types;

pub use access_control::{
    AccessControl, AuditEvent, Caller, GrantKind, GuardFuture, NamedObjects, RequestOrigin,
};
pub use operation::ServiceFuture;
pub use operations::{
    Service, backups::BackupApi, cluster::ClusterApi, diagnostics::DiagnosticsApi, disks::DiskApi,
    health::HealthApi, nodes::NodeApi, schedules::ScheduleApi, security::SecurityApi,
    snapshots::SnapshotApi, trash::TrashApi, values::ValueApi, volumes::VolumeApi,
};
pub use rustls::ServerConfig;
pub use server::router::router;

/// The OpenAPI document, as JSON.
pub const OPENAPI: &str = include_str!("../openapi.json");

/// File name of the API's socket in a data directory.
pub const SOCKET_NAME: &str = "api.sock";
