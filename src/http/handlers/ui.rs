//! `GET /ui`: a page for people, which shows the state of the cluster and its keys.
//!
//! Why it exists: a cluster is understood faster in a look than from JSON. The page is one document without
//! parts from elsewhere, so that it works in a closed network, and it uses the same API as any other
//! client, with the rights of its user.
//!
//! Promises: the browser runs no script but the page's own (Content-Security-Policy), and the page
//! never reads a text as markup. Relies on: the files in `ui/`, in the order of [`SCRIPT`].

use std::sync::LazyLock;

use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::digest::{SHA256, digest};

use crate::ApiState;
use crate::request::context::RequestContext;
use crate::request::error::HttpError;

/// The path of the page.
pub(crate) const PAGE_PATH: &str = "/ui";

const STYLE: &str = include_str!("../ui/style.css");

/// The files share one scope. The last one starts the page.
const SCRIPT: &str = concat!(
    include_str!("../ui/dom.js"),
    include_str!("../ui/format.js"),
    include_str!("../ui/api.js"),
    include_str!("../ui/listing.js"),
    include_str!("../ui/rates.js"),
    include_str!("../ui/timeline.js"),
    include_str!("../ui/overview.js"),
    include_str!("../ui/groups.js"),
    include_str!("../ui/homes.js"),
    include_str!("../ui/keys.js"),
    include_str!("../ui/key.js"),
    include_str!("../ui/typed_json.js"),
    include_str!("../ui/editor.js"),
    include_str!("../ui/diff.js"),
    include_str!("../ui/history.js"),
    include_str!("../ui/rollback.js"),
    include_str!("../ui/changes.js"),
    include_str!("../ui/leases.js"),
    include_str!("../ui/lost.js"),
    include_str!("../ui/main.js"),
);

/// The page and the policy that allows its script.
static PAGE: LazyLock<(String, HeaderValue)> = LazyLock::new(|| {
    let frame = include_str!("../ui/page.html");
    let page = frame.replace("/*{style}*/", STYLE).replace("/*{script}*/", SCRIPT);
    let hash = |text: &str| STANDARD.encode(digest(&SHA256, text.as_bytes()));
    // Styles of elements are computed, so they have no hash.
    let policy = format!(
        "default-src 'none'; script-src 'sha256-{}'; style-src 'unsafe-inline'; img-src data:; \
         connect-src 'self'; form-action 'none'; base-uri 'none'; frame-ancestors 'none'; \
         require-trusted-types-for 'script'",
        hash(SCRIPT)
    );
    (page, HeaderValue::try_from(policy).expect("the policy is ASCII"))
});

/// Returns the web UI: the cluster, its keys, leases, locks and lost writes.
#[cfg_attr(test, utoipa::path(get, path = "/ui", operation_id = "ui", tag = "operations",
    responses((status = 200, description = "The web UI", body = String, content_type = "text/html"))))]
pub(crate) async fn page(
    _state: &ApiState,
    _request_ctx: &RequestContext,
    _request: Request,
) -> Result<Response, HttpError> {
    Ok(response())
}

/// Redirects a browser that was given only the address of the node to the web UI.
#[cfg_attr(test, utoipa::path(get, path = "/", operation_id = "root", tag = "operations",
    responses((status = 303, description = "The web UI is at /ui"))))]
pub(crate) async fn root(
    _state: &ApiState,
    _request_ctx: &RequestContext,
    _request: Request,
) -> Result<Response, HttpError> {
    // Relative, so that it is right under the sub-path of a proxy too.
    let page = PAGE_PATH.trim_start_matches('/');
    Ok((StatusCode::SEE_OTHER, [(header::LOCATION, page)]).into_response())
}

/// Redirects to the web UI, whose relative addresses would be wrong after a slash.
#[cfg_attr(test, utoipa::path(get, path = "/ui/", operation_id = "ui_with_slash", tag = "operations",
    responses((status = 303, description = "The web UI is at /ui"))))]
pub(crate) async fn with_slash(
    _state: &ApiState,
    _request_ctx: &RequestContext,
    _request: Request,
) -> Result<Response, HttpError> {
    Ok((StatusCode::SEE_OTHER, [(header::LOCATION, format!("..{PAGE_PATH}"))]).into_response())
}

/// Returns the response with the page. A node that is starting answers with it too.
pub(crate) fn response() -> Response {
    let (page, policy) = &*PAGE;
    let mut response = page.as_str().into_response();
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/html; charset=utf-8"));
    headers.insert(header::CONTENT_SECURITY_POLICY, policy.clone());
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(header::REFERRER_POLICY, HeaderValue::from_static("no-referrer"));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_is_self_contained_and_escapes_text() {
        let (page, _) = &*PAGE;
        assert!(!page.contains("/*{"), "a part is missing");
        // The end of an element in a script would end the script.
        assert_eq!(page.matches("</script").count(), 1);
        assert!(!SCRIPT.contains("<!--"));
        for way in ["innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval("] {
            assert!(!SCRIPT.contains(way), "{way} reads text as markup or as a script");
        }
        let elsewhere = |text: &str| text.contains("src=\"http") || text.contains("url(");
        assert!(!elsewhere(page) && !page.contains("@import"));
    }
}
