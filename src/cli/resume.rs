//! Which records a resumed import skips.
//!
//! A *record* is one key and its value in the input. The *journal*, a file that the import writes, has the hash of each
//! key's last acknowledged record. A key may have several records, the input may have been corrected since, and an
//! import that was killed has made writes that its journal lacks.
//!
//! Promises: only the first records of a key are skipped, never one after a record that is written. A key's last
//! record is skipped only if the journal proves that no other record was written after it.

use std::collections::{HashMap, HashSet};

use super::journal::{self, Acked, RecordHash};
use super::records::Record;

/// What a look at the whole input has shown of a key in the journal.
#[derive(Clone, Copy, Debug, Default)]
struct KeyRecords {
    count: u64,
    /// The number of records that equal the acknowledged one.
    matches: u64,
    /// The position of the last of those among the key's records, from 1.
    last_match: u64,
}

impl KeyRecords {
    /// Returns how many of the records are skipped. In doubt that is all but the last: writing the last one again never
    /// brings back an older value.
    fn skipped(self, is_journal_complete: bool) -> u64 {
        let may_be_overwritten = self.count > 1 && !is_journal_complete;
        if self.matches != 1 || may_be_overwritten { self.count - 1 } else { self.last_match }
    }
}

/// The records that are still to be skipped.
#[derive(Debug)]
enum Skips {
    /// Of an input that is read only once: a key's first record, if it is the acknowledged one.
    FirstRecords(Acked),
    /// How many more records of each key are skipped.
    Counted(HashMap<Vec<u8>, u64>),
}

/// Selects the records to write, in the order of the input.
#[derive(Debug)]
pub(super) struct Resume {
    skips: Skips,
    /// The hashes of the keys so far.
    seen: HashSet<u64>,
}

impl Resume {
    /// For an input that is read only once. A key with several records is written again from its first one.
    pub(super) fn of_stream(acked: Acked) -> Self {
        Self { skips: Skips::FirstRecords(acked), seen: HashSet::new() }
    }

    /// For an input that can be read twice; `records` is its first reading.
    pub(super) fn of_file(
        acked: &Acked,
        is_journal_complete: bool,
        records: impl Iterator<Item = Record>,
    ) -> Self {
        let mut keys: HashMap<&[u8], KeyRecords> = HashMap::new();
        for record in records {
            let Some((key, hash)) = acked.get_key_value(&record.key[..]) else { continue };
            let found = keys.entry(key.as_slice()).or_default();
            found.count += 1;
            if RecordHash::of(&record) == *hash {
                found.matches += 1;
                found.last_match = found.count;
            }
        }
        let counts =
            keys.into_iter().map(|(key, found)| (key.to_vec(), found.skipped(is_journal_complete)));
        Self { skips: Skips::Counted(counts.collect()), seen: HashSet::new() }
    }

    /// Takes the next record of the input, and returns it unless it is skipped.
    pub(super) fn select(&mut self, record: Record) -> Option<Record> {
        let has_earlier = !self.seen.insert(journal::hash(&record.key));
        let is_in_journal = match &self.skips {
            Skips::FirstRecords(acked) => acked.contains_key(&record.key[..]),
            Skips::Counted(counts) => counts.contains_key(&record.key[..]),
        };
        let is_skipped = match &mut self.skips {
            Skips::FirstRecords(acked) => {
                acked.remove(&record.key[..]) == Some(RecordHash::of(&record))
            }
            Skips::Counted(counts) => match counts.get_mut(&record.key[..]) {
                None | Some(0) => false,
                Some(left) => {
                    *left -= 1;
                    true
                }
            },
        };
        (!is_skipped).then_some(Record { has_earlier, is_in_journal, ..record })
    }
}

#[cfg(test)]
mod tests;
