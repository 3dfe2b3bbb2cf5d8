//! `POST /v1/ns/{ns}/txn`: conditions, and operations for both outcomes, as one atomic change.
//!
//! Promises: a condition that does not hold is a normal result (200, `succeeded: false`), not an
//! error. An operation that fails aborts the whole transaction.

use axum::extract::Request;
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;

use super::json_ops::{Verb, comparison, parse_op};
use super::keys::envelope::{envelope, json};
use crate::ApiState;
use crate::limits::TXN_BODY_BYTES_MAX;
use crate::request::access::{check_known, check_txn, operations_of};
use crate::request::body::{parse_json, read_long_json};
use crate::request::conditions::refuse_conditions;
use crate::request::context::{RequestContext, record_group};
use crate::request::error::HttpError;
use crate::request::exact::{Exact, ExactTxn};
use crate::request::idempotency;
use crate::request::key_selection::text_or_64;
use crate::request::memory::{hold, reserve_result};
use crate::request::parameters::query::SINGLE_GROUP;
use crate::request::parameters::sets;
use crate::request::parse::{Query, etag, namespace_path};
use crate::request::parse_limits::{check_txn_ops, check_txn_text, reserve_parsing};
use crate::request::response_headers::KvHeaders;
use crate::request::trace::KeyTrace;
use tetrarch_model::{GroupId, KeyReply};
use tetrarch_service::memory::txn_result_bytes;
use tetrarch_service::{Condition, EntityTag, KeyStep, Step, TxnRequest, TxnResult};
use tetrarch_wire::{self as wire, KV_REVISION, OpResult};

/// Executes a transaction: several operations atomically, depending on conditions.
#[cfg_attr(test, utoipa::path(
    post,
    path = "/v1/ns/{ns}/txn",
    operation_id = "txn",
    tag = "keys",
    request_body = wire::TxnRequest,
    responses((status = 200, description = "Executed, also if a condition did not hold",
        body = wire::TxnReply))
))]
pub(crate) async fn txn(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (parts, body) = request.into_parts();
    let is_single = Query::of(parts.uri.query(), sets::TXN.names())?.flag(&SINGLE_GROUP)?;
    let namespace = namespace_path(parts.uri.path())?;
    check_known(&request_ctx.access, &namespace)?;
    let body = read_long_json(&parts, body, TXN_BODY_BYTES_MAX, request_ctx, state).await?;
    check_txn_text(&body)?;
    let context = request_ctx.context_with_idempotency(idempotency::key_of(&parts, &body)?);
    let parsing = reserve_parsing(state, request_ctx, &body).await?;
    let (txn, then, otherwise) = parse_txn(parse_json(&body)?, &ExactTxn::of(&body)?)?;
    drop(parsing);
    request_ctx.audit.transaction(operations_of(&txn));
    if let Some(trace) = parts.extensions.get::<KeyTrace>() {
        operations_of(&txn).for_each(|(_, key)| trace.add(key, false));
    }
    check_txn(&request_ctx.access, &namespace, &txn)?;
    if txn.then.iter().chain(&txn.or_else).any(|step| matches!(step.step, Step::Write(_))) {
        refuse_conditions(&parts.headers)?;
    }
    let memory = reserve_result(state, request_ctx, txn_result_bytes(&txn)).await?;
    let done = match is_single {
        true => state.service.txn_in_one_group(&namespace, txn, context).await?,
        false => state.service.txn(&namespace, txn, context).await?,
    };
    record_group(done.group);
    let ran = if done.reply.succeeded { then } else { otherwise };
    let TxnResult { reply, groups, seen, group, index, leader, replayed } = done;
    let kv_headers = KvHeaders {
        group: Some(group),
        index: Some(index),
        leader,
        served_by: leader,
        seen,
        replayed,
        ..KvHeaders::default()
    };
    let results = ran.iter().zip(groups.into_iter().zip(reply.results));
    let body = wire::TxnReply {
        succeeded: reply.succeeded,
        results: results
            .map(|((verb, key), (group, reply))| result(*verb, key, group, reply))
            .collect(),
        revision: reply.revision,
        group: group.0,
        index,
    };
    let mut response = hold(state, json(StatusCode::OK, &body), memory);
    let headers = response.headers_mut();
    headers.insert(KV_REVISION, HeaderValue::from(body.revision));
    kv_headers.insert_headers(headers, state, request_ctx);
    Ok(response)
}

type TxnOpName = Vec<(Verb, bytes::Bytes)>;

/// Converts the transaction for the coordinator; also returns the names of the operations of both
/// branches.
fn parse_txn(
    txn: wire::TxnRequest,
    exact: &ExactTxn<'_>,
) -> Result<(TxnRequest, TxnOpName, TxnOpName), HttpError> {
    let wire::TxnRequest { conditions, then, otherwise, .. } = txn;
    let count = conditions.len() + then.len() + otherwise.len();
    check_txn_ops(count)?;
    if count == 0 {
        return Err(HttpError::invalid("the transaction is empty"));
    }
    let compare =
        conditions.into_iter().enumerate().map(|(at, one)| comparison(one, exact.value(at)));
    let compare = compare.collect::<Result<Vec<_>, _>>()?;
    let (then, then_named) = branch(then, &exact.then)?;
    let (or_else, else_named) = branch(otherwise, &exact.otherwise)?;
    Ok((TxnRequest { compare, then, or_else }, then_named, else_named))
}

fn branch(ops: Vec<wire::Op>, exact: &[Exact<'_>]) -> Result<(Vec<KeyStep>, TxnOpName), HttpError> {
    let none = Exact::default();
    let mut named = Vec::with_capacity(ops.len());
    let mut steps = Vec::with_capacity(ops.len());
    for (index, op) in ops.into_iter().enumerate() {
        let exact = exact.get(index).unwrap_or(&none);
        let (verb, step) = parse_op(op, exact, &Condition::None)?;
        named.push((verb, step.key.clone()));
        steps.push(step);
    }
    Ok((steps, named))
}

fn result(verb: Verb, key: &[u8], group: GroupId, reply: KeyReply) -> OpResult {
    let (key_text, key64) = text_or_64(key);
    let named =
        OpResult { op: verb.name().to_owned(), key: key_text, key64, ..OpResult::default() };
    let tag = |at| Some(etag::text(EntityTag { group, at }));
    match reply {
        KeyReply::Put { created, at, .. } => {
            OpResult { etag: tag(at), created: Some(created), ..named }
        }
        KeyReply::Deleted { existed, .. } => OpResult { existed: Some(existed), ..named },
        KeyReply::Patched { created, at, row, .. } => {
            let row = envelope(key, group, &row, true);
            OpResult { etag: tag(at), created: Some(created), row: Some(row), ..named }
        }
        KeyReply::Found(row) => OpResult {
            etag: row.as_ref().and_then(|row| tag(row.write_index)),
            existed: Some(row.is_some()),
            row: row.map(|row| envelope(key, group, &row, true)),
            ..named
        },
        // Both abort the transaction, so the coordinator returns them as errors.
        KeyReply::PreconditionFailed { .. } | KeyReply::Rejected(_) => named,
    }
}
