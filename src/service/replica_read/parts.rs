//! Divides changes that are too long for one frame, and joins the parts.
//!
//! Why it exists: a response has whole log entries, and one entry can delete a hundred long values.
//! Promises: the joined parts equal the response that a local replica gives. Relies on a replica to
//! begin each response to the same query with the same changes.

use bytes::Bytes;

use tetrarch_storage::state::Change;

use super::messages::{ChangesResponse, ReplicaQuery, ReplicaRejection, ReplicaResponse};
use crate::limits::CHANGES_PART_BYTES;

/// The most bytes of an encoded change beside its key and rows.
const CHANGE_OVERHEAD: usize = 32;

/// Returns the response if it fits into a frame, and else its first part.
pub(crate) fn first_part(mut response: ChangesResponse) -> ReplicaResponse {
    let length = |row: &Option<Bytes>| row.as_ref().map_or(0, Bytes::len);
    let mut bytes = 0;
    let exceeds = |change: &Change| {
        bytes += change.key.len() + length(&change.before) + length(&change.after);
        bytes += CHANGE_OVERHEAD;
        bytes > CHANGES_PART_BYTES
    };
    let Some(fitting) = response.changes.iter().position(exceeds) else {
        return ReplicaResponse::Changes(response);
    };
    response.changes.truncate(fitting.max(1));
    ReplicaResponse::ChangesPart(response.changes)
}

/// Removes the changes that the other node has received in earlier parts.
pub(super) fn without_first(
    mut response: ChangesResponse,
    received: usize,
) -> Result<ChangesResponse, ReplicaRejection> {
    if received > response.changes.len() {
        return Err(ReplicaRejection::Failed("the history changed between two parts".to_owned()));
    }
    response.changes.drain(..received);
    Ok(response)
}

/// Returns the whole response to a query; `call` sends one query, always to the same node.
pub(super) async fn joined<F: Future<Output = ReplicaResponse>>(
    query: &ReplicaQuery,
    call: impl Fn(ReplicaQuery) -> F,
) -> ReplicaResponse {
    let mut response = call(query.clone()).await;
    let (query, rest_of): (_, fn(_, _) -> _) = match query {
        ReplicaQuery::Changes(query) => (query, ReplicaQuery::ChangesAfter),
        ReplicaQuery::HeldChanges(query, _) => (query, ReplicaQuery::HeldChanges),
        _ => return response,
    };
    let mut received = Vec::new();
    while let ReplicaResponse::ChangesPart(part) = response {
        received.extend(part);
        response = call(rest_of(query.clone(), received.len())).await;
    }
    if let ReplicaResponse::Changes(last) = &mut response {
        last.changes.splice(..0, received);
    }
    response
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use tetrarch_peer::limits::PEER_FRAME_BYTES_MAX;

    use super::super::ChangesQuery;
    use super::*;
    use crate::rpc_channels::REPLICA_READ;

    #[test]
    fn changes_of_one_entry_beyond_a_frame_arrive_whole() {
        let value = Bytes::from(vec![7; 1024 * 1024]);
        let change = |seq| Change {
            index: 5,
            seq,
            key: Bytes::from_static(b"k"),
            before: Some(value.clone()),
            after: None,
            change_kind: 0,
        };
        let changes = (0..9).map(change).collect();
        let all = ChangesResponse { changes, floor: 1, upto: 5, applied: 6 };
        let replica = |query| {
            let skip = if let ReplicaQuery::ChangesAfter(_, skip) = query { skip } else { 0 };
            let frame =
                REPLICA_READ.encode_reply(&first_part(without_first(all.clone(), skip).unwrap()));
            assert!(frame.len() <= PEER_FRAME_BYTES_MAX);
            std::future::ready(REPLICA_READ.decode_reply(&frame).unwrap())
        };
        let (from, to) = (Bytes::new(), Bytes::new());
        let query = ChangesQuery { after: 4, from, to, bytes_max: 1, at_least: 0, wait_ms: 0 };
        let response = joined(&ReplicaQuery::Changes(query), replica).now_or_never().unwrap();
        assert!(response == ReplicaResponse::Changes(all), "the parts differ from the whole");
    }
}
