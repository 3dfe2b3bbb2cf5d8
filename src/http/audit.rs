//! The audit log: which user did what, from where, and with what outcome.
//!
//! ```text
//!   middleware ---> AuditedRequest ---> response ---> queue ---> a thread ---> the file, line by line
//! ```
//!
//! Promises: administrative changes and refused requests are always recorded, others on request.
//! Values, tokens and request bodies are never recorded. Writing never delays a request: if the disk
//! is slower than the requests, records are left out, and a line says how many. A file of
//! [`AUDIT_FILE_BYTES`] is renamed, and the oldest of [`AUDIT_FILES_MAX`] is deleted.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use axum::extract::Request;
use axum::http::Method;
use axum::response::Response;
use serde::Serialize;

use tetrarch_runtime::Env;
use tetrarch_service::{Access, Outcome};

use super::access::Need;
use super::parse::time::rfc3339;
use super::routes::RouteEntry;
use super::trace::RequestOrigin;
use crate::limits::{AUDIT_FILE_BYTES, AUDIT_FILES_MAX, AUDIT_QUEUE_RECORDS, AUDIT_TARGET_BYTES};
use crate::parameters::query::{END, KEY, PREFIX, START};

/// Whether a node of this process has an audit log. Its requests then know where they come from.
static IS_ON: AtomicBool = AtomicBool::new(false);

/// Returns whether any request is recorded in this process.
pub(super) fn is_on() -> bool {
    IS_ON.load(Ordering::Relaxed)
}

/// The audit log of a node.
#[derive(Debug)]
pub struct AuditLog {
    records: SyncSender<AuditRecord>,
    missed: AtomicU64,
    includes_data: bool,
}

/// A line of the log.
#[serde_with::skip_serializing_none]
#[derive(Debug, Serialize)]
struct AuditRecord {
    time: String,
    request_id: String,
    user: Option<String>,
    from: Option<String>,
    method: &'static str,
    /// The path, which names the namespace and the key, and the range of a scan.
    target: String,
    status: u16,
    outcome: &'static str,
    /// The number of records before this one that are missing.
    #[serde(skip_serializing_if = "is_zero")]
    missed: u64,
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl AuditLog {
    /// Opens the log. With `includes_data`, requests for keys are recorded too.
    ///
    /// # Errors
    ///
    /// When the file cannot be written.
    pub fn open(path: &Path, includes_data: bool, env: &Env) -> io::Result<Self> {
        let mut file = AuditFile::open(path)?;
        let (records, queue) = sync_channel(AUDIT_QUEUE_RECORDS);
        drop(env.tasks.thread("audit log", move || file.write_all(&queue)));
        IS_ON.store(true, Ordering::Relaxed);
        Ok(Self { records, missed: AtomicU64::new(0), includes_data })
    }

    fn add(&self, mut record: AuditRecord) {
        record.missed = self.missed.swap(0, Ordering::Relaxed);
        let missed = record.missed;
        if self.records.try_send(record).is_err() {
            self.missed.fetch_add(missed + 1, Ordering::Relaxed);
        }
    }
}

/// The file that is being written.
struct AuditFile {
    path: PathBuf,
    file: File,
    bytes: u64,
}

impl AuditFile {
    fn open(path: &Path) -> io::Result<Self> {
        let file = OpenOptions::new().append(true).create(true).mode(0o600).open(path)?;
        let bytes = file.metadata()?.len();
        Ok(Self { path: path.to_owned(), file, bytes })
    }

    /// Writes the records until the node ends.
    fn write_all(&mut self, queue: &Receiver<AuditRecord>) {
        let mut has_failed = false;
        while let Ok(record) = queue.recv() {
            let written = self.write(&record);
            if let (Err(error), false) = (&written, has_failed) {
                let path = self.path.display();
                tracing::error!(%path, %error, "cannot write the audit log; requests go on unrecorded");
            }
            has_failed = written.is_err();
        }
    }

    fn write(&mut self, record: &AuditRecord) -> io::Result<()> {
        let mut line = serde_json::to_vec(record)?;
        line.push(b'\n');
        if self.bytes > 0 && self.bytes + line.len() as u64 > AUDIT_FILE_BYTES {
            self.rotate()?;
        }
        self.file.write_all(&line)?;
        self.bytes += line.len() as u64;
        Ok(())
    }

    /// Renames `audit.log` to `audit.log.1`, `audit.log.1` to `audit.log.2`, and so on.
    #[allow(clippy::disallowed_methods, reason = "no simulation has an audit log")]
    fn rotate(&mut self) -> io::Result<()> {
        let numbered = |number: usize| {
            let mut name = self.path.clone().into_os_string();
            name.push(format!(".{number}"));
            PathBuf::from(name)
        };
        for number in (1..AUDIT_FILES_MAX - 1).rev() {
            match std::fs::rename(numbered(number), numbered(number + 1)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        std::fs::rename(&self.path, numbered(1))?;
        *self = Self::open(&self.path)?;
        Ok(())
    }
}

/// A request that may be recorded when it is answered.
#[derive(Debug)]
pub(super) struct AuditedRequest {
    target: String,
    from: Option<String>,
    user: Option<String>,
    /// Whether it is recorded whatever its outcome.
    is_wanted: bool,
}

impl AuditedRequest {
    pub(super) fn begin(log: &AuditLog, entry: Option<&RouteEntry>, request: &Request) -> Self {
        let origin = request.extensions().get::<RequestOrigin>();
        let is_change = !matches!(*request.method(), Method::GET | Method::HEAD);
        let is_administrative =
            entry.and_then(|entry| entry.need(request.method())).is_some_and(Need::is_admin);
        Self {
            target: target(request),
            from: origin.map(|RequestOrigin(address)| address.to_string()),
            user: None,
            is_wanted: log.includes_data || (is_change && is_administrative),
        }
    }

    /// Records who the client is.
    pub(super) fn identify(&mut self, access: &Access) {
        self.user = access.user().map(str::to_owned);
    }

    /// Adds the request to the log, if it belongs there.
    pub(super) fn answered(
        self,
        log: &AuditLog,
        method: &'static str,
        request_id: &str,
        response: &Response,
        now_ms: u64,
    ) {
        let status = response.status().as_u16();
        if !self.is_wanted && !matches!(status, 401 | 403) {
            return;
        }
        let outcome = match response.extensions().get::<Outcome>() {
            None | Some(Outcome::Applied) => "applied",
            Some(Outcome::NotApplied) => "not_applied",
            Some(Outcome::Unknown) => "unknown",
        };
        log.add(AuditRecord {
            time: rfc3339(now_ms),
            request_id: request_id.to_owned(),
            user: self.user,
            from: self.from,
            method,
            target: self.target,
            status,
            outcome,
            missed: 0,
        });
    }
}

/// Returns the path, with the parameters that name keys.
fn target(request: &Request) -> String {
    let mut target = request.uri().path().to_owned();
    let names_keys = |pair: &&str| {
        let name = pair.split('=').next().unwrap_or_default();
        [KEY, PREFIX, START, END].iter().any(|known| known.name() == name.trim_end_matches("64"))
    };
    let pairs = request.uri().query().unwrap_or_default().split('&').filter(names_keys);
    for (number, pair) in pairs.enumerate() {
        target.push(if number == 0 { '?' } else { '&' });
        target.push_str(pair);
    }
    // hyper accepts other characters than ASCII in a path.
    let end = (0..=AUDIT_TARGET_BYTES.min(target.len())).rev();
    let end = end.into_iter().find(|end| target.is_char_boundary(*end));
    target.truncate(end.unwrap_or_default());
    target
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_path_is_cut_between_characters() {
        for begin in ["/", "/a"] {
            let path = format!("{begin}{}", "é".repeat(AUDIT_TARGET_BYTES));
            let request = Request::builder().uri(path).body(axum::body::Body::empty()).unwrap();
            let target = target(&request);
            assert!(target.len() + 1 >= AUDIT_TARGET_BYTES && target.len() <= AUDIT_TARGET_BYTES);
        }
    }

    #[test]
    fn full_files_are_renamed_and_the_oldest_is_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        let record = AuditRecord {
            time: String::new(),
            request_id: String::new(),
            user: None,
            from: None,
            method: "PUT",
            target: "/".to_owned(),
            status: 200,
            outcome: "applied",
            missed: 0,
        };
        let mut file = AuditFile::open(&path).unwrap();
        for _ in 0..AUDIT_FILES_MAX + 2 {
            file.write(&record).unwrap();
            file.bytes = AUDIT_FILE_BYTES;
        }
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), AUDIT_FILES_MAX);
        let text = std::fs::read_to_string(&path).unwrap();
        assert!(text.ends_with("\n") && text.lines().count() == 1, "{text}");
    }
}
