//! Serves the files of the web console, which `build.rs` embeds from `console/web` (ADR 0056).
//!
//! The files are the same in every cluster, so they need no token and skip the browser check: a link
//! from another site opens the console. The page's API calls pass both checks like any others.

use axum::{
    Router,
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse as _, Response},
    routing::get,
};

/// Only the node's own files run, no string becomes markup or code, the page talks only to its own
/// node, and no other page can frame it. The hash is that of the script in `index.html`.
const POLICY: &str = "default-src 'none'; style-src 'self'; img-src 'self'; \
    script-src 'self' 'sha256-MDI1FhfwcPyU5K4BUYjKyml/oGwfum+DkZArfwkuR34='; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

struct File {
    path: &'static str,
    content_type: &'static str,
    etag: &'static str,
    bytes: &'static [u8],
}

static FILES: &[File] = include!(concat!(env!("OUT_DIR"), "/console.rs"));

pub(super) fn routes() -> Router {
    FILES.iter().fold(Router::new(), |router, file| {
        router.route(file.path, get(move |request: HeaderMap| async move { serve(file, &request) }))
    })
}

fn serve(file: &File, request: &HeaderMap) -> Response {
    let headers = [
        ("content-type", file.content_type),
        ("content-security-policy", POLICY),
        ("x-content-type-options", "nosniff"),
        ("cross-origin-resource-policy", "same-origin"),
        ("referrer-policy", "same-origin"),
        // A browser revalidates every file, so it never mixes the files of two releases.
        ("cache-control", "no-cache"),
        ("etag", file.etag),
    ];
    if request.get(header::IF_NONE_MATCH).is_some_and(|cached| cached == file.etag) {
        return (StatusCode::NOT_MODIFIED, headers).into_response();
    }
    (headers, file.bytes).into_response()
}
