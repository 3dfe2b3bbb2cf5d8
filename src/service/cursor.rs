//! The cursors of scans and watches: opaque to clients, and valid at every node.
//!
//! Why it exists: the positions of many groups must travel through a client and come back unharmed,
//! at any node. Promises: decoding returns what was encoded, or an error: for damaged text, for a
//! cursor of another kind, cluster or namespace, and for one of other keys. Does not promise
//! secrecy, and a client can forge a cursor: its edge counts only within the keys of the request. The
//! text is a [`sealed_text`], whose version also identifies the kind of the cursor.

mod late_finishes;

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use crate::limits::CURSOR_TEXT_BYTES_MAX;
pub(super) use late_finishes::CutCursor;
use late_finishes::EncodedFinishes;
use tetrarch_model::{GroupId, NamespaceId, sealed_text};

const SCAN: u8 = 0x11;
/// Needs catalog format 7.
const SCAN_OF_CUT: u8 = 0x12;
const WATCH: u8 = 0x21;
const WATCH_IN_UNITS: u8 = 0x22;
/// Needs catalog format 7.
const WATCH_WITH_FINISHES: u8 = 0x23;
pub(super) const EVENTUAL_WATCH: u8 = 0x28;
/// The version byte of the cursor of a comparison of replicas.
pub const VERIFY: u8 = 0x61;

/// The bytes that suffice for most cursors, so that their buffer is allocated once.
const USUAL_BYTES: usize = 128;

/// The cursor is not valid for this request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the cursor is not valid for this request: {why}")]
pub struct CursorError {
    /// The reason.
    pub why: &'static str,
}

/// The index of each group, in the order of their ids.
pub type SnapshotPosition = BTreeMap<GroupId, u64>;

/// The cluster and the namespace of a cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CursorScope {
    pub(super) cluster: u64,
    /// The namespace.
    pub namespace: NamespaceId,
    /// The history that the cursor refers to, identified by the epoch at which it was enabled.
    pub(super) recorded_since: u64,
}

/// The position of a scan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanCursor {
    pub(super) scope: CursorScope,
    /// The hash of the keys, the direction and the grouping: a cursor belongs to one query.
    pub(super) query: u64,
    /// The next row key: forward the first that may come, in reverse the one that all are below.
    pub(super) edge: Bytes,
    /// The view of each group; `None` in a namespace that keeps no history.
    pub(super) view: Option<DeltaEncodedVector>,
}

/// The position of a watch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct WatchCursor {
    pub(super) scope: CursorScope,
    /// The last entry of each group that was delivered completely.
    pub(super) at: DeltaEncodedVector,
    /// The entries that were delivered in part: group, index, and the last change that was
    /// delivered.
    pub(super) parts: Vec<(GroupId, u64, u32)>,
    /// The hash of the query and the next row key, while the initial state is not complete.
    pub(super) initial: Option<(u64, Bytes)>,
    /// The entries after `at` whose writes the initial state has, ascending. They follow the other fields in the text.
    #[serde(skip)]
    pub(super) late: Vec<(GroupId, u64)>,
}

/// The position of a watch in units.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct UnitCursor {
    /// The causal cut after the last complete unit.
    pub(super) watch: WatchCursor,
    pub(super) open: Option<OpenUnit>,
}

/// A unit that is not delivered completely.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct OpenUnit {
    /// The group whose next entry is the unit, or has decided it; `None` for the initial state.
    pub(super) head: Option<GroupId>,
    /// The last change that was delivered: group, index, and number.
    pub(super) done: Option<(GroupId, u64, u32)>,
}

/// An encoded vector: ids as differences, so that a thousand groups take a few kilobytes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DeltaEncodedVector(Vec<(u64, u64)>);

impl From<&SnapshotPosition> for DeltaEncodedVector {
    fn from(vector: &SnapshotPosition) -> Self {
        Self::of_sorted(vector.iter().map(|(group, index)| (*group, *index)))
    }
}

impl DeltaEncodedVector {
    /// Encodes the indexes of groups in ascending order.
    pub(super) fn of_sorted(indexes: impl Iterator<Item = (GroupId, u64)>) -> Self {
        let mut last = 0;
        let step = |(group, index): (GroupId, u64)| {
            let step = group.0.checked_sub(last).expect("the groups are in ascending order");
            last = group.0;
            (step, index)
        };
        Self(indexes.map(step).collect())
    }

    /// Returns the vector; `None` when the encoding is invalid.
    pub(super) fn vector(&self) -> Option<SnapshotPosition> {
        let mut last = 0u64;
        let mut vector = SnapshotPosition::new();
        for (step, index) in &self.0 {
            last = last.checked_add(*step)?;
            if vector.insert(GroupId(last), *index).is_some() {
                return None;
            }
        }
        Some(vector)
    }
}

impl ScanCursor {
    /// Returns the text of the cursor.
    pub(super) fn encode(&self) -> String {
        encode(SCAN, self)
    }

    /// Returns a cursor that a client has changed.
    #[cfg(any(test, feature = "testing"))]
    pub fn forged(text: &str, edge: Bytes) -> String {
        let genuine = CutCursor::parse(text).expect("the test passes a valid cursor");
        CutCursor { scan: Self { edge, ..genuine.scan }, ..genuine }.encode()
    }

    /// Parses a cursor of this query.
    pub(super) fn decode(text: &str, scope: CursorScope, query: u64) -> Result<Self, CursorError> {
        let cursor: Self = decode(SCAN, text)?;
        cursor.check(scope, query)?;
        Ok(cursor)
    }

    fn check(&self, scope: CursorScope, query: u64) -> Result<(), CursorError> {
        check_scope(self.scope, scope)?;
        if self.query != query {
            return Err(CursorError { why: "it belongs to other keys or another direction" });
        }
        Ok(())
    }
}

impl WatchCursor {
    /// Returns the text of the cursor.
    pub(super) fn encode(&self) -> String {
        if self.late.is_empty() {
            return encode(WATCH, self);
        }
        encode(WATCH_WITH_FINISHES, &(self, EncodedFinishes::of(&self.late)))
    }

    fn parse(text: &str) -> Result<Self, CursorError> {
        decode(WATCH, text).or_else(|error| {
            let Ok((cursor, late)) = decode::<(Self, EncodedFinishes)>(WATCH_WITH_FINISHES, text)
            else {
                return Err(error);
            };
            Ok(Self { late: late.entries(&cursor.at)?, ..cursor })
        })
    }

    /// Parses a cursor of this namespace.
    pub(super) fn decode(text: &str, scope: CursorScope) -> Result<Self, CursorError> {
        let cursor = Self::parse(text).map_err(|error| {
            let other = CursorError { why: "it is from a watch with units=1" };
            decode::<UnitCursor>(WATCH_IN_UNITS, text).map_or(error, |_| other)
        })?;
        check_scope(cursor.scope, scope)?;
        Ok(cursor)
    }
}

impl UnitCursor {
    /// Returns the text of the cursor.
    pub(super) fn encode(&self) -> String {
        encode(WATCH_IN_UNITS, self)
    }

    /// Parses a cursor of this namespace.
    pub(super) fn decode(text: &str, scope: CursorScope) -> Result<Self, CursorError> {
        let cursor: Self = decode(WATCH_IN_UNITS, text).map_err(|error| {
            let other = CursorError { why: "it is from a watch without units=1" };
            WatchCursor::parse(text).map_or(error, |_| other)
        })?;
        let watch = &cursor.watch;
        check_scope(watch.scope, scope)?;
        let fits = match cursor.open.map(|unit| unit.head) {
            Some(None) => true,
            Some(Some(head)) => {
                watch.initial.is_none()
                    && watch.at.vector().is_some_and(|at| at.contains_key(&head))
            }
            None => watch.initial.is_none(),
        };
        if !fits || !watch.parts.is_empty() {
            return Err(CursorError { why: "its content cannot be read" });
        }
        Ok(cursor)
    }
}

/// Returns the edge, moved into the range of the request.
pub(super) fn edge_within(edge: Bytes, from: &Bytes, to: Option<&Bytes>) -> Bytes {
    let edge = edge.max(from.clone());
    match to {
        Some(to) => edge.min(to.clone()),
        None => edge,
    }
}

/// Refuses a cursor that was made for another scope.
pub fn check_scope(found: CursorScope, scope: CursorScope) -> Result<(), CursorError> {
    if found.cluster != scope.cluster {
        return Err(CursorError { why: "it is from another cluster" });
    }
    if found.namespace != scope.namespace {
        return Err(CursorError { why: "it is from another namespace" });
    }
    Ok(())
}

/// Returns a hash of a query, which distinguishes its cursors from those of other queries.
pub fn query_hash(parts: &[&[u8]]) -> u64 {
    let mut hash = Xxh3::new();
    for part in parts {
        // The lengths are hashed too: ("a", "b") differs from ("ab", "").
        hash.update(&(part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    hash.digest()
}

/// Returns the text of a cursor.
pub fn encode(version: u8, cursor: &impl Serialize) -> String {
    let mut bytes = Vec::with_capacity(USUAL_BYTES);
    bytes.push(version);
    let bytes = postcard::serialize_with_flavor(cursor, bytes);
    sealed_text::encode(
        bytes.expect("numbers and bytes are written into memory, which does not fail"),
    )
}

/// Parses the text of a cursor, and checks its version byte.
pub fn decode<T: DeserializeOwned>(version: u8, text: &str) -> Result<T, CursorError> {
    decode_within(version, text, CURSOR_TEXT_BYTES_MAX)
}

/// Parses a cursor of a kind that has its own limit.
pub fn decode_within<T: DeserializeOwned>(
    version: u8,
    text: &str,
    text_bytes_max: usize,
) -> Result<T, CursorError> {
    let wrong = |why| CursorError { why };
    let (found, content) = sealed_text::decode(text, text_bytes_max).map_err(wrong)?;
    if found != version {
        return Err(wrong(match (found, version) {
            (EVENTUAL_WATCH, WATCH | WATCH_IN_UNITS)
            | (WATCH | WATCH_IN_UNITS | WATCH_WITH_FINISHES, EVENTUAL_WATCH) => {
                "it is from before a mode switch, or from another namespace: start a new watch"
            }
            _ => "it is from another kind or release",
        }));
    }
    let (cursor, rest) = postcard::take_from_bytes(&content)
        .map_err(|_error| wrong("its content cannot be read"))?;
    if !rest.is_empty() {
        return Err(wrong("its content cannot be read"));
    }
    Ok(cursor)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SCOPE: CursorScope =
        CursorScope { cluster: 7, namespace: NamespaceId(3), recorded_since: 0 };

    fn watch(vector: &SnapshotPosition) -> WatchCursor {
        WatchCursor { scope: SCOPE, at: vector.into(), parts: vec![], initial: None, late: vec![] }
    }

    proptest! {
        #[test]
        fn cursors_read_back_as_written(
            vector in proptest::collection::btree_map(0u64.., any::<u64>(), 0..20),
            edge: Vec<u8>, query: u64, parts: Vec<(u64, u64, u32)>,
        ) {
            let vector: SnapshotPosition = vector.into_iter().map(|(g, i)| (GroupId(g), i)).collect();
            let cursor = ScanCursor {
                scope: SCOPE, query, edge: edge.clone().into(), view: Some((&vector).into()),
            };
            let read = ScanCursor::decode(&cursor.encode(), SCOPE, query).unwrap();
            prop_assert_eq!(read.view.as_ref().and_then(DeltaEncodedVector::vector), Some(vector.clone()));
            prop_assert_eq!(read, cursor);
            let cursor = WatchCursor {
                parts: parts.into_iter().map(|(g, i, s)| (GroupId(g), i, s)).collect(),
                initial: Some((query, edge.into())),
                ..watch(&vector)
            };
            prop_assert_eq!(WatchCursor::decode(&cursor.encode(), SCOPE), Ok(cursor));
        }

        #[test]
        fn any_text_is_a_cursor_or_an_error(text: String) {
            drop(WatchCursor::decode(&text, SCOPE));
            drop(ScanCursor::decode(&text, SCOPE, 1));
        }

        #[test]
        fn any_sealed_bytes_are_a_cursor_or_an_error(body: Vec<u8>) {
            let mut bytes = vec![WATCH];
            bytes.extend(body);
            let text = sealed_text::encode(bytes);
            drop(WatchCursor::decode(&text, SCOPE).map(|cursor| cursor.at.vector()));
        }
    }

    #[test]
    fn watch_cursor_of_the_other_mode_names_the_switch() {
        for linearizable in [WATCH, WATCH_IN_UNITS] {
            for (from, to) in [(linearizable, EVENTUAL_WATCH), (EVENTUAL_WATCH, linearizable)] {
                let why = decode::<u8>(to, &encode(from, &0_u8)).unwrap_err().why;
                assert!(why.contains("mode switch"), "{why}");
            }
        }
    }

    #[test]
    fn foreign_or_altered_cursor_is_refused() {
        let vector: SnapshotPosition = [(GroupId(1), 900)].into();
        let text = watch(&vector).encode();
        let refused = |text: &str, scope| WatchCursor::decode(text, scope).unwrap_err().why;
        let elsewhere = CursorScope { cluster: 8, ..SCOPE };
        assert_eq!(refused(&text, elsewhere), "it is from another cluster");
        let elsewhere = CursorScope { namespace: NamespaceId(4), ..SCOPE };
        assert_eq!(refused(&text, elsewhere), "it is from another namespace");
        let why = ScanCursor::decode(&text, SCOPE, 0).unwrap_err().why;
        assert_eq!(why, "it is from another kind or release");
        for at in 0..text.len() {
            let mut bytes = text.clone().into_bytes();
            bytes[at] = if bytes[at] == b'A' { b'B' } else { b'A' };
            let changed = String::from_utf8(bytes).unwrap();
            assert!(WatchCursor::decode(&changed, SCOPE).is_err(), "{changed} passes for {text}");
        }
        let scan = ScanCursor { scope: SCOPE, query: 5, edge: Bytes::new(), view: None }.encode();
        assert!(ScanCursor::decode(&scan, SCOPE, 5).is_ok());
        assert!(ScanCursor::decode(&scan, SCOPE, 6).is_err());
    }

    #[test]
    fn most_groups_and_the_longest_key_fit() {
        let groups = 1..=tetrarch_runtime::limits::FOUNDING_GROUPS_MAX;
        let vector: SnapshotPosition = groups.map(|g| (GroupId(g), u64::MAX >> 16)).collect();
        let edge = Bytes::from(vec![7; tetrarch_runtime::limits::KEY_BYTES_MAX + 9]);
        let cursor = WatchCursor { initial: Some((u64::MAX, edge)), ..watch(&vector) };
        let text = cursor.encode();
        assert!(text.len() <= CURSOR_TEXT_BYTES_MAX, "{}", text.len());
        assert_eq!(WatchCursor::decode(&text, SCOPE), Ok(cursor));
    }

    #[test]
    fn query_hash_depends_on_part_boundaries() {
        assert_ne!(query_hash(&[b"a", b"b"]), query_hash(&[b"ab", b""]));
        assert_eq!(query_hash(&[b"a", b"b"]), query_hash(&[b"a", b"b"]));
    }
}
