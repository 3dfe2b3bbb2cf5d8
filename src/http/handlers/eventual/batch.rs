//! The results of a batch in an eventual namespace, as lines.
//!
//! Promises: each line has the status that its operation would have had alone.

use axum::http::StatusCode;

use super::super::batch::{empty_result, failed_result, refused_result};
use super::render;
use crate::request::key_selection::text_or_64;
use crate::request::parse::etag;
use tetrarch_model::eventual::{Context, KeyContent, KeyView};
use tetrarch_service::eventual::{
    EventualBatchResult, EventualNamespace, EventualRead, EventualWriteResult,
};
use tetrarch_service::{ErrorCode, ServiceError};
use tetrarch_wire::BatchResult;

/// Returns the result of a line's operation.
pub(crate) fn result(
    namespace: &EventualNamespace,
    number: u64,
    done: Result<EventualBatchResult, ServiceError>,
) -> BatchResult {
    match done {
        Err(error) => refused_result(number, &error),
        Ok(EventualBatchResult::Missing) => missing(number),
        Ok(EventualBatchResult::Got(EventualRead { view, .. }))
            if view.content == KeyContent::Missing =>
        {
            missing(number)
        }
        Ok(EventualBatchResult::Got(EventualRead { view, .. })) => {
            result_with_value(namespace, number, &view)
        }
        Ok(EventualBatchResult::Wrote(done)) => write_result(namespace, number, &done),
    }
}

fn missing(number: u64) -> BatchResult {
    let detail = "the key does not exist, as far as this node knows";
    failed_result(number, ErrorCode::KeyNotFound, detail.to_owned())
}

fn write_result(
    namespace: &EventualNamespace,
    number: u64,
    done: &EventualWriteResult,
) -> BatchResult {
    let written = &done.result;
    let status = if done.created { StatusCode::CREATED } else { StatusCode::NO_CONTENT };
    let result = match &written.after {
        Some(after) => result_with_value(namespace, number, after),
        None => {
            let context = Context { namespace: namespace.id(), dots: vec![written.dot] };
            BatchResult { context: Some(context.to_string()), ..empty_result(number, status) }
        }
    };
    BatchResult { receipt: Some(written.dot.to_string()), replayed: written.replayed, ..result }
}

fn result_with_value(namespace: &EventualNamespace, number: u64, view: &KeyView) -> BatchResult {
    let status = match &view.content {
        KeyContent::Missing => StatusCode::NO_CONTENT,
        KeyContent::Siblings(_) => StatusCode::MULTIPLE_CHOICES,
        KeyContent::Value(_) | KeyContent::Text(_) | KeyContent::Json(_) => StatusCode::OK,
    };
    let mut result = BatchResult {
        etag: Some(etag::text(render::tag(namespace.id(), view))),
        context: (!view.context.is_empty()).then(|| {
            let context = Context { namespace: namespace.id(), dots: view.context.clone() };
            context.to_string()
        }),
        ..empty_result(number, status)
    };
    match &view.content {
        KeyContent::Missing => result.etag = None,
        KeyContent::Value(value) => (result.value, result.value64) = text_or_64(&value.value),
        KeyContent::Text(text) => result.value = Some(text.clone()),
        KeyContent::Json(text) => (result.value, result.value64) = text_or_64(text),
        KeyContent::Siblings(all) => {
            result.siblings = Some(all.iter().map(render::sibling).collect());
        }
    }
    result
}
