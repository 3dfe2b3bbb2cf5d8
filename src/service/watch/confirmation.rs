//! Decides until when the position of a followed group is known to be current.
//!
//! Why it exists: a replica that is cut off, or whose group has no quorum, shows no changes, just
//! like an idle one. Promises: everything that was committed before [`Confirmation::at`] is at or
//! below the position. Relies on the commit reports of the leaders. Pure.

use tetrarch_consensus::ConfirmedCommit;
use tetrarch_runtime::Instant;

use super::limits::WATCH_LAG_MAX;

/// The commits that the position of a group has reached, and the one that it must reach next.
#[derive(Debug, Default)]
pub(super) struct Confirmation {
    at: Option<Instant>,
    /// A commit beyond the position, and when that was first seen. It stays until it is reached:
    /// the position of a busy group may always be behind the newest commit.
    pending: Option<(ConfirmedCommit, Instant)>,
}

impl Confirmation {
    /// Compares the position with the newest commit.
    pub(super) fn update(
        &mut self,
        position: Option<u64>,
        newest: Option<ConfirmedCommit>,
        now: Instant,
    ) {
        let is_reached = |commit: &ConfirmedCommit| position >= Some(commit.index);
        if let Some((commit, _)) = self.pending.take_if(|(commit, _)| is_reached(commit)) {
            self.at = self.at.max(Some(commit.at));
        }
        match newest {
            Some(commit) if is_reached(&commit) => self.at = self.at.max(Some(commit.at)),
            Some(commit) => self.pending = self.pending.or(Some((commit, now))),
            None => {}
        }
    }

    /// Returns the moment of the newest commit that the position has reached.
    pub(super) const fn at(&self) -> Option<Instant> {
        self.at
    }

    /// Returns the commit that the position must reach to be confirmed for the first time.
    pub(super) fn first_awaited(&self) -> Option<u64> {
        self.pending.filter(|_| self.at.is_none()).map(|(commit, _)| commit.index)
    }

    /// Returns whether the position has been behind a commit for longer than replication takes.
    pub(super) fn is_lagging(&self, now: Instant) -> bool {
        self.pending.is_some_and(|(_, since)| now.since(since) >= WATCH_LAG_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_behind_every_newest_commit_is_still_confirmed() {
        let mut confirmation = Confirmation::default();
        for step in 1..5 {
            let newest = ConfirmedCommit { index: step + 1, at: Instant(step) };
            confirmation.update(Some(step), Some(newest), Instant(step));
            assert_eq!(confirmation.at(), (step > 1).then_some(Instant(step - 1)));
        }
        assert!(!confirmation.is_lagging(Instant(5)));
        assert!(confirmation.is_lagging(Instant(4) + WATCH_LAG_MAX));
    }
}
