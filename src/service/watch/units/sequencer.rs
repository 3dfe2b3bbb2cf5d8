//! Decides what a watch in units reads and delivers next.
//!
//! A transaction is delivered at its deciding entry, once the position has passed all its intents, and its finishes are
//! skipped once the position has passed that entry. An entry thus waits only for earlier ones, and the oldest one for
//! none.
//!
//! Promises: the position stays a causal cut. A unit begins only when all its entries exist. Each step needs at most
//! one window. Pure.

use std::collections::BTreeMap;

use super::windows::{Next, Read, Stream, Windows};
use crate::causal_cut::lineage::SlotOwners;
use crate::causal_cut::txn_control_record;
use crate::cursor::{OpenUnit, SnapshotPosition};
use crate::watch::EndReason;
use crate::watch::position::Position;
use tetrarch_model::control_record::{DecidedPart, TxnControlRecord};
use tetrarch_model::{GroupId, Slot};
use tetrarch_placement::Catalog;
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_storage::state::Change;

/// What the watch must do before its next step.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Add a window.
    Read(Read),
    /// Deliver changes of the open unit, and report each to [`Sequencer::delivered`].
    Deliver(GroupId, Vec<Change>),
    /// Tell the client that this unit is complete.
    Close(OpenUnit),
    /// Nothing.
    Advanced,
    /// Wait for a notification.
    Wait,
    End(EndReason),
}

/// The order in which a watch takes the entries of its groups.
#[derive(Debug, Default)]
pub(super) struct Sequencer {
    groups: Vec<GroupId>,
    owners: SlotOwners,
    /// Also has the children that the watch is about to enter.
    logs: BTreeMap<GroupId, Log>,
    unit: Option<Unit>,
    /// The place of the group that is looked at first.
    turn: usize,
}

/// What is known of a group's entries after the position.
#[derive(Debug, Default)]
struct Log {
    /// The last entry that may concern the watch.
    known: u64,
    /// The entries up to this one have no control record.
    unmarked: u64,
    /// The control record of the entry after that, if it was read.
    mark: Option<TxnControlRecord>,
}

#[derive(Debug)]
struct Unit {
    open: OpenUnit,
    /// The parts with finishes that are not found yet; `None` until the control record of the head is known.
    parts: Option<Vec<Part>>,
    /// The entries so far, ascending.
    entries: Vec<(GroupId, u64)>,
    /// The number of those that were given to the watch.
    taken: usize,
}

#[derive(Debug)]
struct Part {
    /// Where the search goes on.
    read: Read,
    intent: u64,
    missing: u8,
}

impl Sequencer {
    /// Begins within the unit of a cursor, if it has one. `late` completes an initial state.
    pub(super) fn new(open: Option<OpenUnit>, late: Vec<(GroupId, u64)>, at: &Position) -> Self {
        let mut sequencer = Self::default();
        match open {
            Some(OpenUnit { head: Some(group), done }) => sequencer.open(group, done, at),
            Some(open) => {
                sequencer.unit =
                    Some(Unit { open, parts: Some(Vec::new()), entries: late, taken: 0 });
            }
            None => {}
        }
        sequencer
    }

    /// Sets the groups of the watch, at its start and after a resharding.
    pub(super) fn set_groups(&mut self, catalog: &Catalog, groups: &[GroupId]) {
        self.logs.retain(|group, _| groups.contains(group) || Some(group) > groups.last());
        (self.groups, self.owners) = (groups.to_vec(), SlotOwners::of(catalog, groups));
    }

    /// Returns the unit that is being delivered, or whose entries are being searched.
    pub(super) fn open_unit(&self) -> Option<OpenUnit> {
        self.unit.as_ref().map(|unit| unit.open)
    }

    /// Notes that the entries of a group up to this one may concern the watch.
    pub(super) fn note(&mut self, group: GroupId, index: u64) {
        let log = self.logs.entry(group).or_default();
        log.known = log.known.max(index);
    }

    /// Moves the idle groups to a vector up to which all notifications are noted.
    pub(super) fn skip_idle(&self, position: &mut Position, noted: &SnapshotPosition) {
        // The position is the view of the initial state.
        if self.open_unit().is_some_and(|open| open.head.is_none()) {
            return;
        }
        for group in &self.groups {
            if self.is_idle(*group, position) {
                position.reach(*group, noted.get(group).copied().unwrap_or(0));
            }
        }
    }

    /// Notes that the client has got a change of the open unit.
    pub(super) fn delivered(&mut self, group: GroupId, index: u64, seq: u32) {
        self.unit.as_mut().expect("a change belongs to a unit").open.done =
            Some((group, index, seq));
    }

    /// Offers again the changes that the client has not got.
    pub(super) fn rewind(&mut self) {
        if let Some(unit) = &mut self.unit {
            unit.taken = 0;
        }
    }

    pub(super) fn step(&mut self, position: &mut Position, windows: &Windows) -> Step {
        // An `Err` is the step that comes first.
        let (Ok(step) | Err(step)) = match self.unit.take() {
            None => self.advance_any(position, windows),
            Some(mut unit) => {
                let step = self.continue_unit(&mut unit, position, windows);
                self.unit = (!matches!(step, Ok(Step::Close(_)))).then_some(unit);
                step
            }
        };
        step
    }

    fn known(&self, group: GroupId) -> u64 {
        self.logs.get(&group).map_or(0, |log| log.known)
    }

    fn is_idle(&self, group: GroupId, position: &Position) -> bool {
        position.of_group(group) >= self.known(group)
    }

    /// Advances in the next group that can. A group keeps its turn while it needs a read.
    fn advance_any(&mut self, position: &mut Position, windows: &Windows) -> Result<Step, Step> {
        for _ in 0..self.groups.len() {
            self.turn %= self.groups.len();
            let group = *self.groups.get(self.turn).expect("a remainder is below the length");
            let has_advanced =
                !self.is_idle(group, position) && self.advance(group, position, windows)?;
            self.turn += 1;
            if has_advanced {
                return Ok(Step::Advanced);
            }
        }
        Ok(Step::Wait)
    }

    /// Passes entries of a group, or opens a unit. Returns false if the next entry waits for another group.
    fn advance(
        &mut self,
        group: GroupId,
        position: &mut Position,
        windows: &Windows,
    ) -> Result<bool, Step> {
        let after = position.of_group(group);
        let unmarked = self.find_control_record(group, after, windows)?;
        match self.control_record_after(group, after) {
            None => match first(windows, Read { group, stream: Stream::Keys, after })? {
                Next::Entry(index, _) if index <= unmarked => {
                    position.reach(group, index - 1);
                    self.open(group, None, position);
                }
                Next::Entry(..) => position.reach(group, unmarked),
                Next::NoneUpTo(index) => position.reach(group, index.min(unmarked)),
            },
            Some(TxnControlRecord::Decided { parts, .. }) => {
                if !self.has_intents(group, parts, position)? {
                    return Ok(false);
                }
                self.open(group, None, position);
            }
            Some(TxnControlRecord::Finished { primary, decided_at, .. }) => {
                let decided_at = decided_at.ok_or(Step::End(EndReason::HistoryOff))?;
                if position.of_group(self.owner(*primary)?) < decided_at {
                    return Ok(false);
                }
                position.reach(group, after + 1);
            }
        }
        Ok(true)
    }

    /// Finds out whether the entry after an index has a control record. Returns the index up to which none has.
    fn find_control_record(
        &mut self,
        group: GroupId,
        after: u64,
        windows: &Windows,
    ) -> Result<u64, Step> {
        let log = self.logs.entry(group).or_default();
        if log.unmarked < after || (log.unmarked == after && log.mark.is_none()) {
            let (index, mark) =
                next_control_record(windows, Read { group, stream: Stream::Marks, after })?;
            log.unmarked = index - u64::from(mark.is_some());
            log.mark = mark;
        }
        Ok(log.unmarked)
    }

    /// Returns that control record.
    fn control_record_after(&self, group: GroupId, after: u64) -> Option<&TxnControlRecord> {
        self.logs.get(&group).filter(|log| log.unmarked == after)?.mark.as_ref()
    }

    fn owner(&self, slot: Slot) -> Result<GroupId, Step> {
        self.owners.group(slot).ok_or(Step::End(EndReason::HistoryTrimmed))
    }

    /// Returns whether the position has passed the intents of the next entry of a group, apart from its own.
    fn has_intents(
        &self,
        primary: GroupId,
        parts: &[DecidedPart],
        at: &Position,
    ) -> Result<bool, Step> {
        for part in parts {
            let group = self.owner(part.slot)?;
            if at.of_group(group) + u64::from(group == primary) < part.intent {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Opens the unit of the next entry of a group.
    fn open(&mut self, group: GroupId, done: Option<(GroupId, u64, u32)>, position: &Position) {
        let index = position.of_group(group).saturating_add(1);
        self.note(group, index);
        let open = OpenUnit { head: Some(group), done };
        self.unit = Some(Unit { open, parts: None, entries: vec![(group, index)], taken: 0 });
    }

    fn continue_unit(
        &mut self,
        unit: &mut Unit,
        position: &mut Position,
        windows: &Windows,
    ) -> Result<Step, Step> {
        if let Some(head) = unit.open.head.filter(|_| unit.parts.is_none()) {
            unit.parts = Some(self.parts_of(head, position, windows)?);
        }
        for part in unit.parts.iter_mut().flatten() {
            // An idle group moves on while the unit waits, and no window is kept behind the position.
            part.read.after = part.read.after.max(position.of_group(part.read.group));
            while part.missing > 0 {
                let entry = (part.read.group, self.next_finish(part, windows)?);
                let place = unit.entries.partition_point(|other| *other < entry);
                unit.entries.insert(place, entry);
                part.missing -= 1;
            }
        }
        let done = unit.open.done;
        while let Some(&(group, index)) = unit.entries.get(unit.taken) {
            let is_new = |seq: u32| Some((group, index, seq)) > done;
            let read = Read { group, stream: Stream::Keys, after: index - 1 };
            let next = if is_new(u32::MAX) { Some(first(windows, read)?) } else { None };
            unit.taken += 1;
            if let Some(Next::Entry(found, changes)) = next
                && found == index
            {
                let new = changes.iter().filter(|change| is_new(change.seq));
                return Ok(Step::Deliver(group, new.cloned().collect()));
            }
        }
        if let Some(head) = unit.open.head {
            position.reach(head, position.of_group(head) + 1);
        }
        Ok(Step::Close(unit.open))
    }

    /// Returns the parts that the next entry of a group has decided.
    fn parts_of(
        &mut self,
        head: GroupId,
        at: &Position,
        windows: &Windows,
    ) -> Result<Vec<Part>, Step> {
        self.find_control_record(head, at.of_group(head), windows)?;
        let parts = match self.control_record_after(head, at.of_group(head)) {
            None => return Ok(Vec::new()),
            Some(TxnControlRecord::Decided { parts, .. })
                if self.has_intents(head, parts, at)? =>
            {
                parts
            }
            // Only a forged cursor names such a unit.
            Some(_) => return Err(Step::End(EndReason::Broken)),
        };
        let search = |part: &DecidedPart| {
            self.owner(part.slot).map(|group| Part {
                read: Read { group, stream: Stream::Marks, after: at.of_group(group) },
                intent: part.intent,
                missing: part.finishes,
            })
        };
        parts.iter().skip(usize::from(planted::active(Bug::UnitEndsEarly))).map(search).collect()
    }

    /// Returns the index of the next finish of a part.
    fn next_finish(&self, part: &mut Part, windows: &Windows) -> Result<u64, Step> {
        while part.read.after < self.known(part.read.group) {
            let (index, mark) = next_control_record(windows, part.read)?;
            part.read.after = index;
            match mark {
                Some(TxnControlRecord::Finished { intent, is_recorded, .. })
                    if intent == part.intent =>
                {
                    return is_recorded.then_some(index).ok_or(Step::End(EndReason::HistoryOff));
                }
                // The intent has ended before the position.
                Some(mark) if mark.open_from() > part.intent => {
                    return Err(Step::End(EndReason::Broken));
                }
                _ => {}
            }
        }
        // The coordinator or a resolver will finish it.
        Err(Step::Wait)
    }
}

fn first(windows: &Windows, read: Read) -> Result<Next<'_>, Step> {
    windows.find(read).ok_or(Step::Read(read))
}

/// Returns the next mark and its index, or an index up to which there is none.
fn next_control_record(
    windows: &Windows,
    read: Read,
) -> Result<(u64, Option<TxnControlRecord>), Step> {
    match first(windows, read)? {
        Next::NoneUpTo(index) => Ok((index, None)),
        Next::Entry(index, changes) => match changes.first().map(txn_control_record) {
            Some(Ok(mark)) => Ok((index, Some(mark))),
            _ => Err(Step::End(EndReason::Broken)),
        },
    }
}
