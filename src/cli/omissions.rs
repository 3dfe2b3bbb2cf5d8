//! The parts of an import's input that are not stored, and the notes that report them.
//!
//! Promises: each member is reported once, when it first occurs, so an endless input has its notes
//! too. Memory is bounded whatever names the members have.

use std::collections::{BTreeMap, BTreeSet};

use crate::limits::{IMPORT_MEMBER_NAME_CHARS, IMPORT_MEMBERS_SHOWN};

/// The reason for a member without a meaning.
pub(super) const UNKNOWN: &str = "it is unknown";

/// The name under which members beyond the limit are counted.
const OTHERS: &str = "(others)";

/// What a reader of records has left out so far.
#[derive(Debug, Default)]
pub(super) struct Omissions {
    /// The ignored members, each with the number of its occurrences.
    pub(super) members: BTreeMap<String, u64>,
    warnings: BTreeSet<&'static str>,
    /// The notes that have not been taken yet.
    notes: Vec<String>,
}

impl Omissions {
    /// Counts a member that is ignored.
    pub(super) fn ignore(&mut self, line: u64, name: &str, why: &str) {
        let name: String = name.chars().take(IMPORT_MEMBER_NAME_CHARS).collect();
        if let Some(count) = self.members.get_mut(&name) {
            *count += 1;
        } else if self.members.len() < IMPORT_MEMBERS_SHOWN {
            self.notes.push(format!("line {line}: the field \"{name}\" is ignored: {why}"));
            self.members.insert(name, 1);
        } else {
            *self.members.entry(OTHERS.to_owned()).or_default() += 1;
        }
    }

    /// Adds a warning, unless it was added before.
    pub(super) fn warn(&mut self, line: u64, text: &'static str) {
        if self.warnings.insert(text) {
            self.notes.push(format!("line {line}: {text}"));
        }
    }

    /// Returns the notes since the last call.
    pub(super) fn take_notes(&mut self) -> Vec<String> {
        std::mem::take(&mut self.notes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_reported_once_and_within_limits() {
        let mut omissions = Omissions::default();
        for line in 1..=1000 {
            omissions.ignore(line, "ttl", UNKNOWN);
            omissions.ignore(line, &format!("{line}{}", "x".repeat(1000)), UNKNOWN);
        }
        let notes = omissions.take_notes();
        assert_eq!(notes[0], "line 1: the field \"ttl\" is ignored: it is unknown");
        assert_eq!(notes.len(), IMPORT_MEMBERS_SHOWN);
        assert!(omissions.members.keys().all(|name| name.len() <= IMPORT_MEMBER_NAME_CHARS));
        assert_eq!((omissions.members["ttl"], omissions.members.values().sum()), (1000, 2000));
    }
}
