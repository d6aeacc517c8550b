//! Routes requests to the declared operations. Every API request passes the same steps: header
//! limit, browser check, authentication, authorization, body limit and audit.

use super::{ConnectionContext, HEADER_BYTES_MAX, browser, console};
use crate::{
    AuditEvent, Caller, Service,
    operation::{Call, Method, Operation, Promise, Route},
    operations,
    types::{ApiResult, ErrorBody, ErrorCode, Reason, Role},
};
use axum::{
    Extension, Json, Router,
    body::{Body, Bytes},
    extract::Request,
    http::{HeaderMap, HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
    routing::{MethodFilter, MethodRouter},
};
use holdfast_trust::{FAILURES_SPAN_S, redact};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::body::Body as _;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::timeout;

/// The body size limit, which is several times the largest valid request.
const BODY_BYTES_MAX: usize = 64 << 10;
/// The timeout from the end of the header to the end of the body.
const BODY_WAIT: Duration = Duration::from_secs(10);
/// The longest URI in an audit entry, which leaves space for the body.
const URI_CHARS_MAX: usize = 250;

/// The OpenAPI document, which does not list itself as an operation.
static DOCUMENT: Operation = Operation {
    id: "",
    route: Route::get("/openapi.json").public(),
    promise: Promise { deadline: Duration::from_secs(10), dependencies: &[] },
    #[cfg(test)]
    documentation: crate::document::Documentation { tag: "", summary: "", describe: |_| {} },
    invoke: |_, _| {
        let response = ([(header::CONTENT_TYPE, "application/json")], crate::OPENAPI);
        Box::pin(async { Ok(response.into_response()) })
    },
};

fn served() -> impl Iterator<Item = &'static Operation> {
    operations::all().chain([&DOCUMENT])
}

/// What a request's method and path matched.
#[derive(Clone, Copy)]
enum Target {
    Operation(&'static Operation),
    UnknownMethod,
    UnknownPath,
}

/// Builds the routes of all operations and of the console. [`crate::server::serve`] serves them on a listener.
pub fn router(service: Arc<dyn Service>) -> Router {
    let handler = |target: Target, template: &'static str| {
        let service = service.clone();
        move |Extension(connection): Extension<ConnectionContext>, request: Request| {
            handle(service, target, template, connection, request)
        }
    };
    let mut paths = BTreeMap::<&str, MethodRouter>::new();
    for operation in served() {
        let filter = match operation.route.method {
            Method::Get => MethodFilter::GET,
            Method::Post => MethodFilter::POST,
            Method::Patch => MethodFilter::PATCH,
            Method::Delete => MethodFilter::DELETE,
        };
        for path in operation.route.paths() {
            let none = || MethodRouter::new().fallback(handler(Target::UnknownMethod, path));
            let methods = paths.remove(path).unwrap_or_else(none);
            paths.insert(path, methods.on(filter, handler(Target::Operation(operation), path)));
        }
    }
    let router = console::routes().fallback(handler(Target::UnknownPath, ""));
    paths.into_iter().fold(router, |router, (path, methods)| router.route(path, methods))
}

impl Target {
    /// The access rules. An unsupported method gets those of a similar operation on its path, so
    /// that a caller who picked the wrong method is told so.
    fn route(self, template: &'static str, reads: bool) -> Route {
        let similar = |route: &Route| {
            route.paths().any(|path| path == template)
                && (route.public || (route.method == Method::Get) == reads)
        };
        match self {
            Self::Operation(operation) => operation.route,
            Self::UnknownMethod => {
                let admin_only = if reads { Route::get(template) } else { Route::post(template) };
                served().map(|operation| operation.route).find(similar).unwrap_or(admin_only)
            }
            Self::UnknownPath => Route::get(template),
        }
    }

    async fn invoke(self, service: &dyn Service, call: &Call<'_>) -> ApiResult<Response> {
        match self {
            Self::Operation(operation) => {
                service.offers(operation.id)?;
                service.wait_for_start(call.route.needs).await?;
                match ((operation.invoke)(service, call).await, call.caller) {
                    (Err(error), Some(caller)) => {
                        let dependencies = operation.promise.dependencies;
                        Err(service
                            .name_faults(error, dependencies, call.named(), caller.role)
                            .await)
                    }
                    (outcome, _) => outcome,
                }
            }
            Self::UnknownMethod => {
                let message = "the path does not support this method";
                let remedy = "see /openapi.json for the supported methods";
                Err(ErrorBody::new(ErrorCode::Invalid, message, remedy))
            }
            Self::UnknownPath => {
                let remedy = "see /openapi.json for the available paths";
                let error = ErrorBody::new(ErrorCode::NotFound, "there is no such path", remedy);
                Err(error.because(Reason::NoPath))
            }
        }
    }
}

async fn handle(
    service: Arc<dyn Service>,
    target: Target,
    template: &'static str,
    connection: ConnectionContext,
    request: Request,
) -> ApiResult<Response> {
    // hyper enforces its own limit only on a header that arrives in several reads.
    let fields = request.headers().iter().map(|(name, value)| name.as_str().len() + value.len());
    if fields.sum::<usize>() > HEADER_BYTES_MAX {
        return Ok(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE.into_response());
    }
    let (head, body) = request.into_parts();
    let origin = connection.origin;
    let route = target.route(template, matches!(head.method.as_str(), "GET" | "HEAD"));
    let uri = head.uri.path_and_query().map(ToString::to_string).unwrap_or_default();
    let what = format!("{:.10} {:.URI_CHARS_MAX$}", head.method.as_str(), redact(&uri));
    let event = |who: &str| AuditEvent {
        who: who.to_owned(),
        from: origin.to_string(),
        what: what.clone(),
    };
    let refused = |who: &str, error: &ErrorBody| service.audit_refusal(event(who), &error.message);

    browser::check(&head.headers, origin, service.advertised())
        .inspect_err(|error| refused("a web page", error))?;
    let anonymous = Call { route, template, uri: &head.uri, body: &[], caller: None, origin };
    if route.public {
        return target.invoke(&*service, &anonymous).await;
    }
    let caller = service
        .identify(origin, bearer(&head.headers))
        .await
        .inspect_err(|error| refused("anybody", error))?;
    authorize(&caller, &anonymous).inspect_err(|error| refused(&caller.name, error))?;
    connection.mark_authenticated()?;
    let body = read_body(body).await?;

    let event = route.audited.then(|| {
        let mut event = event(&caller.name);
        // The body is logged without whitespace, so that padding cannot push it out of the entry.
        if let Ok(mut json) = serde_json::from_slice::<serde_json::Value>(&body) {
            if let Some(fields) = route.audited_fields {
                let kept = fields.iter().filter_map(|&name| Some((name, json.get(name)?.clone())));
                json = kept.collect();
            }
            event.what += &format!(" {json}");
        }
        event
    });
    let run = async move {
        let call =
            Call { route, template, uri: &head.uri, body: &body, caller: Some(&caller), origin };
        let Some(event) = event else { return target.invoke(&*service, &call).await };
        let mut entry = service.audit_start(event).await;
        let result = target.invoke(&*service, &call).await;
        entry.outcome = match &result {
            Ok(_) => "done".to_owned(),
            Err(error) => format!("failed: {}", redact(&error.message)),
        };
        service.audit_outcome(entry).await;
        result
    };
    if route.cancellable {
        return run.await;
    }
    // A task of its own lets a change finish when its caller disconnects.
    let joined = tokio::spawn(run).await;
    joined.map_err(|failed| ErrorBody::new(ErrorCode::Internal, failed.to_string(), ""))?
}

fn authorize(caller: &Caller, call: &Call<'_>) -> ApiResult<()> {
    let route = &call.route;
    // The parameter is compared without decoding, because a volume's name never needs
    // percent-encoding.
    let names_other = |own: &str| call.parameters().any(|(_, value)| value != own);
    let own_token = || "use a token for this volume, or one with the role operator".to_owned();
    let (cause, remedy) = match (caller.role, &caller.volume) {
        (Role::Admin, _) => return Ok(()),
        (role, _) if !route.roles.contains(&role) => {
            let roles = route.role_names().join(" or ");
            ("may not do that", format!("use a token with the role {roles}"))
        }
        (Role::User, None) => ("is for a volume that was deleted", own_token()),
        (Role::User, Some(own)) if names_other(own) => ("is for another volume", own_token()),
        _ => return Ok(()),
    };
    let message = format!("{} has the role {}, and {cause}", caller.name, caller.role.as_str());
    Err(ErrorBody::new(ErrorCode::Forbidden, message, remedy))
}

/// Extracts the bearer token (RFC 6750 §2.1). The scheme is case-insensitive (RFC 9110 §11.1).
fn bearer(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token)
}

async fn read_body(body: Body) -> ApiResult<Bytes> {
    let too_large = || {
        let message = format!("the request body exceeds the limit of {BODY_BYTES_MAX} bytes");
        ErrorBody::new(ErrorCode::TooLarge, message, "")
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

impl IntoResponse for ErrorBody {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.code.http_status());
        let status = status.unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let body = Self { message: redact(&self.message), remedy: redact(&self.remedy), ..self };
        // RFC 9110 §15.5.2, RFC 6585 §4.
        let headers = match body.code {
            ErrorCode::Unauthorized => {
                Some([(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"))])
            }
            ErrorCode::TooManyTries => Some([(header::RETRY_AFTER, FAILURES_SPAN_S.into())]),
            _ => None,
        };
        (status, headers, Json(body)).into_response()
    }
}
