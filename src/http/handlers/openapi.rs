//! `GET /openapi.json`: the description of the whole API.
//!
//! The text is embedded, since the code that generates it is slow to compile. A test generates it from the routes, and
//! fails if the file differs.

use std::sync::OnceLock;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderValue, header};
use axum::response::Response;
use bytes::Bytes;

use crate::ApiState;
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::parse::refuse_query;

/// The description, compressed from 1.5 MB.
pub(crate) const COMPRESSED: &[u8] = include_bytes!("openapi.json.zst");

/// Returns this description of the API.
#[cfg_attr(test, utoipa::path(get, path = "/openapi.json", operation_id = "openapi", tag = "operations",
    responses((status = 200, description = "OpenAPI 3.1", body = Object))))]
pub(crate) async fn openapi(
    _state: &ApiState,
    _request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    refuse_query(request.uri().query())?;
    static TEXT: OnceLock<Bytes> = OnceLock::new();
    let text = TEXT.get_or_init(|| {
        zstd::decode_all(COMPRESSED).expect("a test has checked the embedded file").into()
    });
    let mut response = Response::new(Body::from(text.clone()));
    let json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(header::CONTENT_TYPE, json);
    Ok(response)
}
