//! The management API: what it says ([`types`]), what the daemon does for it
//! ([`Service`]), who serves it ([`server`]) and how to ask ([`client`]). HTTP/1.1 and
//! JSON, over a unix socket in the data directory (whoever may read the directory
//! may ask) and over TCP where the node is told to; in a secure cluster that needs TLS and a token ([`Guard`]).

pub mod client;
mod document;
mod guard;
mod routes;
pub mod server;
mod service;
pub mod types;

pub use document::openapi;
pub use guard::{Caller, Deed, GrantKind, Guard, Noted, Origin};
pub use routes::router;
pub use rustls::ServerConfig;
pub use service::{Answer, Service};

/// File name of the API's socket in a data directory.
pub const SOCKET_NAME: &str = "api.sock";
