//! The problem of a cluster without a schedule whose last recorded backup is old.

use std::time::Duration;

use super::text::time;
use super::{BACKUP_LATE, Problem, Severity, Subject};
use crate::limits::BACKUP_EVERY_ASSUMED;
use tetrarch_model::LastBackup;
use tetrarch_runtime::clock::ms;

/// Returns the problem if two backups are missing. It is only a notice unless the client of the last backup has
/// announced the next one: a single backup must not make a cluster look worse than none.
pub(super) fn problem(last: &LastBackup, now_ms: u64) -> Option<Problem> {
    let every = last.every_s.map_or(BACKUP_EVERY_ASSUMED, Duration::from_secs);
    let age = now_ms.saturating_sub(last.at_ms);
    if age <= ms(every).saturating_mul(2) {
        return None;
    }
    let age = time(Duration::from_millis(age));
    Some(Problem {
        code: BACKUP_LATE,
        severity: if last.every_s.is_some() { Severity::Warning } else { Severity::Notice },
        subject: Subject::default(),
        title: "The newest backup is too old".to_owned(),
        since_ms: Some(last.at_ms.saturating_add(ms(every))),
        effect: format!(
            "A backup would restore the state of {age} ago. One is expected every {}.",
            time(every)
        ),
        remedy: "Check the job that runs `backup create` or `backup archive`. If backups are meant to be this rare, \
                 give `backup create` their interval with `--expect-every`."
            .to_owned(),
        command: Some("tetrarch backup create LOCATION".to_owned()),
    })
}
