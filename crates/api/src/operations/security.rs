//! Operations on keys, tokens, client certificates and the audit log. All but the first need an
//! admin.

use crate::{
    RequestOrigin,
    operation::{Gathered, Json, List, Null, PageKey, Pages, Route, Since, operations},
    types::{
        AuditEntry, CreateClient, CreateToken, GrantStatus, NewClient, NewToken, Rewrapped,
        Role::{Operator, Viewer},
        Secured, SecurityStatus,
    },
};

operations! {
    /// Operations on keys, tokens, client certificates and the audit log.
    trait SecurityApi, tag "security";

    /// Returns the `security` part of the status, without the cost of describing every volume.
    fn security() -> Json<SecurityStatus>
        = Route::get("/v1/security").id("show_security").roles(&[Viewer, Operator]),
        within 10 s, depends on [];

    /// Secures the cluster while volumes are in use. Returns when its nodes accept only TLS.
    fn secure_cluster(context origin: RequestOrigin) -> Json<Secured>
        = Route::post("/v1/cluster/secure"),
        within 90 s, depends on [Metadata, AllNodes];

    /// Rotates the keys of all nodes and of the certificate authority. Returns when the old keys
    /// are no longer valid.
    fn rotate_keys() -> Json<Secured>
        = Route::post("/v1/cluster/rotate-keys"),
        within 90 s, depends on [Metadata, AllNodes];

    /// Rewraps the keys of all encrypted volumes with this node's first wrapping key.
    fn rewrap() -> List<Rewrapped>
        = Route::post("/v1/cluster/rewrap").long_running(),
        within 90 s, depends on [Metadata, AllNodes, Key];

    /// Lists all tokens.
    fn tokens() -> Pages<GrantStatus>
        = Route::get("/v1/tokens").id("list_tokens"),
        within 10 s, depends on [];

    /// Creates a token. Its secret is returned only once.
    fn create_token(body create: CreateToken) -> Json<NewToken>
        = Route::post("/v1/tokens"),
        within 30 s, depends on [Metadata];

    /// Revokes a token.
    fn revoke_token(path name) -> Null
        = Route::delete("/v1/tokens/{name}"),
        within 30 s, depends on [Metadata];

    /// Lists all NBD clients that have a certificate.
    fn clients() -> Pages<GrantStatus>
        = Route::get("/v1/clients").id("list_clients"),
        within 10 s, depends on [];

    /// Creates a key and certificate for an NBD client. They are returned only once.
    fn create_client(body create: CreateClient) -> Json<NewClient>
        = Route::post("/v1/clients"),
        within 30 s, depends on [Metadata];

    /// Revokes the certificate of an NBD client, and ends its connections.
    fn revoke_client(path name) -> Null
        = Route::delete("/v1/clients/{name}"),
        within 30 s, depends on [Metadata];

    /// Lists audit log entries, oldest first. For each node and kind, returns the first 1000 from
    /// `since_ms` on, or the latest 1000 without it.
    fn audit(query since_ms: Since) -> Gathered<AuditEntry>
        = Route::get("/v1/audit").diagnostic(),
        within 10 s, depends on [];
}

impl PageKey for GrantStatus {
    fn page_key(&self) -> String {
        self.name.clone()
    }
}

impl PageKey for AuditEntry {
    fn page_key(&self) -> String {
        format!("{:020}\0{}\0{:020}", self.at_ms, self.node, self.number)
    }
}
