//! `GET /v1/time`: the time on which the clocks of a majority of the nodes agree.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;

use super::keys::envelope::json;
use crate::ApiState;
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::parse::refuse_query;
use crate::request::response_headers::KvHeaders;
use tetrarch_runtime::TimeSource;
use tetrarch_service::cluster_time::known_time_ms;
use tetrarch_wire::{TimeSourceView, TimeView};

/// Returns the cluster time.
#[cfg_attr(test, utoipa::path(get, path = "/v1/time", operation_id = "get_time", tag = "operations",
    responses((status = 200, description = "The time, and what confirms it", body = TimeView))))]
pub(crate) async fn time(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    refuse_query(request.uri().query())?;
    let env = state.service.env();
    // A node that has just started needs a moment. After that the response says whether it knows the time.
    drop(known_time_ms(env, request_ctx.context().deadline).await);
    let time = env.cluster_time();
    let source = match time.source {
        TimeSource::Majority => TimeSourceView::Majority,
        TimeSource::OnlyNode => TimeSourceView::OnlyNode,
        TimeSource::Unknown => TimeSourceView::Unknown,
    };
    let format = state.service.catalog().map_or(1, |catalog| catalog.format());
    let mut response = json(StatusCode::OK, &TimeView::new(time.ms, source, format));
    KvHeaders::default().insert_headers(response.headers_mut(), state, request_ctx);
    Ok(response)
}
