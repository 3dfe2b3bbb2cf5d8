//! Spaces the reads of a watch that shares its prefix with many others.
//!
//! Why it exists: a write to a socket costs several times as much as an event in it. If a thousand watches each send
//! every change alone, the node does little else. Promises: a watch waits only after it has read everything, and not
//! for the first change after a quiet time. Watches of other prefixes do not wait.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::limits::{WATCH_PACE_MAX, WATCH_PACE_PER_WATCH, WATCH_PACE_WATCHES_MIN};
use super::watcher::Watch;

/// When a watch may read again.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// Whether the watch has run out of changes since it last began to read.
    pub(super) is_drained: bool,
    began: Option<Instant>,
}

impl Watch {
    /// Waits until the watch may read its new changes. Cancel-safe.
    pub(super) async fn wait_for_turn(&mut self) {
        let mut now = Instant::now();
        if let Some(began) = self.pace.began.filter(|began| now < *began + WATCH_PACE_MAX) {
            let watches = self.registration.hub.index.read().count(self.namespace.id, &self.prefix);
            let due = began + interval(watches);
            if now < due {
                sleep_until(due).await;
                now = Instant::now();
            }
        }
        self.pace = Pace { is_drained: false, began: Some(now) };
    }
}

/// Returns the shortest time between two reads of one of so many watches.
fn interval(watches: usize) -> Duration {
    if watches < WATCH_PACE_WATCHES_MIN {
        return Duration::ZERO;
    }
    (WATCH_PACE_PER_WATCH * u32::try_from(watches).unwrap_or(u32::MAX)).min(WATCH_PACE_MAX)
}
