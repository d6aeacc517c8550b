//! The fake's access control: a token is the name of a role, and no token means `admin`.

use holdfast_api::{
    AccessControl, AuditEvent, Caller, GuardFuture, RequestOrigin, SecurityApi, ServerConfig,
    types::{AuditEntry, ErrorBody, ErrorCode},
};
use std::sync::Arc;

impl AccessControl for super::Fake {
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

    fn audit_start(&self, event: AuditEvent) -> GuardFuture<'_, AuditEntry> {
        self.audited.lock().unwrap().push(event.what);
        Box::pin(async { AuditEntry::default() })
    }

    fn audit_outcome(&self, _: AuditEntry) -> GuardFuture<'_, ()> {
        Box::pin(async {})
    }
}

impl SecurityApi for super::Fake {}
