//! The audit log: which user did what, from where, and with what outcome.
//!
//! ```text
//!   middleware, handlers ---> request ---> a record ---> queue ---> a thread ---> file
//! ```
//!
//! Promises: administrative effects, reads of all data and refusals are always recorded, other requests on
//! demand. Values and tokens are never recorded. Writing never delays a request: if the disk is slower than
//! the requests, records are left out; a metric counts them, and the next line says how many. Other records
//! displace no administrative record, neither from the queue nor from the files.

mod certificates;
mod file;
mod limits;
mod request;
mod text;

#[cfg(test)]
mod tests;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use serde::Serialize;
use serde_json::{Map, Value};

use tetrarch_runtime::Env;
use tetrarch_runtime::metrics::{AddMetric, Metrics};
use tetrarch_service::Outcome;

use crate::HttpService;
use crate::limits::AUDIT_QUEUE_RECORDS;
use crate::parse::time::rfc3339;

pub(crate) use certificates::RefusedCertificates;
use file::AuditFiles;
use limits::AUDIT_QUEUE_BYTES;
pub(crate) use request::{AuditNotes, AuditedRequest};

/// Whether a node of this process has an audit log. Its requests then know where they come from.
static IS_ON: AtomicBool = AtomicBool::new(false);

/// Returns whether any request is recorded in this process.
pub(super) fn is_on() -> bool {
    IS_ON.load(Ordering::Relaxed)
}

/// The audit log of a node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct AuditLog {
    records: SyncSender<QueuedLine>,
    counts: Arc<Counts>,
    includes_data: bool,
}

/// What waits for the disk, and what did not reach it.
#[derive(Debug, Default)]
struct Counts {
    queued_admin_bytes: AtomicUsize,
    queued_other_bytes: AtomicUsize,
    /// The records that were lost since the last one that was queued.
    missed: AtomicU64,
    lost: Family<[(&'static str, &'static str); 1], Counter>,
}

/// The kind of a record, which decides how long it is kept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Kind {
    /// An administrative request that had an effect, or may have had one.
    Admin,
    /// A request or connection that was refused.
    #[default]
    Refusal,
    /// A request for data.
    Data,
}

/// A line of the log. [`file`] relies on the order of the first two fields.
#[serde_with::skip_serializing_none]
#[derive(Debug, Default, Serialize)]
struct AuditRecord {
    time: String,
    kind: Kind,
    /// What happened, if it was no request.
    event: Option<&'static str>,
    request_id: Option<String>,
    user: Option<String>,
    from: Option<String>,
    method: Option<&'static str>,
    /// The path, which names the namespace and the key, and the range of a scan.
    target: Option<String>,
    /// What the body names.
    #[serde(skip_serializing_if = "Map::is_empty")]
    details: Map<String, Value>,
    /// `None` if the client left before the response.
    status: Option<u16>,
    outcome: &'static str,
    /// Why the client was refused.
    reason: Option<String>,
    /// The number of records before this one that are missing.
    missed: Option<u64>,
}

/// A record that waits for the disk.
#[derive(Debug)]
struct QueuedLine {
    kind: Kind,
    text: Vec<u8>,
    missed: u64,
}

impl QueuedLine {
    /// Returns what it counts towards [`AUDIT_QUEUE_BYTES`]; this limits the number of lines too.
    fn bytes(&self) -> usize {
        self.text.len().max(AUDIT_QUEUE_BYTES / AUDIT_QUEUE_RECORDS)
    }
}

impl Counts {
    fn queued(&self, kind: Kind) -> &AtomicUsize {
        if kind == Kind::Admin { &self.queued_admin_bytes } else { &self.queued_other_bytes }
    }

    fn lost(&self, kind: Kind) -> Counter {
        let name = match kind {
            Kind::Admin => "admin",
            Kind::Refusal => "refusal",
            Kind::Data => "data",
        };
        self.lost.get_or_create_owned(&[("kind", name)])
    }

    /// Counts a lost line. The lines that it would have reported as missing are reported by the next one.
    fn lose(&self, kind: Kind, missed: u64) {
        self.lost(kind).inc();
        self.missed.fetch_add(missed + 1, Ordering::Relaxed);
    }
}

impl AuditLog {
    /// Opens the log. With `includes_data`, requests for keys are recorded too.
    ///
    /// # Errors
    ///
    /// When the file cannot be written.
    pub fn open(path: &Path, includes_data: bool, env: &Env) -> io::Result<Self> {
        let mut files = AuditFiles::open(path)?;
        let (log, queue) = Self::with_queue(includes_data);
        let counts = Arc::clone(&log.counts);
        drop(env.tasks.thread("audit log", move || write_all(&mut files, &queue, &counts)));
        IS_ON.store(true, Ordering::Relaxed);
        Ok(log)
    }

    fn with_queue(includes_data: bool) -> (Self, Receiver<QueuedLine>) {
        let (records, queue) = sync_channel(2 * AUDIT_QUEUE_RECORDS);
        (Self { records, counts: Arc::default(), includes_data }, queue)
    }

    /// Registers the metric of lost records.
    pub(crate) fn register(&self, metrics: &Metrics) {
        // An alert on an increase needs the series before the first loss.
        for kind in [Kind::Admin, Kind::Refusal, Kind::Data] {
            self.counts.lost(kind);
        }
        let help = "Records that the audit log lacks because its disk was slow or failed, by kind";
        metrics.register(|r| drop(r.add("audit_records_lost", help, self.counts.lost.clone())));
    }

    fn add(&self, mut record: AuditRecord) {
        let (kind, missed) = (record.kind, self.counts.missed.swap(0, Ordering::Relaxed));
        record.missed = (missed > 0).then_some(missed);
        let mut text = serde_json::to_vec(&record).expect("a record holds only JSON values");
        text.push(b'\n');
        let line = QueuedLine { kind, text, missed };
        let (queued, bytes) = (self.counts.queued(kind), line.bytes());
        let has_room = queued.fetch_add(bytes, Ordering::Relaxed) + bytes <= AUDIT_QUEUE_BYTES;
        if !has_room || self.records.try_send(line).is_err() {
            queued.fetch_sub(bytes, Ordering::Relaxed);
            self.counts.lose(kind, missed);
        }
    }
}

/// Writes the records until the node ends.
fn write_all(files: &mut AuditFiles, queue: &Receiver<QueuedLine>, counts: &Counts) {
    let mut has_failed = false;
    while let Ok(line) = queue.recv() {
        let written = files.write(line.kind, &line.text);
        counts.queued(line.kind).fetch_sub(line.bytes(), Ordering::Relaxed);
        if let Err(error) = &written {
            counts.lose(line.kind, line.missed);
            if !has_failed {
                let path = files.path().display();
                tracing::error!(%path, %error, "cannot write the audit log; requests go on unrecorded");
            }
        }
        has_failed = written.is_err();
    }
}

fn outcome_name(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Applied => "applied",
        Outcome::NotApplied => "not_applied",
        Outcome::Unknown => "unknown",
    }
}

impl HttpService {
    /// Records in the audit log that `--admin-token-file` has made a token that of an administrator, or may
    /// have.
    pub fn audit_token_file(&self, user: &str, token_id: &str, outcome: Outcome) {
        let Some(state) = self.state() else { return };
        let Some(log) = &state.audit else { return };
        let details = [("user", user), ("token_id", token_id)];
        log.add(AuditRecord {
            time: rfc3339(state.service.env().clock.wall_ms()),
            kind: Kind::Admin,
            event: Some("admin_token_file"),
            details: details.into_iter().map(|(name, text)| (name.into(), text.into())).collect(),
            outcome: outcome_name(outcome),
            ..AuditRecord::default()
        });
    }
}
