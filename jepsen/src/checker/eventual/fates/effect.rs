//! Computes from the history how many writes have no effect on the final state.
//!
//! Why it exists: a write whose value was replaced by a writer that had read it is not lost, unless
//! the replacing write is: then everything on which that builds is lost with it. For each key, the
//! writes without effect are all writes except the chain on which the final value builds.
//!
//! Promises: it returns bounds, which are equal if it is certain for each link of the chain whether
//! it holds. A link holds if nothing came between a writer's read and its write. If there are
//! rivals in between, it follows from their fates and from what their writers had read:
//!
//! - nothing builds on a lost write, and a replaced write is the parent of the only one whose
//!   writer can have read it;
//! - a rival whose writer had read the same, and that this write removed unseen, came first and had
//!   replaced it;
//! - what this write would have removed unseen if it had come first is lost to this write or to one
//!   with a lower id, since the lowest id of all writes that removed it is reported: rivals that
//!   are lost to higher ids came later;
//! - a write without context builds on what was there: on no rival that is lost.
//!
//! Relies on fates on which all nodes agree, which another check verifies.

use std::collections::{BTreeMap, BTreeSet};

use super::super::causality::Key;
use super::super::version_vector::Dot;
use crate::history::Kind;

/// The reported fate of a write, and the write to which it was lost.
pub(super) type ReportedFate<'a> = (&'a str, Option<&'a str>);

/// The minimum and maximum number of writes without effect, over all keys.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Bounds {
    pub(super) least: u64,
    pub(super) most: u64,
}

impl Bounds {
    /// Adds a key: its writes with their fates, the final write, and the values (by key) that are
    /// recorded as lost.
    pub(super) fn add<'f>(
        &mut self,
        key: &'f Key<'f>,
        fate: impl Fn(&'f str) -> Option<ReportedFate<'f>>,
        current: Option<&str>,
        recorded: &BTreeSet<(i64, i64)>,
    ) {
        let lost: BTreeSet<i64> = recorded.iter().map(|(_, value)| *value).collect();
        // A write that was read only at a node whose disk was then lost may be gone with it.
        let kept = key.writes.iter().filter(|it| it.kind == Kind::Ok || !it.was_acknowledged());
        let shown = |index: usize| kept.clone().any(|write| write.shown == Some(index));
        // A write without a response took effect if anything shows it; otherwise that is unknown.
        let (mut sure, mut possible) = (0_u64, 0_u64);
        for (index, write) in key.writes.iter().enumerate() {
            let traced = lost.contains(&write.value)
                || shown(index)
                || (write.receipt.is_some() && write.receipt == current);
            if write.kind == Kind::Ok || traced { sure += 1 } else { possible += 1 }
        }
        let fates: Vec<Option<ReportedFate<'f>>> =
            key.writes.iter().map(|write| write.receipt.and_then(&fate)).collect();
        let mut chains = WriteChains { key, fates, known: BTreeMap::new() };
        let index = key.writes.iter().position(|w| w.receipt.is_some() && w.receipt == current);
        let (shortest, longest) = index.map_or((0, 0), |index| chains.of(index));
        self.least += sure.saturating_sub(longest);
        self.most += (sure + possible).saturating_sub(shortest);
    }
}

struct WriteChains<'a> {
    key: &'a Key<'a>,
    fates: Vec<Option<ReportedFate<'a>>>,
    /// The minimum and maximum length of each write's chain, itself included.
    known: BTreeMap<usize, (u64, u64)>,
}

impl<'a> WriteChains<'a> {
    /// Returns the length of a write's chain; without recursion, since a chain may be as long as
    /// the history.
    fn of(&mut self, index: usize) -> (u64, u64) {
        let mut stack = vec![index];
        let mut open = BTreeSet::new();
        while let Some(index) = stack.last().copied() {
            let links = self.links(index);
            let next = links
                .iter()
                .find(|(parent, _)| !self.known.contains_key(parent) && !open.contains(parent));
            if let Some((parent, _)) = next {
                open.insert(index);
                stack.push(*parent);
                continue;
            }
            let length = |parent: &usize| self.known.get(parent).copied().unwrap_or((0, 0));
            let holds = links.iter().find(|(_, holds)| *holds).map(|(parent, _)| length(parent));
            let longest = links.iter().map(|(parent, _)| length(parent).1).max().unwrap_or(0);
            // A write without context also builds on another one, if there is any: no key is
            // deleted.
            let blind = self.key.writes.get(index).is_some_and(|w| !w.context && w.shown.is_some());
            let shortest = links.iter().map(|(parent, _)| length(parent).0).min().unwrap_or(0);
            let chain = match holds {
                Some((least, most)) => (least + 1, most + 1),
                None if blind => (shortest + 1, longest + 1),
                None => (1, longest + 1),
            };
            self.known.insert(index, chain);
            stack.pop();
        }
        self.known.get(&index).copied().unwrap_or((1, 1))
    }

    /// Returns the writes on which a write may build, and whether it certainly does.
    fn links(&self, index: usize) -> Vec<(usize, bool)> {
        let Some(write) = self.key.writes.get(index) else { return Vec::new() };
        let rivals = write.rivals.iter().copied().filter(|rival| write.may_have_seen(*rival));
        let parents: BTreeSet<usize> = write.shown.into_iter().chain(rivals).collect();
        let mut links = Vec::new();
        for parent in parents {
            if write.is_certain() {
                links.push((parent, true));
                continue;
            }
            let fate = self.status(parent);
            if fate == Some("lost") || self.was_superseded(index, parent) {
                continue;
            }
            let seers = self.key.writes.iter().filter(|other| other.may_have_seen(parent));
            let is_only = seers.count() == 1 || self.came_late(index, parent);
            links.push((parent, fate == Some("superseded") && is_only));
        }
        links
    }

    fn status(&self, index: usize) -> Option<&'a str> {
        self.fates.get(index).copied().flatten().map(|(status, _)| status)
    }

    fn receipt(&self, index: usize) -> Option<&'a str> {
        self.key.writes.get(index).and_then(|write| write.receipt)
    }

    /// Returns whether a rival, which this write removed unseen, had replaced what the writer had
    /// read.
    fn was_superseded(&self, index: usize, shown: usize) -> bool {
        let Some(write) = self.key.writes.get(index) else { return false };
        let own = self.receipt(index);
        // A current write may just outrank a rival that came later.
        let swept = |rival: &usize| {
            let fate = self.fates.get(*rival).copied().flatten();
            fate == Some(("lost", own)) && own.is_some() && self.status(index) != Some("current")
        };
        let replaces = |rival: &usize| {
            self.key.writes.get(*rival).is_some_and(|rival| rival.shown == Some(shown))
        };
        write.shown == Some(shown) && write.rivals.iter().any(|r| swept(r) && replaces(r))
    }

    /// Returns whether all rivals certainly came after this write, or did not outrank what its
    /// writer had read.
    fn came_late(&self, index: usize, shown: usize) -> bool {
        let Some(write) = self.key.writes.get(index) else { return false };
        let own = self.receipt(index).and_then(Dot::read);
        let late = |rival: &usize| match self.fates.get(*rival).copied().flatten() {
            Some(("lost", _)) if !write.context => true,
            Some(("lost", by)) => by.and_then(Dot::read).zip(own).is_some_and(|(by, own)| by > own),
            _ => false,
        };
        write.shown == Some(shown) && write.rivals.iter().all(late)
    }
}
