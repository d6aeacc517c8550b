//! A token is the name of its role, and without one everything is allowed.

use holdfast_api::{
    Answer, Caller, Deed, GrantKind, Guard, Noted, Origin, ServerConfig,
    types::{
        AuditEntry, CreateClient, CreateToken, ErrorBody, ErrorCode, GrantStatus, NewClient,
        NewToken, Rewrapped, Secured,
    },
};
use std::sync::Arc;

fn empty<'a, T: Default>() -> Answer<'a, T> {
    Box::pin(async { Ok(T::default()) })
}

impl Guard for super::Fake {
    fn tls(&self) -> Option<Arc<ServerConfig>> {
        None
    }

    fn advertised(&self) -> &str {
        "node1.example:10829"
    }

    fn identify(&self, _: Origin, token: Option<&str>) -> Result<Caller, ErrorBody> {
        let name = token.unwrap_or("admin").to_owned();
        let role = serde_json::from_value(name.clone().into());
        let role = role.map_err(|_| ErrorBody::new(ErrorCode::Unauthorized, "no role", ""))?;
        Ok(Caller { name, role, volume: Some("mine".to_owned()) })
    }

    fn refused(&self, _: Deed, _: &str) {}

    fn begun(&self, _: Deed) -> Noted<'_, AuditEntry> {
        Box::pin(async { AuditEntry::default() })
    }

    fn ended(&self, _: AuditEntry) -> Noted<'_, ()> {
        Box::pin(async {})
    }

    fn audit(&self, _: u64) -> Answer<'_, Vec<AuditEntry>> {
        empty()
    }

    fn secure(&self, _: bool) -> Answer<'_, Secured> {
        empty()
    }

    fn rotate_keys(&self) -> Answer<'_, Secured> {
        empty()
    }

    fn rewrap(&self) -> Answer<'_, Vec<Rewrapped>> {
        empty()
    }

    fn grants(&self, _: GrantKind) -> Answer<'_, Vec<GrantStatus>> {
        empty()
    }

    fn create_token(&self, _: CreateToken) -> Answer<'_, NewToken> {
        empty()
    }

    fn create_client(&self, _: CreateClient) -> Answer<'_, NewClient> {
        empty()
    }

    fn revoke(&self, _: GrantKind, _: String) -> Answer<'_, ()> {
        empty()
    }
}
