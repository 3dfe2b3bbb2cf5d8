//! Describes what a starting node is doing, for the log and for status requests.
//!
//! Why it exists: a node may read its files for minutes, or wait for other members without end, and
//! an operator must be able to tell which. Promises: reading the text never waits for the start.

use std::sync::Arc;

use parking_lot::Mutex;

/// The current step of a node's start; empty once the node takes part in its cluster. Clones share
/// it.
#[derive(Clone, Debug, Default)]
pub struct Progress(Arc<Mutex<Option<String>>>);

impl Progress {
    /// Sets the current step; returns whether it differs from the last one.
    pub fn set(&self, text: impl Into<String>) -> bool {
        let text = Some(text.into());
        let mut now = self.0.lock();
        let is_new = *now != text;
        *now = text;
        is_new
    }

    /// Marks the start as finished.
    pub fn clear(&self) {
        *self.0.lock() = None;
    }

    /// Returns the current step, or `None` when the start is finished.
    pub fn text(&self) -> Option<String> {
        self.0.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clones_share_the_step_until_the_start_ends() {
        let progress = Progress::default();
        let seen = progress.clone();
        assert_eq!(seen.text(), None);
        assert!(progress.set("reading") && !progress.set("reading") && progress.set("waiting"));
        assert_eq!(seen.text().as_deref(), Some("waiting"));
        progress.clear();
        assert_eq!(seen.text(), None);
    }
}
