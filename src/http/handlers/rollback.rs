//! `POST /v1/ns/{ns}/rollback`: takes a key or a key prefix back to an earlier state, one step for each request.
//!
//! Promises: the permissions are checked for all keys of the request, before anything is read.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use futures_util::FutureExt;

use super::keys::envelope::json;
use crate::ApiState;
use crate::request::access::{check_key, check_range};
use crate::request::body::{parse_json, read_long_json};
use crate::request::conditions::refuse_conditions;
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::key_selection::text_or_64;
use crate::request::memory::hold;
use crate::request::parameters::query::{KEY, KEY64, PREFIX, PREFIX64};
use crate::request::parameters::sets;
use crate::request::parse::time::{past_time, rfc3339};
use crate::request::parse::{Query, namespace_path, text_header};
use crate::request::response_headers::KvHeaders;
use tetrarch_jobs::{
    ROLLBACK_CURSOR_BYTES_MAX, RollbackChange, RollbackKeys, RollbackOptions, RollbackStart,
    RollbackStatus, RollbackStep,
};
use tetrarch_model::WriteOp;
use tetrarch_placement::Right;
use tetrarch_service::{ErrorCode, VersionAt};
use tetrarch_wire::{self as wire, KV_CONFIRM};

/// The longest body: a cursor and the options.
const ROLLBACK_BODY_BYTES_MAX: usize = ROLLBACK_CURSOR_BYTES_MAX + 1024;

/// Rolls a key or a key prefix back to an earlier time.
///
/// A request makes one step: repeat it with `next` as the cursor until that is missing. Only a request with a cursor
/// is safe to retry, so begin with a dry run, and write from its `start`. Writing needs the permissions `write` and
/// `delete` too.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/v1/ns/{ns}/rollback",
    operation_id = "rollback",
    tag = "keys",
    request_body = wire::RollbackBody,
    responses((status = 200, description = "The changes of this step", body = wire::RollbackStep))
))]
pub(crate) async fn rollback(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (parts, body) = request.into_parts();
    let keys = keys_of(&Query::of(parts.uri.query(), sets::ROLLBACK.names())?)?;
    let namespace = namespace_path(parts.uri.path())?;
    let body = read_long_json(&parts, body, ROLLBACK_BODY_BYTES_MAX, request_ctx, state).await?;
    let asked: wire::RollbackBody = parse_json(&body)?;
    let (service, audit, is_dry) = (&state.service, &request_ctx.audit, asked.dry_run);
    if is_dry {
        audit.detail("dry_run", "true");
    } else {
        for right in [Right::Write, Right::Delete] {
            let access = &request_ctx.access;
            match &keys {
                RollbackKeys::Key(key) => check_key(access, right, &namespace, key)?,
                RollbackKeys::Prefix(_) => check_range(access, right, &namespace, &keys.range())?,
            }
        }
        refuse_conditions(&parts.headers)?;
        let is_all = matches!(&keys, RollbackKeys::Prefix(prefix) if prefix.is_empty());
        if is_all && text_header(&parts.headers, KV_CONFIRM)? != Some("prefix") {
            let detail = "rolling back all keys needs the header KV-Confirm: prefix";
            return Err(HttpError::refused(ErrorCode::ConfirmationMissing, detail));
        }
    }
    let start = start_of(asked, service.env().cluster_time().ms)?;
    let context = request_ctx.context();
    let mut step = state.jobs.plan_rollback(&namespace, &keys, &start, &context).boxed().await?;
    match step.target() {
        VersionAt::Id(id) => audit.detail("version", &id.to_string()),
        VersionAt::Time(at_ms) => audit.detail("at", &rfc3339(at_ms)),
    }
    if !is_dry {
        audit.started_lines(step.changes.iter().filter(|it| it.is_planned()).map(operation));
        state.jobs.apply_rollback(&namespace, &mut step, &context).boxed().await?;
    }
    let response = json(StatusCode::OK, &step_json(&step));
    let mut response = hold(state, response, Some(step.memory));
    let kv_headers = KvHeaders { seen: Some(step.seen), ..KvHeaders::default() };
    kv_headers.insert_headers(response.headers_mut(), state, request_ctx);
    Ok(response)
}

fn keys_of(query: &Query<'_>) -> Result<RollbackKeys, HttpError> {
    match (query.either(&KEY, &KEY64)?, query.either(&PREFIX, &PREFIX64)?) {
        (Some(key), None) => Ok(RollbackKeys::Key(key)),
        (None, Some(prefix)) => Ok(RollbackKeys::Prefix(prefix)),
        _ => Err(HttpError::invalid("the query needs either key= or prefix=")),
    }
}

fn start_of(asked: wire::RollbackBody, now_ms: u64) -> Result<RollbackStart, HttpError> {
    let wire::RollbackBody { at, version, cursor, keep_expired, ignore_clocks, .. } = asked;
    let at = match (at, version, cursor) {
        (Some(text), None, None) => VersionAt::Time(past_time("at", &text, now_ms)?),
        (None, Some(id), None) => VersionAt::Id(id),
        (None, None, Some(cursor)) => return Ok(RollbackStart::Cursor(cursor)),
        _ => {
            return Err(HttpError::invalid("the body needs exactly one of at, version and cursor"));
        }
    };
    Ok(RollbackStart::At(at, RollbackOptions { keep_expired, ignore_clocks }))
}

fn operation(change: &RollbackChange) -> (&[Right], &[u8]) {
    let rights: &[Right] =
        if change.op == WriteOp::Delete { &[Right::Delete] } else { &[Right::Write] };
    (rights, &*change.key)
}

fn step_json(step: &RollbackStep) -> wire::RollbackStep {
    let mut json = wire::RollbackStep::default();
    json.at = match step.target() {
        VersionAt::Id(_) => None,
        VersionAt::Time(at_ms) => Some(rfc3339(at_ms)),
    };
    (json.undoes_from, json.undo_at) =
        (step.undoes_from_ms().map(rfc3339), rfc3339(step.undo_at_ms()));
    (json.atomic, json.start, json.next) = (step.is_atomic, step.start.clone(), step.next.clone());
    json.changes = step.changes.iter().map(change_json).collect();
    // The value that a write replaces stays in the history, and counts on.
    let is_put = |it: &&RollbackChange| {
        it.op != WriteOp::Delete
            && matches!(it.status, RollbackStatus::Planned | RollbackStatus::Done)
    };
    json.bytes = step.changes.iter().filter(is_put).map(|it| it.bytes() as u64).sum();
    json.quota_left = step.quota_left;
    json
}

fn change_json(change: &RollbackChange) -> wire::RollbackChange {
    let action = match (&change.op, change.tag) {
        (WriteOp::Delete, _) => "delete",
        (_, Some(_)) => "update",
        (_, None) => "create",
    };
    let status = match change.status {
        RollbackStatus::Planned => "planned",
        RollbackStatus::Done => "done",
        // Released clients would count an unknown status as written.
        RollbackStatus::Conflict | RollbackStatus::Refused => "conflict",
        RollbackStatus::Expired => "expired",
        RollbackStatus::Overwritten => "overwritten",
    };
    let mut json = wire::RollbackChange::default();
    (json.key, json.key64) = text_or_64(&change.key);
    action.clone_into(&mut json.action);
    status.clone_into(&mut json.status);
    json.refused = change.status == RollbackStatus::Refused;
    json.detail.clone_from(&change.detail);
    json
}
