//! The line of `cluster status` about the last backup.

use crate::cluster_grid::uptime;
use tetrarch_runtime::public_location;
use tetrarch_wire::BackupView;

/// Renders the age of the last backup, and its place or the schedule.
pub(super) fn draw(backup: &BackupView, now_ms: u64) -> String {
    let age = match backup.last_success_ms {
        Some(at) => format!("{} ago", uptime(now_ms.saturating_sub(at))),
        None => "none known".to_owned(),
    };
    let every = backup.every_s.filter(|_| backup.scheduled).map(|s| s.saturating_mul(1_000));
    let origin = match (backup.to.as_deref().map(public_location), every) {
        (Some(to), Some(every)) => format!("; scheduled every {} to {to}", uptime(every)),
        (Some(to), None) => format!(", in {to}"),
        (None, _) => String::new(),
    };
    format!("last backup: {age}{origin}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_has_age_and_place_or_schedule() {
        assert_eq!(draw(&BackupView::default(), 75_000), "last backup: none known");
        let (last_success_ms, to) = (Some(10_000), Some("/b".to_owned()));
        let made = BackupView { scheduled: false, every_s: Some(65), last_success_ms, to };
        assert_eq!(draw(&made, 75_000), "last backup: 1 min 5 s ago, in /b");
        let scheduled = draw(&BackupView { scheduled: true, ..made }, 75_000);
        assert_eq!(scheduled, "last backup: 1 min 5 s ago; scheduled every 1 min 5 s to /b");
    }
}
