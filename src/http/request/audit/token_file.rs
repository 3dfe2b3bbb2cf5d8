//! The record of the change by which `--admin-token-file` makes a token that of an administrator.
//!
//! Promises: all attempts of one change have one record, and none if the change had no effect.

use super::limits::AUDIT_AHEAD_WAIT_MAX;
use super::{AuditLog, AuditRecord, Kind, outcome_name};
use crate::ApiState;
use crate::request::parse::time::rfc3339;
use tetrarch_service::{Outcome, Service};

/// A change by `--admin-token-file` that has begun. Dropping it writes the record.
#[derive(Debug)]
pub struct AuditedTokenFile {
    log: AuditLog,
    service: Service,
    details: [(&'static str, String); 2],
    pending: u64,
    /// The outcome of the last attempt; `Unknown` during an attempt.
    pub outcome: Outcome,
}

impl AuditedTokenFile {
    /// Records that `--admin-token-file` begins to make a token that of an administrator. Returns `None`
    /// without an audit log.
    pub(crate) async fn begin(state: &ApiState, user: &str, token_id: &str) -> Option<Self> {
        let change = Self {
            log: state.audit.clone()?,
            service: state.service.clone(),
            details: [("user", user.to_owned()), ("token_id", token_id.to_owned())],
            pending: state.service.env().rng.next(),
            outcome: Outcome::NotApplied,
        };
        change.log.add_ahead(change.record(), change.pending, AUDIT_AHEAD_WAIT_MAX).await;
        Some(change)
    }
}

impl AuditedTokenFile {
    fn record(&self) -> AuditRecord {
        let details = self.details.clone().map(|(name, text)| (name.into(), text.into()));
        AuditRecord {
            time: rfc3339(self.service.env().clock.wall_ms()),
            kind: Kind::Admin,
            event: Some("admin_token_file"),
            details: details.into_iter().collect(),
            status: if self.outcome == Outcome::Applied { 200 } else { 504 },
            outcome: outcome_name(self.outcome),
            pending: Some(self.pending),
            ..AuditRecord::default()
        }
    }
}

impl Drop for AuditedTokenFile {
    fn drop(&mut self) {
        match self.outcome {
            Outcome::NotApplied => self.log.withdraw(self.pending),
            Outcome::Applied | Outcome::Unknown => self.log.add(self.record()),
        }
    }
}
