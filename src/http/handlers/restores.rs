//! Restores of namespaces: list, begin, write keys, record progress, finish, abort.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;

use super::keys::envelope::json;
use super::namespaces::{name_without_query, parse_create};
use crate::ApiState;
use crate::limits::{ADMIN_BODY_BYTES_MAX, RESTORE_BODY_BYTES_MAX, RESTORE_KEYS_BYTES_MAX};
use crate::request::body::{read_body, read_json_and_bytes};
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::idempotency;
use crate::request::parse::{media_type, refuse_query};
use tetrarch_model::etcd::{GrantKind, KeyValue};
use tetrarch_model::limits::{BLOCK_BYTES_MAX, BLOCK_ROWS_MAX};
use tetrarch_model::load::{BlockRow, BlockRows};
use tetrarch_placement::HomeChange;
use tetrarch_placement::restore::{
    RestoreProgress, RestoreSource, RestoreTarget, RestoredCopies, restore_alias,
};
use tetrarch_runtime::CollectBTree;
use tetrarch_runtime::limits::{LEASE_TTL_MAX, LEASE_TTL_MIN};
use tetrarch_service::NamespaceRequest;
use tetrarch_wire as wire;

/// Lists the namespaces whose restore is not finished.
#[cfg_attr(test, utoipa::path(get, path = "/v1/restores", operation_id = "list_restores", tag = "namespaces",
    responses((status = 200, description = "The unfinished restores", body = wire::RestoresView))))]
pub(crate) async fn list(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (parts, _) = request.into_parts();
    refuse_query(parts.uri.query())?;
    let catalog = state.jobs.restores(&request_ctx.context()).await?;
    let all = catalog.restores.unfinished.iter();
    let known = all.filter(|(name, _)| request_ctx.access.knows_namespace(name));
    let unfinished = known.map(|(name, restore)| {
        let RestoreSource { cluster, backup, moment_ms, namespace, steps } =
            restore.target.source.clone();
        wire::UnfinishedRestore {
            source: wire::RestoreSource { backup, namespace, steps, cluster, moment_ms },
            progress: progress_view(name, &restore.progress),
            filling: restore.is_filling,
        }
    });
    Ok(json(
        StatusCode::OK,
        &wire::RestoresView { supported: true, unfinished: unfinished.collect() },
    ))
}

/// Starts or resumes a restore, and closes its namespaces to clients.
#[cfg_attr(test, utoipa::path(post, path = "/v1/restores", operation_id = "begin_restore", tag = "namespaces",
    request_body = wire::RestoreBegin,
    responses((status = 200, description = "The run may write", body = wire::RestoreRun))))]
pub(crate) async fn begin(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (parts, body) = request.into_parts();
    refuse_query(parts.uri.query())?;
    let (begin, _): (wire::RestoreBegin, _) =
        read_json_and_bytes(&parts.headers, body, RESTORE_BODY_BYTES_MAX, request_ctx, state)
            .await?;
    let homes = begin.namespaces.iter().filter_map(home_of_target).collect_btree();
    let targets = by_name(begin.namespaces.into_iter().map(parse_target))?;
    let context = request_ctx.context();
    let begun = state
        .jobs
        .begin_restore(targets, homes, begin.revisions_above, &begin.etcd_revisions_above, &context)
        .await?;
    let namespaces = begun.progress.iter().map(|(name, one)| progress_view(name, one)).collect();
    let prefix = restore_alias(begun.run, "");
    Ok(json(
        StatusCode::OK,
        &wire::RestoreRun { run: begun.run, prefix, floor: begun.floor, namespaces },
    ))
}

/// Records what a restore run has written.
#[cfg_attr(test, utoipa::path(patch, path = "/v1/restores/{run}", operation_id = "advance_restore",
    tag = "namespaces", request_body = wire::RestoreAdvance,
    responses((status = 204, description = "A later run continues from there"))))]
pub(crate) async fn advance(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (mut parts, body) = request.into_parts();
    let run = parse_run(&name_without_query(&mut parts).await?)?;
    let (advance, _): (wire::RestoreAdvance, _) =
        read_json_and_bytes(&parts.headers, body, RESTORE_BODY_BYTES_MAX, request_ctx, state)
            .await?;
    let progress = by_name(advance.namespaces.into_iter().map(parse_progress))?;
    state.jobs.advance_restore(run, progress, &request_ctx.context()).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Writes a block of sorted keys into a namespace that a restore run fills.
#[cfg_attr(test, utoipa::path(post, path = "/v1/namespaces/{ns}/restore/blocks", operation_id = "restore_block",
    tag = "namespaces",
    request_body(content = Vec<u8>, content_type = "application/octet-stream", description = "The block"),
    responses((status = 204, description = "All keys are written"))))]
pub(crate) async fn block(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (mut parts, body) = request.into_parts();
    let alias = name_without_query(&mut parts).await?;
    let block = read_body(&parts, body, BLOCK_BYTES_MAX as u64, request_ctx, state).await?;
    let rows = parse_block(&block)?;
    state.jobs.restore_block(&alias, &rows, &request_ctx.context()).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

fn parse_block(block: &[u8]) -> Result<Vec<BlockRow<'_>>, HttpError> {
    let (mut rows, mut checked_type) = (Vec::new(), "");
    for row in BlockRows::of(block) {
        let row = row.map_err(|error| HttpError::invalid(error.to_string()))?;
        if rows.len() == BLOCK_ROWS_MAX {
            return Err(HttpError::invalid(format!("a block has at most {BLOCK_ROWS_MAX} keys")));
        }
        if !row.content_type.is_empty() && row.content_type != checked_type {
            checked_type = media_type(row.content_type)?;
        }
        let mut ttls_ms = row.full_ttl_ms.into_iter().chain((row.ttl_ms > 0).then_some(row.ttl_ms));
        if ttls_ms.any(|ms| !(LEASE_TTL_MIN..=LEASE_TTL_MAX).contains(&Duration::from_millis(ms))) {
            let (min, max) = (LEASE_TTL_MIN.as_millis(), LEASE_TTL_MAX.as_millis());
            return Err(HttpError::invalid(format!("a ttl is between {min} and {max} ms")));
        }
        rows.push(row);
    }
    Ok(rows)
}

/// Writes keys and leases into a namespace with the layout `etcd` or `kubernetes`.
#[cfg_attr(test, utoipa::path(post, path = "/v1/restores/{run}/keys", operation_id = "restore_keys", tag = "namespaces",
    request_body = wire::RestoreKeys,
    responses((status = 204, description = "All are written"))))]
pub(crate) async fn load(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (mut parts, body) = request.into_parts();
    let run = parse_run(&name_without_query(&mut parts).await?)?;
    let (asked, _memory): (wire::RestoreKeys, _) =
        read_json_and_bytes(&parts.headers, body, RESTORE_KEYS_BYTES_MAX, request_ctx, state)
            .await?;
    let keys = asked.keys.into_iter().map(parse_key).collect::<Result<_, _>>()?;
    let leases: BTreeMap<i64, _> = asked
        .leases
        .iter()
        .map(|lease| Ok((lease.id, (lease.ttl_ms, grant_kind(lease)?))))
        .collect::<Result<_, HttpError>>()?;
    if leases.contains_key(&0) {
        return Err(HttpError::invalid("a lease has the id 0, which means none"));
    }
    let (alias, context) = (restore_alias(run, &asked.namespace).into(), request_ctx.context());
    match state.etcd.load(&alias, leases, keys, &context).await {
        Ok(Ok(())) => Ok(StatusCode::NO_CONTENT.into_response()),
        Ok(Err(refusal)) => Err(HttpError::invalid(refusal.to_string())),
        // Other parts of the request may be written.
        Err(error) if error.error_code().status() >= 500 => Err(error.of_part().into()),
        Err(error) => Err(error.into()),
    }
}

fn grant_kind(lease: &wire::RestoredLease) -> Result<GrantKind, HttpError> {
    match (lease.existing, lease.left_ms) {
        (false, None) => Ok(GrantKind::Any),
        (true, None) => Ok(GrantKind::Existing),
        (true, Some(left_ms)) if (1..=lease.ttl_ms).contains(&left_ms) => {
            Ok(GrantKind::Resumed { left_ms })
        }
        (_, Some(_)) => Err(HttpError::invalid(
            "`left_ms` of a lease needs `existing`, and is between 1 and its `ttl_ms`",
        )),
    }
}

fn parse_key(asked: wire::RestoredKey) -> Result<KeyValue, HttpError> {
    let wire::RestoredKey { key64, value64, created, revision, version, lease } = asked;
    let decoded = |text: String| {
        let decoded = STANDARD.decode(text).map(Bytes::from);
        decoded
            .map_err(|error| HttpError::invalid(format!("a key or value is not base64: {error}")))
    };
    if version > 0 && !(1..=revision).contains(&created) {
        return Err(HttpError::invalid("`created` of a key is between 1 and its `revision`"));
    }
    Ok(KeyValue {
        key: decoded(key64)?,
        value: decoded(value64)?,
        created,
        revision,
        version,
        lease,
    })
}

/// Opens all namespaces of a restore run for clients.
#[cfg_attr(test, utoipa::path(post, path = "/v1/restores/{run}/finish", operation_id = "finish_restore",
    tag = "namespaces", request_body = wire::RestoreFinish,
    responses((status = 204, description = "Clients can use the namespaces"))))]
pub(crate) async fn finish(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (mut parts, body) = request.into_parts();
    let run = parse_run(&name_without_query(&mut parts).await?)?;
    let (finish, body): (wire::RestoreFinish, _) =
        read_json_and_bytes(&parts.headers, body, ADMIN_BODY_BYTES_MAX, request_ctx, state).await?;
    let context = request_ctx.context_with_idempotency(idempotency::key_of(&parts, &body)?);
    state.jobs.finish_restore(run, finish.namespaces, &context).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Aborts the restore of a namespace, and deletes what it has written.
#[cfg_attr(test, utoipa::path(delete, path = "/v1/namespaces/{ns}/restore", operation_id = "abort_restore",
    tag = "namespaces",
    responses((status = 204, description = "The name is as before the restore"))))]
pub(crate) async fn abort(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (mut parts, _) = request.into_parts();
    let name = name_without_query(&mut parts).await?;
    let context = request_ctx.context_with_idempotency(idempotency::key_of(&parts, &[])?);
    state.jobs.abort_restore(&name, &context).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

fn parse_run(text: &str) -> Result<u64, HttpError> {
    text.parse().map_err(|_not_a_number| HttpError::invalid("the run of a restore is a number"))
}

/// Collects what a body says of each namespace. Refuses a name that occurs twice.
fn by_name<T>(
    items: impl Iterator<Item = Result<(String, T), HttpError>>,
) -> Result<BTreeMap<String, T>, HttpError> {
    let mut all = BTreeMap::new();
    for item in items {
        let (name, value) = item?;
        if all.insert(name, value).is_some() {
            return Err(HttpError::invalid("a namespace is given twice"));
        }
    }
    Ok(all)
}

/// Returns the name and the home of a target that has one. The catalog refuses a layout that does not fit.
fn home_of_target(target: &wire::RestoreTarget) -> Option<(String, HomeChange)> {
    let read_zones = target.read_zones.as_ref().map(|zones| zones.iter().cloned().collect_btree());
    let home = HomeChange { zone: target.home.clone(), read_zones };
    (home != HomeChange::default()).then(|| (target.namespace.name.clone(), home))
}

fn parse_target(target: wire::RestoreTarget) -> Result<(String, RestoreTarget), HttpError> {
    if target.namespace.topology.is_some() {
        return Err(HttpError::invalid("a restore takes no topology: set it afterwards"));
    }
    let NamespaceRequest { name, mode, layout, limits, quota, history, data_type, .. } =
        parse_create(target.namespace)?;
    if target.home.is_some() && !layout.is_home() {
        return Err(HttpError::invalid("a target with a home has the layout home or home-etcd"));
    }
    let wire::RestoreSource { backup, namespace, steps, cluster, moment_ms } = target.source;
    let source = RestoreSource { cluster, backup, moment_ms, namespace, steps };
    let history_ms = tetrarch_service::ceil_ms(history);
    Ok((name, RestoreTarget { source, mode, layout, limits, quota, history_ms, data_type }))
}

fn parse_progress(one: wire::RestoreProgress) -> Result<(String, RestoreProgress), HttpError> {
    let wire::RestoreProgress { name, steps, keys, changes, vectors } = one;
    let mut copies = RestoredCopies::default();
    for text in vectors.iter().flatten() {
        let vector = text.parse().map_err(|error| HttpError::invalid(format!("vectors: {error}")));
        copies.vector.join(&vector?);
    }
    let copies = vectors.map(|_| copies);
    Ok((name, RestoreProgress { steps, keys, changes, copies }))
}

fn progress_view(name: &str, progress: &RestoreProgress) -> wire::RestoreProgress {
    let RestoreProgress { steps, keys, changes, .. } = *progress;
    wire::RestoreProgress { name: name.to_owned(), steps, keys, changes, vectors: None }
}
