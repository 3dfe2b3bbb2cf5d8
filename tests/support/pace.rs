//! Slows background writers down while a test waits for something other than their writes.
//!
//! Why it exists: writers in a closed loop use all processors, and each of their keys must be checked later.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

/// The mean time between two writes of all slow writers together.
const SLOW_INTERVAL: Duration = Duration::from_millis(50);

/// The speed of some writers; its clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Pace {
    is_slow: watch::Sender<bool>,
    pause: Duration,
}

impl Pace {
    /// Returns the pace of so many writers, at full speed.
    pub(crate) fn new(writers: usize) -> Self {
        let pause = SLOW_INTERVAL * u32::try_from(writers).unwrap();
        Self { is_slow: watch::Sender::new(false), pause }
    }

    pub(crate) fn slow_down(&self) {
        self.is_slow.send_replace(true);
    }

    pub(crate) fn speed_up(&self) {
        self.is_slow.send_replace(false);
    }

    /// Waits until a writer may send its next write.
    pub(crate) async fn wait(&self) {
        let mut is_slow = self.is_slow.subscribe();
        drop(timeout(self.pause, is_slow.wait_for(|is_slow| !is_slow)).await);
    }
}
