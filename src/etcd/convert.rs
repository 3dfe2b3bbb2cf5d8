//! Converts between the messages of etcd and the requests and results of the model.

use tetrarch_etcd_client::Code;
use tetrarch_etcd_client::messages as wire;
use tetrarch_model::Cmp;
use tetrarch_model::etcd::{
    Compare, CompareTarget, Delete, Event, KeyValue, Put, Range, RangeResult, Refusal, SortTarget,
    Span, Step, StepResult, Txn, TxnResult,
};

use crate::failure::Failure;

/// Returns a number that means "none" when it is not positive.
pub(crate) fn positive(number: i64) -> u64 {
    number.max(0).unsigned_abs()
}

pub(crate) fn range(request: wire::RangeRequest) -> Result<Range, Failure> {
    let targets = [
        SortTarget::Key,
        SortTarget::Version,
        SortTarget::Created,
        SortTarget::Revision,
        SortTarget::Value,
    ];
    let sort = usize::try_from(request.sort_target).ok().and_then(|target| targets.get(target));
    let Some(sort) = sort.copied().filter(|_| (0..=2).contains(&request.sort_order)) else {
        return Err(Failure::new(Code::INVALID_ARGUMENT, "invalid sort option"));
    };
    Ok(Range {
        span: Span::new(request.key, request.range_end),
        revision: positive(request.revision),
        limit: positive(request.limit),
        sort,
        is_descending: request.sort_order == 2,
        keys_only: request.keys_only,
        count_only: request.count_only,
        revisions: (request.min_mod_revision, request.max_mod_revision),
        creations: (request.min_create_revision, request.max_create_revision),
    })
}

pub(crate) fn put(request: wire::PutRequest) -> Put {
    let wire::PutRequest { key, value, lease, prev_kv, ignore_value, ignore_lease } = request;
    Put {
        key,
        value,
        lease,
        has_previous: prev_kv,
        keeps_value: ignore_value,
        keeps_lease: ignore_lease,
    }
}

pub(crate) fn delete(request: wire::DeleteRangeRequest) -> Delete {
    Delete { span: Span::new(request.key, request.range_end), has_previous: request.prev_kv }
}

fn compare(request: wire::Compare) -> Result<Compare, Failure> {
    let invalid =
        |what| Failure::new(Code::INVALID_ARGUMENT, format!("a comparison has an unknown {what}"));
    let target = match request.target {
        0 => CompareTarget::Version(request.version),
        1 => CompareTarget::Created(request.create_revision),
        2 => CompareTarget::Revision(request.mod_revision),
        3 => CompareTarget::Value(request.value),
        4 => CompareTarget::Lease(request.lease),
        _ => return Err(invalid("target")),
    };
    let cmp = match request.result {
        0 => Cmp::Eq,
        1 => Cmp::Gt,
        2 => Cmp::Lt,
        3 => Cmp::Ne,
        _ => return Err(invalid("result")),
    };
    Ok(Compare { span: Span::new(request.key, request.range_end), cmp, target })
}

fn step(request: wire::RequestOp) -> Result<Step, Failure> {
    let wire::RequestOp { request_range, request_put, request_delete_range, request_txn } = request;
    match (request_range, request_put, request_delete_range, request_txn) {
        (Some(request), None, None, None) => range(request).map(Step::Range),
        (None, Some(request), None, None) => Ok(Step::Put(put(request))),
        (None, None, Some(request), None) => Ok(Step::Delete(delete(request))),
        (None, None, None, Some(request)) => txn(request).map(Step::Txn),
        // etcd has this error for an empty step.
        (None, None, None, None) => Err(Refusal::KeyNotFound.into()),
        _ => Err(Failure::new(
            Code::INVALID_ARGUMENT,
            "a step of the transaction has several requests",
        )),
    }
}

pub(crate) fn txn(request: wire::TxnRequest) -> Result<Txn, Failure> {
    Ok(Txn {
        compare: request.compare.into_iter().map(compare).collect::<Result<_, _>>()?,
        then: request.success.into_iter().map(step).collect::<Result<_, _>>()?,
        or_else: request.failure.into_iter().map(step).collect::<Result<_, _>>()?,
    })
}

pub(crate) fn key_value(found: KeyValue) -> wire::KeyValue {
    let KeyValue { key, value, created, revision, version, lease } = found;
    let [create_revision, mod_revision, version] =
        [created, revision, version].map(u64::cast_signed);
    wire::KeyValue { key, create_revision, mod_revision, version, value, lease }
}

pub(crate) fn event(event: Event) -> wire::Event {
    let kind = if event.is_delete() { wire::EVENT_DELETE } else { 0 };
    wire::Event { kind, kv: Some(key_value(event.current)), prev_kv: event.previous.map(key_value) }
}

pub(crate) fn range_response(
    header: Option<wire::ResponseHeader>,
    result: RangeResult,
) -> wire::RangeResponse {
    let kvs = result.keys.into_iter().map(key_value).collect();
    wire::RangeResponse { header, kvs, more: result.more, count: result.count.cast_signed() }
}

/// Returns the response to a step. Its header has only the revision, and that of a nested transaction nothing.
fn step_response(revision: u64, result: StepResult) -> wire::ResponseOp {
    let header =
        Some(wire::ResponseHeader { revision: revision.cast_signed(), ..Default::default() });
    let mut response = wire::ResponseOp::default();
    match result {
        StepResult::Range(result) => response.response_range = Some(range_response(header, result)),
        StepResult::Put(previous) => {
            response.response_put =
                Some(wire::PutResponse { header, prev_kv: previous.map(key_value) });
        }
        StepResult::Delete(deleted, previous) => {
            let (deleted, prev_kvs) =
                (deleted.cast_signed(), previous.into_iter().map(key_value).collect());
            response.response_delete_range =
                Some(wire::DeleteRangeResponse { header, deleted, prev_kvs });
        }
        StepResult::Txn(result) => {
            response.response_txn = Some(txn_response(Some(Default::default()), result));
        }
    }
    response
}

pub(crate) fn txn_response(
    header: Option<wire::ResponseHeader>,
    result: TxnResult,
) -> wire::TxnResponse {
    let responses =
        result.results.into_iter().map(|(revision, result)| step_response(revision, result));
    wire::TxnResponse { header, succeeded: result.succeeded, responses: responses.collect() }
}
