//! The limits of the queue and the records of the audit log.

use std::time::Duration;

/// Bytes of records that wait for the disk; further ones are left out. Administrative records have as many
/// bytes and records for themselves.
pub(super) const AUDIT_QUEUE_BYTES: usize = 8 * 1024 * 1024;

/// Longest wait of an administrative change for one write of its pending record.
pub(super) const AUDIT_AHEAD_WAIT_MAX: Duration = Duration::from_secs(1);

/// Most lines of a batch in one record.
pub(super) const AUDIT_RECORD_KEYS_MAX: usize = 128;

/// Time after the report of a refused client certificate in which further ones are only counted.
pub(super) const AUDIT_CERTIFICATE_PAUSE: Duration = Duration::from_secs(1);

/// Most query parameters in the target of a record. A valid request has fewer that name its target.
pub(super) const AUDIT_PARAMETERS_MAX: usize = 6;

/// Longest file of a pending change, in bytes: far more than its few records.
pub(super) const AUDIT_PENDING_BYTES_MAX: u64 = 64 * 1024 * 1024;
