//! Divides the file descriptors of the process between checkpoints, the log, peers and clients.
//!
//! Why it exists: a node that cannot open a file of its log has to stop. So neither client
//! connections nor the files of many groups may use up the descriptors that the log and the peer
//! connections need.
//!
//! Promises: the sum of all shares is within the limit of the process. Relies on: `getrlimit`,
//! `setrlimit`.

use rustix::process::{Resource, getrlimit, setrlimit};

use super::limits::{
    DESCRIPTORS_CHECKPOINTS_MAX, DESCRIPTORS_CHECKPOINTS_MIN, DESCRIPTORS_IF_UNLIMITED,
    DESCRIPTORS_KEPT_MAX, DESCRIPTORS_KEPT_MIN, HTTP_CONNECTIONS_MAX, HTTP_SPARE_CONNECTIONS_MAX,
};

/// The limit of open files of this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Descriptors {
    limit: usize,
}

impl Descriptors {
    /// Raises the limit to the highest value that the process may set, and returns the new limit.
    pub fn raise() -> Self {
        let mut limits = getrlimit(Resource::Nofile);
        let highest = limits.maximum.unwrap_or(DESCRIPTORS_IF_UNLIMITED);
        if limits.current.is_some_and(|current| current < highest) {
            limits.current = Some(highest);
            if let Err(error) = setrlimit(Resource::Nofile, limits) {
                tracing::warn!(%error, "cannot raise the limit of open files");
            }
        }
        let this = Self::now();
        if this.clients() < HTTP_CONNECTIONS_MAX {
            let (limit, connections) = (this.limit, this.clients());
            tracing::info!(limit, connections, "the limit of open files bounds the connections");
        }
        this
    }

    /// Returns the current limit.
    pub fn now() -> Self {
        let limit = getrlimit(Resource::Nofile).current;
        let limit = limit.and_then(|limit| usize::try_from(limit).ok());
        Self { limit: limit.unwrap_or(usize::MAX) }
    }

    /// Returns the number of checkpoint files that may stay open.
    pub fn checkpoints(self) -> usize {
        (self.limit / 5).clamp(DESCRIPTORS_CHECKPOINTS_MIN, DESCRIPTORS_CHECKPOINTS_MAX)
    }

    /// Returns the number of descriptors reserved for the log, other files and peer connections.
    fn kept(self) -> usize {
        (self.limit / 5).clamp(DESCRIPTORS_KEPT_MIN, DESCRIPTORS_KEPT_MAX)
    }

    /// Returns the number of client connections that may be open.
    pub fn clients(self) -> usize {
        let others = self.checkpoints() + self.kept() + HTTP_SPARE_CONNECTIONS_MAX;
        self.limit.saturating_sub(others).clamp(1, HTTP_CONNECTIONS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn any_limit_leaves_descriptors_for_clients() {
        let of = |limit| Descriptors { limit };
        assert_eq!(of(usize::MAX).clients(), HTTP_CONNECTIONS_MAX);
        assert_eq!(of(1 << 16).clients(), HTTP_CONNECTIONS_MAX);
        assert!(of(1_024).clients() >= 500);
        assert!(of(120).clients() >= 16);
    }

    proptest! {
        #[test]
        fn the_shares_stay_within_the_limit(limit in 100usize..200_000) {
            let all = Descriptors { limit };
            let sum = all.checkpoints() + all.kept() + all.clients() + HTTP_SPARE_CONNECTIONS_MAX;
            prop_assert!(sum <= limit, "{} of {}", sum, limit);
            prop_assert!(all.kept() >= DESCRIPTORS_KEPT_MIN);
        }
    }
}
