//! `/openapi.json`: the API in OpenAPI 3.1, from the handlers and the types themselves.

use crate::routes;
use utoipa::{
    Modify, OpenApi,
    openapi::security::{Http, HttpAuthScheme, SecurityScheme},
};

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Holdfast",
        description = "Manages a Holdfast cluster. Requests can be sent to any node. In a secure cluster, \
             requests over TCP need TLS and a token. Otherwise, anyone who can reach the \
             address has full access."
    ),
    modifiers(&Bearer),
    security((), ("token" = [])),
    paths(
        routes::healthz,
        routes::readyz,
        routes::metrics,
        routes::version,
        routes::status,
        routes::events,
        routes::export_cluster,
        routes::placement::rebalance,
        routes::list_volumes,
        routes::create_volume,
        routes::show_volume,
        routes::delete_volume,
        routes::resize_volume,
        routes::attach_volume,
        routes::detach_volume,
        routes::move_volume,
        routes::relay_volume,
        routes::sharing::share_volume,
        routes::sharing::release_volume,
        routes::set_replicas,
        routes::placement::set_placement,
        routes::show_recovery,
        routes::recover_volume,
        routes::list_strays,
        routes::adopt_volume,
        routes::scrub_volume,
        routes::verify_volume,
        routes::list_nodes,
        routes::join_cluster,
        routes::set_duty,
        routes::placement::tag_node,
        routes::placement::preview_drain,
        routes::remove_node,
        routes::list_disks,
        routes::add_disk,
        routes::placement::tag_disk,
        routes::placement::set_disk_limits,
        routes::placement::preview_disk_drain,
        routes::placement::drain_disk,
        routes::placement::cancel_disk_drain,
        routes::remove_disk,
        routes::security::secure_cluster,
        routes::security::rotate_keys,
        routes::security::rewrap,
        routes::security::list_tokens,
        routes::security::create_token,
        routes::security::revoke_token,
        routes::security::list_clients,
        routes::security::create_client,
        routes::security::revoke_client,
        routes::security::audit,
    )
)]
struct Document;

struct Bearer;

impl Modify for Bearer {
    fn modify(&self, document: &mut utoipa::openapi::OpenApi) {
        let scheme = SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer));
        document.components.get_or_insert_default().add_security_scheme("token", scheme);
    }
}

/// The OpenAPI document.
#[must_use]
pub fn openapi() -> utoipa::openapi::OpenApi {
    Document::openapi()
}
