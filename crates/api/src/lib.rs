//! The management API: what it says ([`types`]), what the daemon does for it
//! ([`Service`]), who serves it ([`server`]) and how to ask ([`client`]). HTTP/1.1 and
//! JSON, over a unix socket in the data directory (whoever may read the directory
//! may ask) and over TCP where the node is told to; in a secure cluster that needs TLS and a token ([`AccessControl`]).

mod access_control;
pub mod client;
mod document;
mod routes;
pub mod server;
mod service;
pub mod types;

pub use access_control::{
    AccessControl, AuditEvent, Caller, GrantKind, GuardFuture, RequestOrigin,
};
pub use document::openapi;
pub use routes::router;
pub use rustls::ServerConfig;
pub use service::{Service, ServiceFuture};

/// File name of the API's socket in a data directory.
pub const SOCKET_NAME: &str = "api.sock";
