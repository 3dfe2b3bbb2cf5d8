//! The audit log: which user did what, from where, and with what outcome.
//!
//! ```text
//!   middleware, handlers ---> request ---> a record ---> queue ---> a thread ---> file
//! ```
//!
//! Promises: administrative effects, reads of all data and refusals are always recorded, other requests on
//! demand. Values and tokens are never recorded. An administrative change waits a limited time until a
//! record of it is on the disk. Writing delays no other request: if the disk is slower than
//! the requests, records are left out; a metric counts them, and the next line says how many. Other records
//! displace no administrative record, neither from the queue nor from the files.

pub(crate) mod certificates;
mod file;
mod limits;
mod pending;
mod request;
mod text;
mod token_file;

#[cfg(test)]
mod tests;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use serde::Serialize;
use serde_json::{Map, Value};
use tokio::sync::oneshot;

use tetrarch_runtime::Env;
use tetrarch_runtime::metrics::{AddMetric, Metrics};
use tetrarch_service::Outcome;

use crate::limits::AUDIT_QUEUE_RECORDS;

pub(crate) use certificates::RefusedCertificates;
use file::AuditFiles;
use limits::AUDIT_QUEUE_BYTES;
pub(crate) use request::{AuditNotes, AuditedRequest, Subject};
pub use token_file::AuditedTokenFile;

/// The status of the record that precedes an administrative change.
const STATUS_BEGUN: u16 = 102;

/// The status of a request whose client left before the response, as in the logs of nginx.
const STATUS_CLIENT_LEFT: u16 = 499;

/// Whether a node of this process has an audit log. Its requests then know where they come from.
static IS_ON: AtomicBool = AtomicBool::new(false);

/// Returns whether any request is recorded in this process.
pub(crate) fn is_on() -> bool {
    IS_ON.load(Ordering::Relaxed)
}

/// The audit log of a node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct AuditLog {
    records: SyncSender<QueuedLine>,
    counts: Arc<Counts>,
    includes_data: bool,
    /// Whether something takes the lines from the queue, so that a change can wait for its record.
    has_writer: bool,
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

/// A line of the log. [`file`] relies on the order of the first two fields. Programs rely on the fields
/// that are no `Option`; an event that is no request has empty texts.
#[serde_with::skip_serializing_none]
#[derive(Debug, Default, Serialize)]
struct AuditRecord {
    time: String,
    kind: Kind,
    /// What happened, if it was no request.
    event: Option<&'static str>,
    request_id: String,
    user: Option<String>,
    from: Option<String>,
    method: &'static str,
    /// The path, which names the namespace and the key, and the range of a scan.
    target: String,
    /// What the body names.
    #[serde(skip_serializing_if = "Map::is_empty")]
    details: Map<String, Value>,
    status: u16,
    outcome: &'static str,
    /// Why the client was refused.
    reason: Option<String>,
    /// The number of records before this one that are missing.
    missed: Option<u64>,
    /// The number of the pending record that this one replaces.
    #[serde(skip)]
    pending: Option<u64>,
}

/// A record that waits for the disk.
#[derive(Debug)]
struct QueuedLine {
    kind: Kind,
    text: Vec<u8>,
    missed: u64,
    step: Step,
}

/// What a line is for the [pending record](pending) of its change.
#[derive(Debug)]
enum Step {
    /// The line has no pending record.
    Only,
    /// The line is the pending record with this number. The sender gets whether it is on the disk.
    Ahead(u64, oneshot::Sender<bool>),
    /// The line replaces the pending record with this number. An empty line only removes that record.
    Final(u64),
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
    /// When the file cannot be written, or [`Self::check`] fails.
    pub fn open(path: &Path, includes_data: bool, env: &Env) -> io::Result<Self> {
        let mut files = AuditFiles::open(path)?;
        if let Err(error) = files.recover() {
            let path = path.display();
            tracing::error!(%path, %error, "cannot add pending records to the audit log");
        }
        let (log, queue) = Self::with_queue(includes_data);
        let counts = Arc::clone(&log.counts);
        drop(env.tasks.thread("audit log", move || write_all(&mut files, &queue, &counts)));
        IS_ON.store(true, Ordering::Relaxed);
        Ok(Self { has_writer: true, ..log })
    }

    /// Checks the names of the log and of its older files, and changes nothing.
    ///
    /// # Errors
    ///
    /// When one of them has a file that is no audit log.
    pub fn check(path: &Path) -> io::Result<()> {
        file::check_names(path)
    }

    fn with_queue(includes_data: bool) -> (Self, Receiver<QueuedLine>) {
        let (records, queue) = sync_channel(2 * AUDIT_QUEUE_RECORDS);
        (Self { records, counts: Arc::default(), includes_data, has_writer: false }, queue)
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
        let step = record.pending.map_or(Step::Only, Step::Final);
        if !self.enqueue(QueuedLine { kind, text: record.line(), missed, step }) {
            self.counts.lose(kind, missed);
        }
    }

    /// Writes the pending record of a change, and waits until it is on the disk. The change goes on without
    /// the record after `wait`, or if the disk fails: an operator must be able to revoke a token, or to
    /// replace this node.
    async fn add_ahead(&self, record: AuditRecord, number: u64, wait: Duration) {
        if !self.has_writer {
            return;
        }
        let outcome = outcome_name(Outcome::Unknown);
        let record = AuditRecord { kind: Kind::Admin, status: STATUS_BEGUN, outcome, ..record };
        let (done, written) = oneshot::channel();
        let step = Step::Ahead(number, done);
        let line = QueuedLine { kind: Kind::Admin, text: record.line(), missed: 0, step };
        if !self.enqueue(line) || tokio::time::timeout(wait, written).await != Ok(Ok(true)) {
            tracing::warn!(
                request_id = record.request_id,
                target = record.target,
                "an administrative change begins before its audit record is on the disk"
            );
        }
    }

    /// Removes the pending record of a change that had no effect.
    fn withdraw(&self, number: u64) {
        let step = Step::Final(number);
        // A record that stays says only that the change has begun.
        self.enqueue(QueuedLine { kind: Kind::Admin, text: Vec::new(), missed: 0, step });
    }

    /// Returns whether the queue had room for the line.
    fn enqueue(&self, line: QueuedLine) -> bool {
        let (queued, bytes) = (self.counts.queued(line.kind), line.bytes());
        let has_capacity = queued.fetch_add(bytes, Ordering::Relaxed) + bytes <= AUDIT_QUEUE_BYTES;
        let is_queued = has_capacity && self.records.try_send(line).is_ok();
        if !is_queued {
            queued.fetch_sub(bytes, Ordering::Relaxed);
        }
        is_queued
    }
}

impl AuditRecord {
    fn line(&self) -> Vec<u8> {
        let json = serde_json::to_string(self).expect("a record holds only JSON values");
        format!("{}\n", tetrarch_runtime::text::escaped(&json, &[])).into_bytes()
    }
}

/// Writes the records until the node ends.
fn write_all(files: &mut AuditFiles, queue: &Receiver<QueuedLine>, counts: &Counts) {
    let mut has_failed = false;
    while let Ok(line) = queue.recv() {
        let written = write_line(files, line, counts);
        if let (Err(error), false) = (&written, has_failed) {
            let path = files.path().display();
            tracing::error!(%path, %error, "cannot write the audit log; requests go on unrecorded");
        }
        has_failed = written.is_err();
    }
}

fn write_line(files: &mut AuditFiles, line: QueuedLine, counts: &Counts) -> io::Result<()> {
    let written = match line.step {
        Step::Only => files.write(line.kind, &line.text),
        Step::Ahead(number, _) => files.write_ahead(number, &line.text),
        Step::Final(number) => files.write_final(number, line.kind, &line.text),
    };
    counts.queued(line.kind).fetch_sub(line.bytes(), Ordering::Relaxed);
    match line.step {
        Step::Ahead(_, done) => {
            let _change_went_on = done.send(written.is_ok());
        }
        _ if written.is_err() => counts.lose(line.kind, line.missed),
        _ => {}
    }
    written
}

fn outcome_name(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Applied => "applied",
        Outcome::NotApplied => "not_applied",
        Outcome::Unknown => "unknown",
    }
}
