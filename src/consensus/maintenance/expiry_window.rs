//! Chooses the expired leases for a maintenance step: the oldest, unless these do not end.
//!
//! Promises: leases that wait for a transaction or a large deletion do not keep later ones from expiring.

use super::limits::MAINTENANCE_EXPIRE_MAX;

/// A window over the expired leases. It moves on while it is full and unchanged, and returns to the start at the end.
#[derive(Debug)]
pub(super) struct ExpiryWindow<T> {
    skipped: usize,
    last: Vec<T>,
}

impl<T: Clone + PartialEq> ExpiryWindow<T> {
    pub(super) const fn new() -> Self {
        Self { skipped: 0, last: Vec::new() }
    }

    /// Returns the leases for the next step.
    pub(super) fn choose(&mut self, expired: impl Iterator<Item = T>) -> Vec<T> {
        let chosen: Vec<T> = expired.skip(self.skipped).take(MAINTENANCE_EXPIRE_MAX).collect();
        if chosen.len() < MAINTENANCE_EXPIRE_MAX {
            self.skipped = 0;
        } else if chosen == self.last {
            self.skipped += chosen.len();
        }
        self.last.clone_from(&chosen);
        chosen
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leases_behind_those_that_wait_get_their_turn() {
        let (mut window, max) = (ExpiryWindow::new(), MAINTENANCE_EXPIRE_MAX);
        let firsts = [(); 6].map(|()| window.choose(0..=2 * max)[0]);
        assert_eq!(firsts, [0, 0, max, max, 2 * max, 0]);
    }
}
