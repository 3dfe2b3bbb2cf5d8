//! Computes how far a watch that accepts a stale view is behind the leaders of its groups.
//!
//! Promises: every change that was committed longer ago than the age has been delivered, or is in the initial state.
//! So a watch with a backlog is not current, even if its node is. Relies on the hub, which notifies the watches before
//! it publishes the position of a group.

use std::time::Duration;

use super::accepts_stale;
use super::hub::WatchRegistration;
use super::watcher::Watch;
use tetrarch_consensus::ConfirmedCommit;
use tetrarch_model::GroupId;

/// How far the delivered events of a watch are behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Freshness {
    /// The greatest possible age; `None` when it is unknown.
    pub age: Option<Duration>,
    /// Whether the age is unknown or more than an ordinary watch allows, or the units have not begun.
    pub is_stale: bool,
}

/// For each group that was ever confirmed: an index that covers all commits before a moment.
type Commits = Vec<(GroupId, ConfirmedCommit)>;

impl WatchRegistration {
    /// Returns what the hub has confirmed of the watch's groups; nothing for an ordinary watch.
    pub(super) fn confirmed_commits(&self) -> Commits {
        if !accepts_stale(self.read) {
            return Commits::new();
        }
        let commits = self.groups.iter().filter_map(|followed| {
            // The position only grows, so it is read last.
            let at = self.hub.confirmed_at(followed)?;
            Some((followed.group, ConfirmedCommit { index: followed.reached()?, at }))
        });
        let mut commits: Commits = commits.collect();
        // A retired parent counts as confirmed for good, but the newer changes are in its children. The catalog is read
        // last, so that it has every retirement that the hub has seen.
        let catalog = self.hub.local_groups.catalog().borrow().clone();
        if let Some(catalog) = catalog {
            commits.retain(|(group, _)| catalog.retired(*group).is_none());
        }
        commits
    }
}

impl Watch {
    /// Returns how far the returned events are behind; `None` unless the watch accepts a stale view.
    pub fn freshness(&self) -> Option<Freshness> {
        accepts_stale(self.registration.read).then_some(())?;
        let hub = &self.registration.hub;
        let moments = self.namespace.groups.iter().map(|group| self.progress.get(group)?.at());
        let age = moments.min().flatten().map(|oldest| hub.env.clock.now().since(oldest));
        let is_old = age.is_none_or(|age| age > hub.unconfirmed_max());
        Some(Freshness { age, is_stale: is_old || self.verifier.is_some() })
    }

    /// Compares the delivered changes with what the hub has confirmed by now.
    pub(super) fn note_progress(&mut self) {
        self.note_commits(self.registration.confirmed_commits());
    }

    /// Compares the delivered changes with commits that the hub has confirmed.
    pub(super) fn note_commits(&mut self, commits: Commits) {
        for (group, commit) in commits {
            let is_idle = self.units.is_none()
                && !self.notifier.has(group)
                && self.read.is_none_or(|(reading, _)| reading != group);
            let delivered = if is_idle { u64::MAX } else { self.position.of_group(group) };
            let now = self.registration.hub.env.clock.now();
            self.progress.entry(group).or_default().update(Some(delivered), Some(commit), now);
        }
    }
}
