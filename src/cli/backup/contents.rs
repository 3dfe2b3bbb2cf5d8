//! Says how much data a backup or a restore has.
//!
//! Eventual namespaces are given by the size of their exports: these have writes, and only a replica that
//! merges them knows the keys.

use std::collections::BTreeSet;
use std::fmt;

use indicatif::HumanBytes;
use serde::Serialize;

use tetrarch_backup::{EventualExport, Manifest, Part};

/// The amount of data in namespaces of both modes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Contents {
    /// The keys of the linearizable namespaces.
    linearizable_keys: u64,
    /// Whether that number is exact; otherwise it is an upper bound.
    exact: bool,
    eventual_namespaces: usize,
    eventual_bytes: u64,
}

impl Contents {
    /// Returns what a manifest tells. One of release 0.2.0 counts keys and leases together.
    pub(super) fn of_backup(backup: &Manifest) -> Self {
        let rows = super::rows(backup);
        let exact = backup.keys.is_some() || rows == 0;
        Self { exact, ..Self::of_verified(backup, rows) }
    }

    /// Returns the contents of a backup in whose chunks there are this many keys.
    pub(super) fn of_verified(backup: &Manifest, keys: u64) -> Self {
        Self::new(backup.keys.unwrap_or(keys), backup.eventual.iter())
    }

    /// Returns the contents of a restore that has written this many linearizable keys.
    pub(super) fn of_restore(parts: &[Part<'_>], keys: u64) -> Self {
        let exports = parts.iter().flat_map(|part| {
            let all = part.manifest.eventual.iter();
            all.filter(|export| part.selection.contains_key(&export.namespace))
        });
        Self::new(keys, exports)
    }

    fn new<'a>(linearizable_keys: u64, exports: impl Iterator<Item = &'a EventualExport>) -> Self {
        let (mut names, mut eventual_bytes) = (BTreeSet::new(), 0);
        for export in exports {
            names.insert(&export.namespace);
            eventual_bytes += export.parts.iter().map(|part| part.bytes).sum::<u64>();
        }
        Self { linearizable_keys, exact: true, eventual_namespaces: names.len(), eventual_bytes }
    }
}

impl fmt::Display for Contents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { linearizable_keys: keys, exact, eventual_namespaces: count, .. } = *self;
        let bound = if exact { "" } else { "at most " };
        if count == 0 {
            return write!(f, "{bound}{keys} keys");
        }
        if keys > 0 {
            write!(f, "{bound}{keys} keys plus ")?;
        }
        let plural = if count == 1 { "" } else { "s" };
        write!(f, "{count} eventual namespace{plural} of {}", HumanBytes(self.eventual_bytes))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns a backup with 9 rows, and an export of 1 KiB for each name.
    fn backup(keys: Option<u64>, exports: &[&str]) -> Manifest {
        let export = |name| json!({"namespace": name, "parts": [{"sha256": "", "bytes": 1_024}]});
        let manifest = json!({
            "format": 1, "id": "b", "release": "0", "namespaces": [], "late_leases": [], "keys": keys,
            "groups": [{"group": 1, "applied": 1, "rows": 9, "digest": 0, "keys": [], "leases": []}],
            "eventual": exports.iter().map(export).collect::<Vec<_>>(),
        });
        serde_json::from_value(manifest).unwrap()
    }

    #[test]
    fn the_text_names_the_data_of_both_modes() {
        let text = |keys, exports: &[&str]| Contents::of_backup(&backup(keys, exports)).to_string();
        assert_eq!(text(Some(5), &[]), "5 keys");
        assert_eq!(text(None, &[]), "at most 9 keys");
        assert_eq!(text(Some(0), &["a", "a", "b"]), "2 eventual namespaces of 3.00 KiB");
        assert_eq!(text(Some(5), &["a"]), "5 keys plus 1 eventual namespace of 1.00 KiB");
    }

    #[test]
    fn a_restore_counts_only_the_chosen_namespaces() {
        let manifest = &backup(Some(5), &["a", "b"]);
        let part = Part { manifest, selection: [("b".to_owned(), "c".to_owned())].into() };
        assert_eq!(
            Contents::of_restore(&[part], 0).to_string(),
            "1 eventual namespace of 1.00 KiB"
        );
    }
}
