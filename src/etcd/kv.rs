//! The service `KV`: ranges, puts, deletions, transactions and compaction.

use bytes::Bytes;
use prost::Message;

use tetrarch_etcd_client::messages::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, HeaderResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};
use tetrarch_model::etcd::{Put, Refusal, Span, Step, Txn};
use tetrarch_model::limits::ETCD_REQUEST_BYTES_MAX;
use tetrarch_placement::Right;
use tetrarch_service::etcd::{EtcdNamespace, Written};
use tetrarch_service::request_counts::RequestKind;

use crate::call::{Call, header};
use crate::convert;
use crate::failure::Failure;

fn check_length(request: &impl Message) -> Result<(), Refusal> {
    if request.encoded_len() > ETCD_REQUEST_BYTES_MAX { Err(Refusal::TooLarge) } else { Ok(()) }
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

pub(crate) async fn range(
    call: &mut Call<'_>,
    namespace: &EtcdNamespace,
    request: RangeRequest,
) -> Result<RangeResponse, Failure> {
    let is_serializable = request.serializable;
    let range = convert::range(request)?;
    call.require(&[(Right::Read, range.span.clone())]).await?;
    let read = namespace.range(&range, is_serializable, &call.context()).await?;
    call.memory = read.memory;
    call.request.count_for(namespace.name(), RequestKind::Read);
    Ok(convert::range_response(header(call.service(), namespace, read.revision), read.result))
}

pub(crate) async fn put(
    call: &mut Call<'_>,
    namespace: &EtcdNamespace,
    request: PutRequest,
) -> Result<PutResponse, Failure> {
    check_length(&request)?;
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
    check_length(&request)?;
    let txn = Txn { then: vec![Step::Delete(convert::delete(request))], ..Txn::default() };
    let TxnResponse { header, mut responses, .. } = execute(call, namespace, txn).await?;
    Ok(DeleteRangeResponse {
        header,
        ..responses.pop().and_then(|step| step.response_delete_range).unwrap_or_default()
    })
}

pub(crate) async fn txn(
    call: &mut Call<'_>,
    namespace: &EtcdNamespace,
    request: TxnRequest,
) -> Result<TxnResponse, Failure> {
    check_length(&request)?;
    execute(call, namespace, convert::txn(request)?).await
}

async fn execute(
    call: &mut Call<'_>,
    namespace: &EtcdNamespace,
    txn: Txn,
) -> Result<TxnResponse, Failure> {
    call.require(&rights_of(&txn)).await?;
    let written = namespace.txn(txn, &call.context()).await?;
    Ok(response(call, namespace, written))
}

pub(crate) async fn compact(
    call: &mut Call<'_>,
    namespace: &EtcdNamespace,
    request: CompactionRequest,
) -> Result<HeaderResponse, Failure> {
    // It deletes versions of all keys.
    call.require(&[(Right::Delete, Span::default())]).await?;
    let revision = u64::try_from(request.revision).map_err(|_negative| Refusal::Compacted(0))?;
    let current = namespace.compact(revision, request.physical, &call.context()).await?;
    Ok(HeaderResponse { header: header(call.service(), namespace, current) })
}
