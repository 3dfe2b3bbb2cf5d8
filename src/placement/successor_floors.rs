//! Makes fencing tokens, revisions and ETags rise from a namespace to its successor under the same name.
//!
//! These numbers are log indexes. A namespace that is created again, or switched back to the linearizable mode, has its
//! keys in other groups, with unrelated indexes. So it gets a [floor](tetrarch_model::floor), as a restored one does:
//! the time of the request in microseconds.
//!
//! If that time is wrong, or an earlier one was, the floor comes from [`HighestNumber`] instead. That is one bound for
//! the whole cluster, since namespaces with a floor share the offset of a group. So a deleted name needs no entry.
//!
//! Relies on: a group commits fewer than 100,000 entries a second on average, and on `generations` to tell a successor.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::catalog::{Catalog, Layout, Mode, NamespaceEntry};
use super::feature::Feature;
use super::floors::{Floor, id_of_deleted};
use tetrarch_model::NamespaceId;
use tetrarch_model::floor::{
    FLOOR_MARGIN, FLOOR_MAX, FLOOR_MIN, SHORT_REVISION_MAX, etag_floor, floor_above,
    short_floor_above, time_of_floor,
};
use tetrarch_runtime::planted::{self, Bug};

/// The most entries that a group commits in a millisecond, on average. The clock's floors grow ten times as fast.
const ENTRIES_PER_MS: u64 = 100;

/// How far the times of two requests may differ from their true distance, in milliseconds.
const CLOCK_ERROR_MS: u64 = 1_000;

/// A bound of all numbers that the groups had given out above a floor at some time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HighestNumber {
    /// The bound; 0 if there never was a floor.
    number: u64,
    /// The time, in milliseconds since 1970.
    at_ms: u64,
}

impl HighestNumber {
    /// Returns the bound at a later moment, which a corrected clock can give an earlier time.
    fn at(self, now_ms: u64) -> u64 {
        let elapsed_ms = self.at_ms.abs_diff(now_ms).saturating_add(CLOCK_ERROR_MS);
        self.number + elapsed_ms.saturating_mul(ENTRIES_PER_MS).min(FLOOR_MARGIN)
    }

    /// Includes a floor that is given out now.
    fn include(&mut self, floor: u64, now_ms: u64) {
        if floor > self.number {
            *self = Self { number: floor.max(self.at(now_ms)), at_ms: now_ms };
        }
    }
}

/// Returns the highest number from which the groups count because of these floors.
fn highest_of(floors: &BTreeMap<NamespaceId, Floor>) -> u64 {
    floors.values().map(|floor| etag_floor(floor.number)).max().unwrap_or(0)
}

impl Catalog {
    /// Returns a floor above all fencing tokens that this cluster has given out until now.
    pub fn next_floor(&self, now_ms: u64) -> u64 {
        let by_clock = Some(now_ms.saturating_mul(1_000)).filter(|floor| *floor <= FLOOR_MAX);
        self.highest_number.at(now_ms).max(by_clock.unwrap_or(0)).clamp(FLOOR_MIN, FLOOR_MAX)
    }

    /// Gives a floor to the successors among the namespaces that the last change has added, from the id `first` on.
    pub(super) fn give_successors_floors(
        &mut self,
        first: NamespaceId,
        floors_before: &BTreeMap<NamespaceId, Floor>,
        now_ms: u64,
    ) {
        if !self.allows(Feature::SuccessorFloors) || planted::active(Bug::SuccessorLacksFloor) {
            return;
        }
        // A floor from a recovery or an older format, which was given out at an unknown time.
        let earlier = highest_of(floors_before);
        if earlier > self.highest_number.number {
            self.highest_number.include(floor_above(earlier, now_ms).unwrap_or(FLOOR_MAX), now_ms);
        }
        let long_floor = self.next_floor(now_ms);
        for (name, entry) in &self.namespaces {
            let entry = entry.hidden().unwrap_or(entry);
            if entry.id < first || !self.needs_successor_floor(name, entry) {
                continue;
            }
            let deleted = floors_before.get(&id_of_deleted(name)).map_or(0, |floor| floor.number);
            let number = floor_in_layout(entry.layout, long_floor, deleted);
            let floor = self.floors.entry(entry.id).or_insert(Floor { number, epoch: 0 });
            floor.number = floor.number.max(number);
            self.highest_number.include(long_floor, now_ms);
        }
        self.highest_number.include(highest_of(&self.floors), now_ms);
    }

    /// A restore chooses its floor when it starts to write.
    fn needs_successor_floor(&self, name: &str, entry: &NamespaceEntry) -> bool {
        entry.mode == Mode::Linearizable
            && self.is_successor(entry.id)
            && self.restore_of(name).is_none()
    }
}

/// Returns the floor of a new namespace. `deleted` is that of the last namespace of etcd's API with its name.
fn floor_in_layout(layout: Layout, long_floor: u64, deleted: u64) -> u64 {
    if !layout.is_unpartitioned_etcd() {
        return long_floor;
    }
    // Creating a namespace again is the only way back to the 14 digits that some clients of etcd need.
    let known = if deleted < SHORT_REVISION_MAX { deleted } else { 0 };
    short_floor_above(known, time_of_floor(long_floor)).unwrap_or(long_floor)
}

#[cfg(test)]
mod tests;
