//! The highest revision or fencing token of a cluster that was restored itself.
//!
//! Why it exists: a restore counts on from the clock ([`tetrarch_model::floor`]). If that clock or the one
//! of an earlier restore is wrong, only the backup can tell which numbers were given out.

use bytes::Bytes;

use tetrarch_model::floor::{FLOOR_MIN, IndexOffset, time_of_floor};
use tetrarch_model::rows::{DATA, FIGURES, OFFSET_KEY};
use tetrarch_model::{CodecError, NamespaceUsage, Row};
use tetrarch_placement::Layout;

use super::Manifest;
use crate::id::{is_of_future, time_text};
use crate::limits::CLOCK_ERROR_S;

/// Collects the highest number of a group.
#[derive(Debug, Default)]
pub(crate) struct HighestRevision {
    offset: IndexOffset,
    highest: u64,
}

impl HighestRevision {
    /// Adds a row of a group. Its offset and its counters also cover locks and deleted keys.
    pub(crate) fn add_row(&mut self, key: &[u8], value: &Bytes) -> Result<(), CodecError> {
        if key == OFFSET_KEY {
            self.offset = IndexOffset::decode(value)?;
        } else if key.first() == Some(&FIGURES) {
            self.highest = self.highest.max(NamespaceUsage::decode(value)?.counter);
        }
        Ok(())
    }

    /// Adds the row of a recorded change.
    pub(crate) fn add_change(&mut self, key: &[u8], value: &Bytes) -> Result<(), CodecError> {
        if key.first() == Some(&DATA) {
            let row = Row::decode(value)?;
            self.highest = self.highest.max(row.write_index).max(row.revision);
        }
        Ok(())
    }

    /// Returns the highest number up to a log index; `None` if every floor is above it.
    pub(crate) fn at(&self, index: u64) -> Option<u64> {
        Some(self.highest.max(self.offset.number(index))).filter(|number| *number >= FLOOR_MIN)
    }
}

impl Manifest {
    /// Returns the number that the floor of a restore must exceed.
    pub fn highest_revision(&self) -> u64 {
        let rows = self.groups.iter().map(|group| group.highest_revision);
        let changes = self.changes.iter().map(|changes| changes.highest_revision);
        rows.chain(changes).flatten().max().unwrap_or(0)
    }

    /// Lets the namespaces with the layout `etcd` have short floors above a revision. Without this, those in a backup
    /// of release 0.3.0 get long ones, since that release may have restored it before.
    pub(crate) fn raise_etcd_floors(&mut self, revision: u64) {
        let of_all = self.highest_revision();
        let has_short_floor =
            |layout: &str| Layout::named(layout).is_some_and(Layout::is_unpartitioned_etcd);
        for namespace in self.namespaces.iter_mut().filter(|one| has_short_floor(&one.layout)) {
            namespace.revision_floor =
                Some(namespace.revision_floor.unwrap_or(of_all).max(revision));
        }
    }

    /// Returns a warning if the floor that a cluster has chosen for this backup is not the true time.
    /// `now_ms` is the clock of the command.
    pub fn floor_warning(&self, floor: u64, now_ms: u64) -> Option<String> {
        let floor_ms = time_of_floor(floor);
        let reason = if is_of_future(&self.id, floor_ms) {
            "before the backup was made"
        } else if floor_ms.abs_diff(now_ms) / 1_000 > CLOCK_ERROR_S.unsigned_abs() {
            "not the time of this machine"
        } else {
            return None;
        };
        Some(format!(
            "revisions and fencing tokens begin at {floor}, which stands for {} and is {reason}. They \
             are above all that the backup knows, but another restore of it may have higher ones or \
             get lower ones: check the clocks of the nodes",
            time_text(floor_ms)
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tetrarch_model::rows::usage_key;
    use tetrarch_model::{NamespaceId, data_key};

    #[test]
    fn a_manifest_tells_its_highest_revision_and_a_wrong_floor() {
        let group = |highest: Option<u64>| {
            serde_json::json!({"group": 1, "applied": 9, "highest_revision": highest, "rows": 0,
                "digest": 0, "keys": [], "leases": []})
        };
        let manifest: Manifest = serde_json::from_value(serde_json::json!({
            "format": 1, "id": "2026-12-24T061500.000Z-0000", "release": "0", "namespaces": [],
            "groups": [group(Some(FLOOR_MIN)), group(None)], "eventual": [], "late_leases": [],
        }))
        .unwrap();
        assert_eq!(manifest.highest_revision(), FLOOR_MIN);
        let (made_ms, day_ms) = (1_798_092_900_000, 86_400_000);
        let warning = |floor_ms: u64, now_ms| manifest.floor_warning(floor_ms * 1_000, now_ms);
        assert_eq!(warning(made_ms + day_ms, made_ms + day_ms + 900), None);
        assert!(warning(made_ms - day_ms, made_ms - day_ms).unwrap().contains("before the backup"));
        assert!(warning(made_ms + day_ms, made_ms).unwrap().contains("this machine"));
    }

    #[test]
    fn offsets_counters_and_changes_raise_the_highest_revision() {
        let (mut highest, namespace) = (HighestRevision::default(), NamespaceId(1));
        let usage = |counter| NamespaceUsage { counter, ..NamespaceUsage::default() }.encode();
        highest.add_row(&usage_key(namespace), &usage(5_000)).unwrap();
        assert_eq!(highest.at(900), None);
        highest.add_row(OFFSET_KEY, &IndexOffset(FLOOR_MIN).encode()).unwrap();
        assert_eq!(highest.at(900), Some(FLOOR_MIN + 900));
        highest.add_row(&usage_key(namespace), &usage(FLOOR_MIN + 5_000)).unwrap();
        assert_eq!(highest.at(900), Some(FLOOR_MIN + 5_000));
        let row = Row {
            created: 1,
            write_index: 2 * FLOOR_MIN,
            revision: 1,
            version: 1,
            modified_ms: 0,
            lease: None,
            etcd_lease: None,
            content_type: None,
            value: Bytes::new(),
        };
        highest.add_change(&data_key(namespace, b"k"), &row.encode()).unwrap();
        assert_eq!(highest.at(900), Some(2 * FLOOR_MIN));
    }
}
