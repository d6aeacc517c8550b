//! A token is the name of its role, and without one everything is allowed.

use holdfast_api::{
    AccessControl, AuditEvent, Caller, GrantKind, GuardFuture, RequestOrigin, ServerConfig,
    ServiceFuture,
    types::{
        AuditEntry, CreateClient, CreateToken, ErrorBody, ErrorCode, GrantStatus, NewClient,
        NewToken, Rewrapped, Secured,
    },
};
use std::sync::Arc;

fn empty<'a, T: Default>() -> ServiceFuture<'a, T> {
    Box::pin(async { Ok(T::default()) })
}

impl AccessControl for super::Daemon {
    fn tls(&self) -> Option<Arc<ServerConfig>> {
        None
    }

    fn advertised(&self) -> &str {
        "node1.example:10829"
    }

    fn identify(&self, _: RequestOrigin, token: Option<&str>) -> Result<Caller, ErrorBody> {
        let name = token.unwrap_or("admin").to_owned();
        let role = serde_json::from_value(name.clone().into());
        let role = role.map_err(|_| ErrorBody::new(ErrorCode::Unauthorized, "no role", ""))?;
        Ok(Caller { name, role, volume: Some("mine".to_owned()) })
    }

    fn audit_refusal(&self, _: AuditEvent, _: &str) {}

    fn audit_start(&self, _: AuditEvent) -> GuardFuture<'_, AuditEntry> {
        Box::pin(async { AuditEntry::default() })
    }

    fn audit_outcome(&self, _: AuditEntry) -> GuardFuture<'_, ()> {
        Box::pin(async {})
    }

    fn audit(&self, _: u64) -> ServiceFuture<'_, Vec<AuditEntry>> {
        empty()
    }

    fn secure(&self, _: bool) -> ServiceFuture<'_, Secured> {
        empty()
    }

    fn rotate_keys(&self) -> ServiceFuture<'_, Secured> {
        empty()
    }

    fn rewrap(&self) -> ServiceFuture<'_, Vec<Rewrapped>> {
        empty()
    }

    fn grants(&self, _: GrantKind) -> ServiceFuture<'_, Vec<GrantStatus>> {
        empty()
    }

    fn create_token(&self, _: CreateToken) -> ServiceFuture<'_, NewToken> {
        empty()
    }

    fn create_client(&self, _: CreateClient) -> ServiceFuture<'_, NewClient> {
        empty()
    }

    fn revoke(&self, _: GrantKind, _: String) -> ServiceFuture<'_, ()> {
        empty()
    }
}
