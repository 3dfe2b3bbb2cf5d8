//! The results that the client gives to operations of a batch for which no node has sent one.

use std::borrow::Cow;

use super::{BatchOp, BatchResult, ClientError, Outcome};

/// What is reported of the operations that have no result.
pub(super) struct Missing {
    status: u16,
    outcome: Outcome,
    code: Cow<'static, str>,
    detail: Cow<'static, str>,
}

impl Missing {
    pub(super) const UNKNOWN: Self = Self {
        status: 504,
        outcome: Outcome::Unknown,
        code: Cow::Borrowed("undetermined"),
        detail: Cow::Borrowed("no node could say in time whether it took effect"),
    };

    pub(super) const TOO_LARGE: Self = Self {
        status: 413,
        outcome: Outcome::NotApplied,
        code: Cow::Borrowed("too_large"),
        detail: Cow::Borrowed(
            "a proxy refuses a request with only this operation as too large: raise its limit on \
             the length of bodies",
        ),
    };

    /// The server refused the rest of the batch for this reason.
    pub(super) fn invalid(reason: String) -> Self {
        let (code, detail) = ("invalid".into(), reason.into());
        Self { status: 400, outcome: Outcome::NotApplied, code, detail }
    }

    /// The last request certainly had no effect.
    pub(super) fn not_applied(error: &ClientError) -> Self {
        let status = match error {
            ClientError::Refused { problem, .. } => problem.status,
            _ => 503,
        };
        let code = error.code().unwrap_or("unavailable").to_owned().into();
        Self { status, outcome: Outcome::NotApplied, code, detail: error.to_string().into() }
    }

    pub(super) fn result(&self, n: u64, op: &BatchOp) -> BatchResult {
        BatchResult {
            id: op.id.clone(),
            n,
            status: self.status,
            outcome: self.outcome,
            etag: None,
            revision: None,
            code: Some(self.code.to_string()),
            detail: Some(self.detail.to_string()),
            value: None,
            value64: None,
            siblings: None,
            receipt: None,
            context: None,
            replayed: false,
        }
    }
}
