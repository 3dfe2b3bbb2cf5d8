//! The writes of an import, and the outcome of each record.
//!
//! Promises: each record is counted once, by its outcome. A record that has expired by the cluster time is not
//! written, and deletes its key if that has earlier records. When that time is unknown, no node answers, the cluster
//! takes no writes, or the namespace does not exist, the remaining records are not sent.

mod contexts;
mod guards;
mod order;
mod record_write;
mod requests;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use indicatif::ProgressBar;
use parking_lot::Mutex;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use super::deadline_clock::DeadlineClock;
use super::import_target::ImportTarget;
use super::journal::Journal;
use super::omissions::Omissions;
use super::records::Record;
use super::{CommandError, print, quote};
use crate::limits::IMPORT_FAILURES_SHOWN;
use tetrarch_client::{BatchResult, Client, ClientError};
use tetrarch_runtime::Env;

pub(super) use order::WriteOrder;

#[derive(Debug, Default)]
pub(super) struct Counts {
    acknowledged: AtomicU64,
    pub(super) skipped: AtomicU64,
    pub(super) malformed: AtomicU64,
    not_applied: AtomicU64,
    unknown: AtomicU64,
    repeated: AtomicU64,
    /// Records that had expired before they were written.
    expired: AtomicU64,
    /// Records that are not text and may have been read wrongly.
    not_text: AtomicU64,
    /// Responses received from nodes.
    answers: AtomicU64,
    /// The members of the input that were not stored, each with the number of its occurrences.
    ignored: Mutex<BTreeMap<String, u64>>,
}

impl Counts {
    /// Whether the input has had a record, with any outcome.
    pub(super) fn has_records(&self) -> bool {
        let Self { acknowledged, skipped, malformed, not_applied, unknown, expired, .. } = self;
        [acknowledged, skipped, malformed, not_applied, unknown, expired].map(of) != [0; 6]
    }
}

#[derive(Debug)]
pub(super) struct Import {
    pub(super) client: Client,
    pub(super) ns: String,
    pub(super) repeat_unknown: bool,
    pub(super) counts: Counts,
    pub(super) journal: Option<(PathBuf, Mutex<Journal>)>,
    pub(super) journal_error: Mutex<Option<std::io::Error>>,
    /// The reason for which sending stopped.
    pub(super) stopped: Mutex<Option<String>>,
    /// Cancelled when sending stops.
    pub(super) stop: CancellationToken,
    /// Cancelled when reading stops too.
    pub(super) is_over: CancellationToken,
    pub(super) bar: ProgressBar,
    pub(super) clock: DeadlineClock,
    pub(super) target: ImportTarget,
    pub(super) env: Env,
}

fn add(count: &AtomicU64, more: u64) -> u64 {
    count.fetch_add(more, Ordering::Relaxed)
}

fn of(count: &AtomicU64) -> u64 {
    count.load(Ordering::Relaxed)
}

/// Whether an error means that no node answered.
fn is_missing_response(error: &ClientError) -> bool {
    match error {
        ClientError::Unreachable { .. } | ClientError::NoAnswer { .. } | ClientError::TimeUp => {
            true
        }
        ClientError::Unsure { last } => is_missing_response(last),
        _ => false,
    }
}

/// The reason for which a node with a full disk has refused a write. The client waits out other overload.
fn overload(result: &BatchResult) -> Option<String> {
    result.detail.clone().filter(|_| result.code.as_deref() == Some("overloaded"))
}

impl Import {
    /// Whether sending has stopped.
    pub(super) fn is_stopped(&self) -> bool {
        self.stopped.lock().is_some() || self.journal_error.lock().is_some()
    }

    /// Counts a record that may have been read wrongly.
    pub(super) fn count_record(&self, record: &Record) {
        add(&self.counts.not_text, u64::from(record.is_doubtful));
    }

    /// Prints the new notes of the input's reader, and takes over its counts.
    pub(super) fn report(&self, omissions: &mut Omissions) {
        for note in omissions.take_notes() {
            self.bar.suspend(|| print::note(note));
        }
        let mut ignored = self.counts.ignored.lock();
        if *ignored != omissions.members {
            ignored.clone_from(&omissions.members);
        }
    }

    /// Returns the cluster time if a record has a deadline. Stops the import if that time is unknown.
    async fn time_for(&self, records: &[Record]) -> Option<u64> {
        if records.iter().all(|record| record.expires_at_ms.is_none()) {
            return None;
        }
        let time = self.clock.now_ms().await;
        time.inspect_err(|reason| self.stop(format!("the import was stopped: {reason}"))).ok()
    }

    /// Stops the import after a refusal that lasted until the timeout, unless more than the `acknowledged` records
    /// from before it are written by now. Each further request would wait as long.
    fn stop_if_refused(&self, refusal: Option<String>, acknowledged: u64) {
        if let Some(reason) = refusal.filter(|_| of(&self.counts.acknowledged) == acknowledged) {
            self.stop(format!(
                "the import was stopped, since the cluster takes no writes: {reason}"
            ));
        }
    }

    fn stop_if_silent(&self, error: &ClientError) {
        if is_missing_response(error) {
            self.stop(format!("the import was stopped, since no node responds: {error}"));
        }
    }

    /// Stops the import if the namespace does not exist, since that error applies to every record.
    fn stop_without_namespace(&self, code: Option<&str>) {
        if code == Some("namespace_not_found") {
            let name = &self.ns;
            self.stop(format!(
                "there is no namespace \"{name}\"; create it with `tetrarch ns create {name}`"
            ));
        }
    }

    fn stop(&self, text: String) {
        self.stopped.lock().get_or_insert(text);
        self.stop.cancel();
    }

    /// Changes the journal, if there is one. An error stops the import, and leaves the journal as it is.
    fn with_journal(&self, change: impl FnOnce(&mut Journal) -> std::io::Result<()>) {
        let Some((_, journal)) = &self.journal else { return };
        let mut first_error = self.journal_error.lock();
        if first_error.is_none()
            && let Err(error) = change(&mut journal.lock())
        {
            *first_error = Some(error);
            self.stop.cancel();
        }
    }

    /// Notes in the journal that a request is about to be sent which can take effect for this long.
    pub(super) fn note_request(&self, open_for: Duration) {
        self.with_journal(|journal| journal.note_request(open_for));
    }

    /// Counts a write that failed. The note names the key, since a line may have many records.
    fn fail_write(&self, count: &AtomicU64, record: &Record, reason: &str) {
        self.fail(count, record.line, &format!("key \"{}\": {reason}", quote::key(&record.key)));
    }

    /// Counts a record that was not written and prints the reason, unless it applies to all
    /// following ones.
    pub(super) fn fail(&self, count: &AtomicU64, line: u64, reason: &str) {
        let before = add(count, 1);
        let shown = u64::try_from(IMPORT_FAILURES_SHOWN).unwrap_or(u64::MAX);
        if before < shown && self.stopped.lock().is_none() {
            self.bar.suspend(|| print::note(format!("line {line}: {reason}")));
        }
    }

    /// Prints the outcomes of all records. Fails unless each one was written or did not have to be.
    pub(super) fn finish(&self, took: Duration, as_json: bool) -> Result<(), CommandError> {
        let c = &self.counts;
        // The first try of a repeated write may still take effect.
        let is_certain = of(&c.unknown) + of(&c.repeated) == 0;
        self.with_journal(|journal| journal.close(is_certain));
        let journal_error = self.journal_error.lock().take();
        let (acknowledged, skipped, malformed) =
            (of(&c.acknowledged), of(&c.skipped), of(&c.malformed));
        let (not_applied, unknown, repeated) =
            (of(&c.not_applied), of(&c.unknown), of(&c.repeated));
        let (expired, rate) = (of(&c.expired), per_second(acknowledged, took));
        if as_json {
            let ignored = c.ignored.lock().clone();
            print::json(&json!({"acknowledged": acknowledged, "skipped": skipped,
                "malformed": malformed, "not_applied": not_applied, "unknown": unknown,
                "repeated": repeated, "expired": expired, "seconds": took.as_secs_f64(),
                "per_second": rate, "ignored_members": ignored}));
        } else {
            let over = if expired > 0 { format!(", {expired} expired") } else { String::new() };
            print::line(format!(
                "{acknowledged} acknowledged in {:.1} s ({rate:.0}/s), {skipped} skipped, \
                 {malformed} malformed, {not_applied} not applied, {unknown} unknown, \
                 {repeated} retried{over}",
                took.as_secs_f64()
            ));
        }
        self.print_notes();
        if let Some(error) = journal_error {
            return Err(CommandError::failed(format!("the journal cannot be written: {error}")));
        }
        let text = self.advice(malformed, not_applied, unknown);
        match (unknown, text.is_empty()) {
            (0, true) => Ok(()),
            (0, false) => Err(CommandError::failed(text)),
            _ => Err(CommandError { code: CommandError::UNKNOWN, text }),
        }
    }

    /// Prints notes on records that lost information or may have been read wrongly.
    fn print_notes(&self) {
        let not_text = of(&self.counts.not_text);
        let ignored = self.counts.ignored.lock().clone();
        if !ignored.is_empty() {
            let counts: Vec<_> = ignored.iter().map(|(name, n)| format!("{name} {n}")).collect();
            print::note(format!("records with ignored fields: {}", counts.join(", ")));
        }
        if not_text > 0 {
            print::note(format!(
                "{not_text} records are not UTF-8 and were imported unchanged, since there are control \
                 characters among them: if they are text, convert the file (`iconv -f WINDOWS-1252 -t UTF-8`) and \
                 import it again; if they are binary, --raw suppresses this note"
            ));
        }
    }

    /// The next steps for the user; empty when there are none.
    fn advice(&self, malformed: u64, not_applied: u64, unknown: u64) -> String {
        let again = match &self.journal {
            Some((path, _)) => {
                format!("run the command again with --resume {} for the rest", quote::argument(path.display()))
            }
            None => {
                "run the command again; with --acked FILE a later run can continue with --resume FILE".to_owned()
            }
        };
        let mut advice = Vec::new();
        advice.extend(self.stopped.lock().clone());
        if unknown > 0 {
            advice.push(format!("{unknown} writes have an unknown outcome; {again}"));
        }
        if not_applied > 0 {
            advice.push(format!("{not_applied} records were read and not written; first remove the cause that is named above, then {again}"));
        }
        if malformed > 0 {
            advice.push(format!(
                "{malformed} records are malformed and were skipped: do what their lines above \
                 say, then {again}"
            ));
        }
        advice.join("\n")
    }
}

#[allow(clippy::cast_precision_loss, reason = "a rate for display needs no more digits")]
pub(super) fn per_second(count: u64, took: Duration) -> f64 {
    count as f64 / took.as_secs_f64().max(1e-9)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tetrarch_client::ClientOptions;

    #[tokio::test]
    async fn full_disk_stops_an_import_that_makes_no_progress() {
        let (env, endpoints) = (Env::tokio(), vec!["unused.invalid:1".to_owned()]);
        let options = ClientOptions { endpoints, timeout: Duration::from_secs(1), pinned: true };
        let client = Client::new(options, &env).unwrap();
        let import = Import {
            clock: DeadlineClock::new(client.clone(), &env),
            target: ImportTarget::new(client.clone(), String::new(), &env),
            client,
            ns: String::new(),
            repeat_unknown: false,
            counts: Counts::default(),
            journal: None,
            journal_error: Mutex::default(),
            stopped: Mutex::default(),
            stop: CancellationToken::new(),
            is_over: CancellationToken::new(),
            bar: ProgressBar::hidden(),
            env,
        };
        add(&import.counts.acknowledged, 1);
        for (code, before, stops) in
            [("unavailable", 1, false), ("overloaded", 0, false), ("overloaded", 1, true)]
        {
            let line = json!({"n": 1, "status": 503, "outcome": "not_applied", "code": code, "detail": "full"});
            let result: BatchResult = serde_json::from_str(&line.to_string()).unwrap();
            import.stop_if_refused(overload(&result), before);
            assert_eq!(import.advice(0, 0, 0).ends_with("takes no writes: full"), stops);
        }
    }
}
