//! The progress bar of a count or a deletion. It appears with the second request, so a short command shows none.

use indicatif::ProgressBar;

use super::import::progress;

/// A progress bar that is removed when it is dropped.
pub(super) struct StepProgress {
    what: &'static str,
    total: Option<u64>,
    bar: Option<ProgressBar>,
}

impl StepProgress {
    pub(super) const fn new(what: &'static str, total: Option<u64>) -> Self {
        Self { what, total, bar: None }
    }

    /// Shows how many keys are done.
    pub(super) fn show(&mut self, keys: u64) {
        let bar = self.bar.get_or_insert_with(|| progress(self.total).with_message(self.what));
        bar.set_position(keys);
    }

    /// Returns the number that was shown last.
    pub(super) fn keys(&self) -> Option<u64> {
        self.bar.as_ref().map(ProgressBar::position)
    }
}

impl Drop for StepProgress {
    fn drop(&mut self) {
        self.bar.iter().for_each(ProgressBar::finish_and_clear);
    }
}
