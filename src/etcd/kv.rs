//! The service `KV`: ranges, puts, deletions, transactions and compaction.

mod read;

use std::pin::pin;

use axum::response::Response;
use bytes::Bytes;
use prost::Message;

use crate::call::{Call, header};
use crate::convert;
use crate::failure::Failure;
use crate::store::{EtcdNamespace, Written};
use tetrarch_etcd_client::messages::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, HeaderResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};
use tetrarch_model::etcd::{Put, Refusal, Span, Step, Txn};
use tetrarch_placement::Right;
use tetrarch_service::request_counts::RequestKind;

fn check_length(call: &Call<'_>, length: usize) -> Result<(), Refusal> {
    if length > call.listener.options.request_bytes_max { Err(Refusal::TooLarge) } else { Ok(()) }
}

/// Returns the rights for a write. One whose response has the versions before needs the right to read too.
fn rights_to_write(
    right: Right,
    span: &Span,
    has_previous: bool,
) -> impl Iterator<Item = (Right, Span)> {
    [right]
        .into_iter()
        .chain(has_previous.then_some(Right::Read))
        .map(|right| (right, span.clone()))
}

fn rights_to_put(put: &Put) -> Vec<(Right, Span)> {
    rights_to_write(Right::Write, &Span::new(put.key.clone(), Bytes::new()), put.has_previous)
        .collect()
}

fn rights_of(txn: &Txn) -> Vec<(Right, Span)> {
    let mut rights: Vec<_> =
        txn.all_compares().map(|compare| (Right::Read, compare.span.clone())).collect();
    for step in txn.all_steps() {
        match step {
            Step::Range(range) => rights.push((Right::Read, range.span.clone())),
            Step::Put(put) => rights.extend(rights_to_put(put)),
            Step::Delete(delete) => {
                rights.extend(rights_to_write(Right::Delete, &delete.span, delete.has_previous));
            }
            Step::Txn(_) => {}
        }
    }
    rights
}

fn response(call: &mut Call<'_>, namespace: &EtcdNamespace, written: Written) -> TxnResponse {
    let (revision, result, memory) = written;
    call.memory = memory;
    call.request.count_for(namespace.name(), RequestKind::Write);
    convert::txn_response(header(call.service(), namespace, revision), result)
}

pub(crate) async fn range(call: &mut Call<'_>) -> Result<Response, Failure> {
    let namespace = call.admit().await?;
    let request: RangeRequest = call.message().await?;
    if request.revision > 0 {
        call.request.audit().detail("revision", &request.revision.to_string());
    }
    let (options, range) = (read::options(request.serializable), convert::range(request)?);
    call.require(&[(Right::Read, range.span.clone())]).await?;
    let sized =
        read::in_time(call.ended(), pin!(namespace.size_range(&range, options, &call.context())))
            .await?;
    read::respond::<RangeResponse>(call, &namespace, sized).await
}

pub(crate) async fn put(
    call: &mut Call<'_>,
    namespace: &EtcdNamespace,
    request: PutRequest,
) -> Result<PutResponse, Failure> {
    check_length(call, request.encoded_len())?;
    let put = convert::put(request);
    call.require(&rights_to_put(&put)).await?;
    let written = namespace.put(put, &call.context()).await?;
    let TxnResponse { header, mut responses, .. } = response(call, namespace, written);
    Ok(PutResponse {
        header,
        ..responses.pop().and_then(|step| step.response_put).unwrap_or_default()
    })
}

pub(crate) async fn delete_range(
    call: &mut Call<'_>,
    namespace: &EtcdNamespace,
    request: DeleteRangeRequest,
) -> Result<DeleteRangeResponse, Failure> {
    check_length(call, request.encoded_len())?;
    let delete = convert::delete(request);
    let rights: Vec<_> =
        rights_to_write(Right::Delete, &delete.span, delete.has_previous).collect();
    call.require(&rights).await?;
    let written = namespace.delete(delete, &call.context()).await?;
    let TxnResponse { header, mut responses, .. } = response(call, namespace, written);
    Ok(DeleteRangeResponse {
        header,
        ..responses.pop().and_then(|step| step.response_delete_range).unwrap_or_default()
    })
}

/// Returns whether a transaction has steps, and all are serializable ranges.
fn is_serializable(request: &TxnRequest) -> bool {
    let mut steps = request.success.iter().chain(&request.failure).peekable();
    steps.peek().is_some()
        && steps.all(|step| step.request_range.as_ref().is_some_and(|it| it.serializable))
}

pub(crate) async fn txn(call: &mut Call<'_>) -> Result<Response, Failure> {
    let namespace = call.admit().await?;
    let request: TxnRequest = call.message().await?;
    let (length, options) = (request.encoded_len(), read::options(is_serializable(&request)));
    let txn = convert::txn(request)?;
    txn.check_lists(call.listener.options.txn_ops_max)?;
    let rights = rights_of(&txn);
    call.require(&rights).await?;
    let context = call.context();
    if rights.iter().all(|(right, _)| *right == Right::Read) {
        let sized =
            read::in_time(call.ended(), Box::pin(namespace.size_txn(&txn, options, &context)))
                .await?;
        return Box::pin(read::respond::<TxnResponse>(call, &namespace, sized)).await;
    }
    call.refuse_conditions()?;
    check_length(call, length)?;
    let response = response(call, &namespace, namespace.txn(txn, &context).await?);
    Ok(call.protocol.respond(&response, call.service().memory()))
}

pub(crate) async fn compact(
    call: &mut Call<'_>,
    namespace: &EtcdNamespace,
    request: CompactionRequest,
) -> Result<HeaderResponse, Failure> {
    call.request.audit().detail("revision", &request.revision.to_string());
    // It deletes versions of all keys.
    call.require(&[(Right::Delete, Span::default())]).await?;
    let revision = u64::try_from(request.revision).map_err(|_negative| Refusal::Compacted(0))?;
    let current = namespace.compact(revision, request.physical, &call.context()).await?;
    Ok(HeaderResponse { header: header(call.service(), namespace, current) })
}
