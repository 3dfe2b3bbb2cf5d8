//! Names the keys and locks that a damaged checkpoint has cost, by namespace.

use std::fmt;

use data_encoding::HEXLOWER;
use serde::Serialize;

use super::doubts::{Certainty, Doubts, OlderRange};
use super::ranges::{self, KeyRange};
use tetrarch_model::eventual::rows::split_cell_key;
use tetrarch_model::{GroupId, rows};
use tetrarch_placement::{Catalog, Mode};

/// Most uncertain keys that the text names; the JSON has all.
const UNCERTAIN_SHOWN_MAX: usize = 20;

/// What is missing because blocks of a checkpoint cannot be read.
#[derive(Clone, Debug, Default, Serialize)]
pub struct LostKeys {
    /// The ranges that are lost. A key in them is there only if a later write has replaced it.
    pub ranges: Vec<LostRange>,
    /// The keys and locks whose state is not certain, since it depended on something that is lost.
    pub uncertain: Vec<UncertainKey>,
    /// Whether idempotency records may be lost, so that a repeated request may take effect again.
    pub idempotency_records: bool,
    /// Whether leases may be lost. Their keys are removed, and named among the uncertain ones.
    pub leases: bool,
    /// Whether every acknowledged write of another key is certain to be there.
    pub are_others_complete: bool,
    /// In a group: every acknowledged write of another key up to this log index is there.
    pub others_complete_to: Option<u64>,
}

/// A range of the keys or the locks of a namespace. In a group it means those that the group has.
#[derive(Clone, Debug, Serialize)]
pub struct LostRange {
    /// The namespace.
    pub namespace: String,
    /// `keys` or `locks`.
    pub kind: &'static str,
    /// Its beginning; `None` for that of the namespace.
    pub from: Option<KeyBound>,
    /// Its end; `None` for that of the namespace.
    pub to: Option<KeyBound>,
    /// The replica whose older values the range has instead, if any.
    pub older_values: Option<OlderValues>,
}

/// An end of a range.
#[derive(Clone, Debug, Serialize)]
pub struct KeyBound {
    /// The key.
    #[serde(flatten)]
    pub name: KeyName,
    /// Whether the key belongs to the range.
    pub included: bool,
}

/// A key, or the name of a lock.
#[derive(Clone, Debug, Serialize)]
pub struct KeyName {
    /// As text; `None` if it is not UTF-8.
    pub key: Option<String>,
    /// As hexadecimal digits.
    pub key_hex: String,
}

/// A replica that lacks the last writes.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct OlderValues {
    /// Its node.
    pub node: u64,
    /// In a group: every acknowledged write up to this log index is there.
    pub complete_to: Option<u64>,
}

/// A key or a lock whose state is not certain.
#[derive(Clone, Debug, Serialize)]
pub struct UncertainKey {
    /// The namespace.
    pub namespace: String,
    /// `key` or `lock`.
    pub kind: &'static str,
    /// The key.
    #[serde(flatten)]
    pub name: KeyName,
}

/// Returns the key in a row key at an end of a range, and whether the end lies behind that key.
type Position<'a> = &'a dyn Fn(&[u8]) -> Option<(KeyName, bool)>;

impl LostKeys {
    /// Describes the doubts of a group; `None` if clients have lost nothing.
    pub(crate) fn of_group(catalog: &Catalog, group: GroupId, doubts: &Doubts) -> Option<Self> {
        let leases = group != GroupId::SYSTEM && doubts.touches(&ranges::of_kind(rows::LEASE));
        let mut lost =
            Self { idempotency_records: doubts.lacks_records, leases, ..Self::default() };
        for (name, entry) in &catalog.namespaces {
            let is_here = catalog.groups_of(entry).contains(&group);
            if entry.mode != Mode::Linearizable || !is_here {
                continue;
            }
            for (kind, one, several) in [(rows::DATA, "key", "keys"), (rows::LOCK, "lock", "locks")]
            {
                let (from, to) = rows::namespace_rows(kind, entry.id);
                let (all, prefix) = (from.clone()..to, from.len());
                let position = |row: &[u8]| {
                    let key = row.get(prefix..)?;
                    let before = key.strip_suffix(&[0]);
                    Some((KeyName::of(before.unwrap_or(key)), before.is_some()))
                };
                lost.add_ranges((name, several), &all, doubts, &position);
                let is_uncertain = |(key, mark): &(&bytes::Bytes, &Certainty)| match mark {
                    Certainty::Known => false,
                    Certainty::Uncertain => true,
                    Certainty::Lost => !doubts.is_in_lost(key),
                };
                for (key, _) in doubts.marks.range(all).filter(is_uncertain) {
                    let key = KeyName::of(key.get(prefix..).unwrap_or_default());
                    lost.uncertain.push(UncertainKey {
                        namespace: name.clone(),
                        kind: one,
                        name: key,
                    });
                }
            }
        }
        lost.if_any()
    }

    /// Describes the lost cells of an eventual namespace; `None` if there are none.
    pub(crate) fn of_shard(name: &str, doubts: &Doubts) -> Option<Self> {
        let position = |row: &[u8]| {
            if let Some((key, _field)) = split_cell_key(row) {
                return Some((KeyName::of(&key), false));
            }
            // Behind a cell, behind all cells of a key, or before them.
            let behind_key = row.strip_suffix(&[0, 2]);
            let with_field = |key: &[u8]| [key, &[0, 1, 0, 0, 0]].concat();
            let behind = row.strip_suffix(&[0]).and_then(split_cell_key);
            let behind = behind.or_else(|| split_cell_key(&with_field(behind_key?)));
            let is_behind = behind.is_some();
            let (key, _field) = behind.or_else(|| split_cell_key(&with_field(row)))?;
            Some((KeyName::of(&key), is_behind))
        };
        let mut lost = Self { idempotency_records: doubts.lacks_records, ..Self::default() };
        lost.add_ranges(
            (name, "keys"),
            &tetrarch_model::eventual::rows::all_cells(),
            doubts,
            &position,
        );
        lost.if_any()
    }

    fn add_ranges(
        &mut self,
        (namespace, kind): (&str, &'static str),
        all: &KeyRange,
        doubts: &Doubts,
        position: Position<'_>,
    ) {
        let older = doubts.older.iter().map(|OlderRange { range, node, index }| {
            (range, Some(OlderValues { node: node.0, complete_to: *index }))
        });
        for (range, older_values) in doubts.lost.iter().map(|range| (range, None)).chain(older) {
            for range in ranges::within(std::slice::from_ref(range), all) {
                let from = position(&range.start).filter(|_| range.start > all.start);
                let to = position(&range.end).filter(|_| range.end < all.end);
                self.ranges.push(LostRange {
                    namespace: namespace.to_owned(),
                    kind,
                    from: from.map(|(name, is_behind)| KeyBound { name, included: !is_behind }),
                    to: to.map(|(name, included)| KeyBound { name, included }),
                    older_values,
                });
            }
        }
    }

    /// Returns whether a key or a lock is lost or uncertain.
    pub fn has_keys(&self) -> bool {
        !self.ranges.is_empty() || !self.uncertain.is_empty()
    }

    fn if_any(self) -> Option<Self> {
        (self.has_keys() || self.idempotency_records || self.leases).then_some(self)
    }
}

impl KeyName {
    pub(crate) fn of(key: &[u8]) -> Self {
        Self {
            key: std::str::from_utf8(key).ok().map(str::to_owned),
            key_hex: HEXLOWER.encode(key),
        }
    }
}

impl fmt::Display for KeyName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.key {
            Some(key) => write!(f, "{key:?}"),
            None => write!(f, "0x{}", self.key_hex),
        }
    }
}

impl fmt::Display for LostRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "namespace {}: the {} ", self.namespace, self.kind)?;
        match &self.from {
            None => f.write_str("from the first")?,
            Some(KeyBound { name, included: true }) => write!(f, "from {name}")?,
            Some(KeyBound { name, included: false }) => write!(f, "after {name}")?,
        }
        match &self.to {
            None => f.write_str(" to the last")?,
            Some(KeyBound { name, included: true }) => write!(f, " to {name}")?,
            Some(KeyBound { name, included: false }) => write!(f, " to before {name}")?,
        }
        let Some(OlderValues { node, complete_to }) = self.older_values else {
            return f.write_str(" ARE LOST, unless they were written again");
        };
        write!(f, " may have the older values of node {node}")?;
        complete_to.map_or(Ok(()), |index| write!(f, ", from index {index}"))
    }
}

/// Writes an indented line for each finding, each after a line break.
impl fmt::Display for LostKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.ranges.iter().try_for_each(|range| write!(f, "\n  {range}"))?;
        for UncertainKey { namespace, kind, name } in
            self.uncertain.iter().take(UNCERTAIN_SHOWN_MAX)
        {
            write!(
                f,
                "\n  namespace {namespace}: check the {kind} {name}: it depended on lost data"
            )?;
        }
        if let Some(more @ 1..) = self.uncertain.len().checked_sub(UNCERTAIN_SHOWN_MAX) {
            write!(f, "\n  check {more} more keys or locks, which --json lists")?;
        }
        if self.leases {
            f.write_str(
                "\n  leases may be lost: their keys are removed, and their locks released",
            )?;
        }
        if self.idempotency_records {
            f.write_str(
                "\n  idempotency records may be lost: a retried request may take effect again",
            )?;
        }
        Ok(())
    }
}
