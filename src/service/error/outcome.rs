//! What a client may conclude from each error about the effect of its request.

use super::{ErrorKind, Outcome, ServiceError};

impl ServiceError {
    /// Returns what the client may conclude about the effect of its request.
    pub fn outcome(&self) -> Outcome {
        match &self.kind {
            ErrorKind::Unacknowledged { .. }
            | ErrorKind::Unfinished { .. }
            | ErrorKind::ResultNotKept { changed: true } => Outcome::Applied,
            ErrorKind::OutcomeUnknown { .. }
            | ErrorKind::PartlyOverloaded(_)
            | ErrorKind::Internal { .. }
            | ErrorKind::NamespaceDeleted { .. } => Outcome::Unknown,
            ErrorKind::Invalid { .. }
            | ErrorKind::NamespaceNotFound { .. }
            | ErrorKind::ModeUnsupported { .. }
            | ErrorKind::Switching
            | ErrorKind::NoSwitch { .. }
            | ErrorKind::KeyTooLong { .. }
            | ErrorKind::TooLarge { .. }
            | ErrorKind::RequestTooLarge { .. }
            | ErrorKind::Refused { .. }
            | ErrorKind::Unavailable { .. }
            | ErrorKind::Resharded
            | ErrorKind::Overloaded { .. }
            | ErrorKind::DiskFull { .. }
            | ErrorKind::NamespaceExists { .. }
            | ErrorKind::Quota { .. }
            | ErrorKind::QuotaWithHistory { .. }
            | ErrorKind::PreconditionFailed { .. }
            | ErrorKind::CrossGroup { .. }
            | ErrorKind::DuplicateKey { .. }
            | ErrorKind::CursorGone { .. }
            | ErrorKind::BeforeHistory { .. }
            | ErrorKind::InvalidCursor { .. }
            | ErrorKind::SessionBehind { .. }
            | ErrorKind::VectorBehind { .. }
            | ErrorKind::TooStale { .. }
            | ErrorKind::NoLease { .. }
            | ErrorKind::LockBusy { .. }
            | ErrorKind::Patch { .. }
            | ErrorKind::HistoryOff { .. }
            | ErrorKind::TooManyWatches { .. }
            | ErrorKind::Rejected { .. }
            | ErrorKind::IdempotencyMismatch
            | ErrorKind::ResultNotKept { changed: false }
            | ErrorKind::LockNotHeld => Outcome::NotApplied,
        }
    }

    /// Returns the error for a request that only reads, and so has no effect whatever became of its proposal.
    pub fn of_read(self) -> Self {
        match self.kind {
            ErrorKind::OutcomeUnknown { reason } => {
                Self { kind: ErrorKind::Unavailable { reason }, ..self }
            }
            _ => self,
        }
    }

    /// Returns the error of a request of which one part has failed so, while others may be written.
    #[must_use]
    pub fn of_part(self) -> Self {
        let kind = match self.kind {
            ErrorKind::Overloaded { reason } => ErrorKind::PartlyOverloaded(reason),
            _ => ErrorKind::OutcomeUnknown { reason: self.to_string() },
        };
        Self { kind, ..self }
    }
}
