//! Reports refused client certificates in the node's log and in the audit log.
//!
//! Promises: at most one report in each [`AUDIT_CERTIFICATE_PAUSE`]; it says how many were left out before.

use std::net::SocketAddr;

use parking_lot::Mutex;

use super::limits::AUDIT_CERTIFICATE_PAUSE;
use super::text::cut;
use super::{AuditRecord, Kind, outcome_name};
use crate::ApiState;
use crate::request::parse::time::rfc3339;
use tetrarch_runtime::Instant;
use tetrarch_service::Outcome;

/// When a refused certificate was last reported, and how many were refused since.
#[derive(Debug, Default)]
pub(crate) struct RefusedCertificates(Mutex<Option<(Instant, u64)>>);

impl RefusedCertificates {
    /// Counts a refusal. If it is to be reported, returns how many were not since the last report.
    fn count(&self, now: Instant) -> Option<u64> {
        let mut last = self.0.lock();
        if let Some((at, unreported)) = last.as_mut()
            && now.since(*at) < AUDIT_CERTIFICATE_PAUSE
        {
            *unreported += 1;
            return None;
        }
        Some(last.replace((now, 0)).map_or(0, |(_, unreported)| unreported))
    }
}

/// Reports that the TLS handshake with a client failed because of the client's certificate.
pub(crate) fn refused_certificate(state: &ApiState, from: SocketAddr, reason: &str) {
    let clock = &state.service.env().clock;
    let Some(unreported) = state.metrics.refused_certificates.count(clock.now()) else {
        return;
    };
    let reason = cut(reason.to_owned());
    tracing::warn!(%from, reason, unreported, "refused the certificate of a client");
    let Some(log) = &state.audit else { return };
    log.add(AuditRecord {
        time: rfc3339(clock.wall_ms()),
        kind: Kind::Refusal,
        event: Some("certificate_refused"),
        from: Some(from.to_string()),
        details: [("unreported".to_owned(), unreported.into())].into_iter().collect(),
        status: 401,
        outcome: outcome_name(Outcome::NotApplied),
        reason: Some(reason),
        ..AuditRecord::default()
    });
}
