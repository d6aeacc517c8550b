//! What every request passes before its handler: who asks, whether they may, how much they send; and the audit.

use super::{ServiceState, browser};
use crate::{
    AuditEvent, Caller, RequestOrigin,
    server::{ConnectionContext, HEADER_BYTES_MAX},
    types::{ErrorBody, ErrorCode, Role},
};
use axum::{
    Extension,
    body::{Body, Bytes},
    extract::{MatchedPath, Request, State},
    http::{HeaderMap, Method, StatusCode, header},
    middleware::Next,
    response::{IntoResponse as _, Response},
};
use holdfast_trust::redact;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::body::Body as _;
use std::time::Duration;
use tokio::time::timeout;

/// Several times the largest that makes sense.
const BODY_BYTES_MAX: usize = 64 << 10;
/// From the end of the header to the end of the body.
const BODY_WAIT: Duration = Duration::from_secs(10);
/// In the audit, so that there is room for the body.
const URI_CHARS_MAX: usize = 250;
/// They say nothing of the cluster, and probes have no token.
const PUBLIC_PATHS: [&str; 3] = ["/healthz", "/readyz", "/openapi.json"];

/// Who may ask for a route, beside an admin. One that is not named here is an admin's alone.
fn roles(reads: bool, route: &str) -> &'static [Role] {
    use Role::{Operator, User, Viewer};
    match (reads, route.strip_prefix("/v1/volumes/{name}").ok_or(route)) {
        (true, Ok("") | Err("/v1/version" | "/v1/status")) => &[Operator, Viewer, User],
        (true, Ok("/recover") | Err("/metrics" | "/v1/events" | "/v1/volumes" | "/v1/strays")) => {
            &[Operator, Viewer]
        }
        (
            true,
            Err("/v1/nodes" | "/v1/nodes/{node}/drain" | "/v1/disks" | "/v1/disks/{disk}/drain"),
        ) => &[Operator, Viewer],
        (false, Ok("/attach" | "/detach" | "/share" | "/release")) => &[Operator, User],
        (
            false,
            Ok(
                "" | "/resize" | "/move" | "/relay" | "/replicas" | "/placement" | "/scrub"
                | "/verify",
            ),
        ) => &[Operator],
        (
            false,
            Err(
                "/v1/volumes"
                | "/v1/cluster/rebalance"
                | "/v1/nodes/{node}/duty"
                | "/v1/nodes/{node}/tags",
            ),
        ) => &[Operator],
        (
            false,
            Err("/v1/disks/{disk}/tags" | "/v1/disks/{disk}/limits" | "/v1/disks/{disk}/drain"),
        ) => &[Operator],
        _ => &[],
    }
}

fn permit(caller: &Caller, reads: bool, route: &str, path: &str) -> Result<(), ErrorBody> {
    // As it was sent: a volume's name needs no escapes, so one with any is not the user's.
    let volume = path.strip_prefix("/v1/volumes/").and_then(|rest| rest.split('/').next());
    let lacks = match caller.role {
        Role::Admin => return Ok(()),
        role if !roles(reads, route).contains(&role) => "may not do that",
        Role::User if caller.volume.is_none() => "is for a volume that was deleted",
        Role::User if volume.is_some() && volume != caller.volume.as_deref() => {
            "is for another volume"
        }
        _ => return Ok(()),
    };
    let message = format!("{} has the role {}, and {lacks}", caller.name, caller.role.as_str());
    Err(ErrorBody::new(ErrorCode::Forbidden, message, "ask an admin"))
}

/// RFC 6750 §2.1; the scheme's case does not count (RFC 9110 §11.1).
fn bearer(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token)
}

async fn read_body(body: Body) -> Result<Bytes, ErrorBody> {
    let too_large = || {
        ErrorBody::new(
            ErrorCode::TooLarge,
            format!("the request body exceeds the limit of {BODY_BYTES_MAX} bytes"),
            "",
        )
    };
    if body.size_hint().lower() > BODY_BYTES_MAX as u64 {
        return Err(too_large());
    }
    let cause = match timeout(BODY_WAIT, Limited::new(body, BODY_BYTES_MAX).collect()).await {
        Ok(Ok(body)) => return Ok(body.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => return Err(too_large()),
        Ok(Err(error)) => format!("cannot be read: {error}"),
        Err(_) => format!("was not received within {} s", BODY_WAIT.as_secs()),
    };
    Err(ErrorBody::new(ErrorCode::Invalid, format!("the request body {cause}"), ""))
}

/// A change is carried out to its end, also when the one who asked for it has left.
pub(super) async fn check(
    State(daemon): ServiceState,
    Extension(visit): Extension<ConnectionContext>,
    route: Option<MatchedPath>,
    request: Request,
    next: Next,
) -> Result<Response, ErrorBody> {
    // hyper's own limit holds only for what does not come in one read.
    let fields = request.headers().iter().map(|(name, value)| name.as_str().len() + value.len());
    if fields.sum::<usize>() > HEADER_BYTES_MAX {
        return Ok(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE.into_response());
    }
    let route = route.as_ref().map_or("", MatchedPath::as_str);
    let (mut head, body) = request.into_parts();
    let target = head.uri.path_and_query().map(ToString::to_string).unwrap_or_default();
    let (origin, what): (RequestOrigin, _) =
        (visit.origin, format!("{:.10} {:.URI_CHARS_MAX$}", head.method.as_str(), redact(&target)));
    let deed = |who: &str| AuditEvent {
        who: who.to_owned(),
        from: origin.to_string(),
        what: what.clone(),
    };
    let same_origin = browser::check(&head.headers, origin, daemon.advertised());
    same_origin.inspect_err(|error| daemon.audit_refusal(deed("a web page"), &error.message))?;
    if PUBLIC_PATHS.contains(&route) {
        return Ok(next.run(Request::from_parts(head, body)).await);
    }
    let caller = daemon.identify(origin, bearer(&head.headers));
    let caller =
        caller.inspect_err(|error| daemon.audit_refusal(deed("anybody"), &error.message))?;
    let (reads, mut deed) = (matches!(head.method, Method::GET | Method::HEAD), deed(&caller.name));
    let permitted = permit(&caller, reads, route, head.uri.path());
    permitted.inspect_err(|error| daemon.audit_refusal(deed.clone(), &error.message))?;
    visit.mark_authenticated()?;
    let body = read_body(body).await?;
    head.extensions.insert(caller);
    let answer = next.run(Request::from_parts(head, body.clone().into()));
    if route.is_empty() || reads && route != "/v1/cluster/export" {
        return Ok(answer.await);
    }
    // Without its spaces, so that none can push what counts out of the entry.
    if let Ok(json) = serde_json::from_slice::<serde_json::Value>(&body) {
        deed.what += &format!(" {json}");
    }
    let audited = async move {
        let mut entry = daemon.audit_start(deed).await;
        let response = answer.await;
        entry.outcome = match response.extensions().get::<ErrorBody>() {
            Some(error) => format!("failed: {}", error.message),
            None if response.status().is_success() => "done".to_owned(),
            None => format!("failed: {}", response.status()),
        };
        daemon.audit_outcome(entry).await;
        response
    };
    // A comparison changes nothing and may take hours: it ends with its client.
    if route.ends_with("/verify") {
        return Ok(audited.await);
    }
    tokio::spawn(audited)
        .await
        .map_err(|failed| ErrorBody::new(ErrorCode::Internal, failed.to_string(), ""))
}
