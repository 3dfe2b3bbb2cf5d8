//! The queries of scans and watches to a replica, the responses, and their encoding.
//!
//! Why it exists: the queries are the same whether the replica is local or on another node.
//! Promises: decoding returns what was encoded, or an error, and never panics. Keys here are row
//! keys. Relies on [`codec`] for the version byte. New variants go to the end.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use tetrarch_model::{GroupId, NodeId};
use tetrarch_storage::state::{Change, KeyChanges, KeyChangesQuery, TimeIndex};

use super::ttl_states::{TtlState, TtlVersion};

/// A query to a replica of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "each variant explains its fields")]
pub enum ReplicaQuery {
    /// Returns the index that a linearizable read must reflect. Only the leader can.
    ReadIndex,
    /// Returns the rows of a range.
    Page(PageQuery),
    /// Counts the rows of a range.
    Count(PageQuery),
    /// Returns the changes in a range.
    Changes(ChangesQuery),
    /// Returns the changes in a range, without this many first ones: the continuation after
    /// [`ReplicaResponse::ChangesPart`].
    ChangesAfter(ChangesQuery, usize),
    /// Returns changes of one key, once the index `at_least` is applied. A replica whose history begins after
    /// `complete_from_ms` rejects the query for its oldest ones.
    KeyChanges { query: KeyChangesQuery, at_least: u64, complete_from_ms: u64 },
    /// Returns where a time falls in the history, once the index `at_least` is applied.
    IndexAt { partition: Bytes, at_ms: u64, at_least: u64 },
    /// Keeps the numbers of the later variants. No node sends it.
    Unused,
    /// Returns the state of each version's TTL or granted lease, once the index `at_least` is applied. A replica whose
    /// history begins after `complete_from_ms` rejects the query if it does not find one.
    TtlStates { versions: Vec<TtlVersion>, at_least: u64, complete_from_ms: u64 },
    /// Does what `Page` does, with the writes of these later entries on top of the view. Needs catalog format 7.
    PageWithFinishes(PageQuery, Vec<u64>),
    /// Does the same for `Count`. Needs catalog format 7.
    CountWithFinishes(PageQuery, Vec<u64>),
    /// Does what `ChangesAfter` does, with the expired changes that the hold of a long reader keeps. Needs catalog
    /// format 7.
    HeldChanges(ChangesQuery, usize),
}

impl ReplicaQuery {
    /// Returns the query for the rows of a view with these late finishes, which every release knows if there are none.
    pub(crate) fn page(query: PageQuery, late: &[u64]) -> Self {
        match late {
            [] => Self::Page(query),
            _ => Self::PageWithFinishes(query, late.to_vec()),
        }
    }

    /// Returns the query for the number of those rows.
    pub(crate) fn count(query: PageQuery, late: &[u64]) -> Self {
        match late {
            [] => Self::Count(query),
            _ => Self::CountWithFinishes(query, late.to_vec()),
        }
    }
}

/// A query for rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageQuery {
    /// The first row key.
    pub from: Bytes,
    /// The row key below which all are.
    pub to: Bytes,
    /// Whether the order is descending.
    pub reverse: bool,
    /// The index whose state is read, exactly; `None`: the current state.
    pub at: Option<u64>,
    /// The lowest index that the current state may have.
    pub at_least: u64,
    /// The most items.
    pub limit: usize,
    /// The approximate number of bytes of the items; one item is returned at least.
    pub bytes_max: usize,
    /// The requested fields of each row.
    pub fields: RowFields,
    /// The grouping of rows into items.
    pub grouping: Option<PrefixGrouping>,
}

/// The requested fields of each row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RowFields {
    /// The whole row.
    #[default]
    Rows,
    /// All fields but the value.
    Heads,
    /// The key only.
    Keys,
}

/// The grouping of rows: those whose keys are equal up to a delimiter become one item.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrefixGrouping {
    /// The length of the row key's prefix in which the delimiter is not searched.
    pub(crate) skip: usize,
    /// The delimiter, not empty.
    pub(crate) delimiter: Bytes,
}

/// A query for changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangesQuery {
    /// The index after which the entries begin.
    pub after: u64,
    /// The first row key.
    pub from: Bytes,
    /// The row key below which all are.
    pub to: Bytes,
    /// The approximate number of bytes.
    pub bytes_max: usize,
    /// The index that the replica must have applied.
    pub at_least: u64,
    /// The time to wait while no entry after `after` is applied.
    pub wait_ms: u64,
}

/// The response of a replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaResponse {
    /// The read index.
    Index(u64),
    /// Rows.
    Page(PageResponse),
    /// Changes.
    Changes(ChangesResponse),
    /// The reason why the replica does not execute the query.
    Rejected(ReplicaRejection),
    /// The first changes of a response that is too long for one frame.
    ChangesPart(#[serde(with = "changes")] Vec<Change>),
    /// Changes of one key.
    KeyChanges(KeyChanges),
    /// The position of a time.
    TimeIndex(TimeIndex),
    /// The states of TTLs, in the order of the query.
    TtlStates(Vec<TtlState>),
}

/// Rows of a range.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageResponse {
    /// The index that they reflect.
    pub(crate) at: u64,
    /// The minimum epoch of the group: it rejects requests routed by an older catalog.
    pub(crate) epoch: u64,
    /// The items, in the requested order.
    pub items: Vec<PageItem>,
    /// The number of rows that were counted.
    pub(crate) count: u64,
    /// The row key from which more rows may follow, or in reverse below which; `None`: there are no
    /// more.
    pub next: Option<Bytes>,
}

/// A row, or the rows with a common prefix as one item.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageItem {
    /// The row key, or the common prefix of the row keys.
    pub key: Bytes,
    /// The encoded row, empty when only keys were requested; `None` for a common prefix.
    pub row: Option<Bytes>,
}

/// Changes of a range.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangesResponse {
    /// The changes, of whole entries, in order.
    #[serde(with = "changes")]
    pub changes: Vec<Change>,
    /// The first retained index - 1: later changes are known to the replica.
    pub(crate) floor: u64,
    /// The index up to which `changes` is complete.
    pub upto: u64,
    /// The index that the replica has applied.
    pub(crate) applied: u64,
}

/// The reason why a replica does not execute a query.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReplicaRejection {
    /// The node has no replica of the group.
    NotHere,
    /// The replica does not lead; the leader, if it is known.
    NotLeader(Option<NodeId>),
    /// The replica has only applied this index.
    Behind(u64),
    /// The history of the replica is trimmed too far.
    Gone {
        /// The first retained index - 1: later changes are known to the replica.
        /// For `KeyChanges`, `IndexAt` and `TtlStates` it is the time of that index, in milliseconds since 1970.
        floor: u64,
    },
    /// Another failure.
    Failed(String),
    /// The group is a sealed parent, or a child that does not serve yet.
    NotOwner,
}

/// A query, as it is sent to another node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaRequest {
    pub(crate) group: GroupId,
    pub(crate) timeout_ms: u64,
    pub(crate) query: ReplicaQuery,
}

impl PageItem {
    /// Returns the bytes of the key and the row.
    pub(crate) fn bytes(&self) -> usize {
        self.key.len() + self.row.as_ref().map_or(0, Bytes::len)
    }
}

/// Encodes changes as tuples: `storage` does not define their encoding.
mod changes {
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use tetrarch_storage::state::Change;

    type Wire = (u64, u32, Bytes, Option<Bytes>, Option<Bytes>, u8);

    pub(super) fn serialize<S: Serializer>(changes: &[Change], to: S) -> Result<S::Ok, S::Error> {
        let wire: Vec<_> = changes
            .iter()
            .map(|c| (c.index, c.seq, &c.key, &c.before, &c.after, c.change_kind))
            .collect();
        wire.serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Change>, D::Error> {
        let change = |(index, seq, key, before, after, change_kind): Wire| Change {
            index,
            seq,
            key,
            before,
            after,
            change_kind,
        };
        Ok(Vec::<Wire>::deserialize(from)?.into_iter().map(change).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rpc_channels::REPLICA_READ;

    #[test]
    fn decoding_returns_what_was_encoded() {
        let key = Bytes::from_static(b"\x10key");
        let page = PageQuery {
            from: key.clone(),
            to: key.clone(),
            reverse: true,
            at: Some(7),
            at_least: 3,
            limit: 10,
            bytes_max: 100,
            fields: RowFields::Heads,
            grouping: Some(PrefixGrouping { skip: 9, delimiter: Bytes::from_static(b"/") }),
        };
        let changes = ChangesQuery {
            after: 9,
            from: key.clone(),
            to: key.clone(),
            bytes_max: 1,
            at_least: 8,
            wait_ms: 5,
        };
        for query in [
            ReplicaQuery::ReadIndex,
            ReplicaQuery::Page(page.clone()),
            ReplicaQuery::page(page.clone(), &[8, 9]),
            ReplicaQuery::count(page.clone(), &[8]),
            ReplicaQuery::Count(page),
            ReplicaQuery::Changes(changes),
        ] {
            let request = ReplicaRequest { group: GroupId(4), timeout_ms: 12, query };
            assert_eq!(REPLICA_READ.encode_request(&request).decode(), Ok(request));
        }
        let change = Change {
            index: 5,
            seq: 1,
            key: key.clone(),
            before: None,
            after: Some(Bytes::from_static(b"v")),
            change_kind: 2,
        };
        let row = PageItem { key: key.clone(), row: Some(Bytes::new()) };
        let folded = PageItem { key: key.clone(), row: None };
        for response in [
            ReplicaResponse::Index(8),
            ReplicaResponse::Page(PageResponse {
                at: 1,
                epoch: 2,
                items: vec![row, folded],
                count: 3,
                next: Some(key),
            }),
            ReplicaResponse::Changes(ChangesResponse {
                changes: vec![change],
                floor: 1,
                upto: 5,
                applied: 6,
            }),
            ReplicaResponse::Rejected(ReplicaRejection::Gone { floor: 3 }),
        ] {
            assert_eq!(
                REPLICA_READ.decode_reply(&REPLICA_READ.encode_reply(&response)),
                Ok(response)
            );
        }
        assert!(REPLICA_READ.decode_reply(&Bytes::from_static(&[1, 0xff])).is_err());
    }
}
