//! Tests of the outcomes of errors.

use super::*;

#[test]
fn outcome_is_unknown_only_after_a_proposal() {
    let reason = String::new();
    for (kind, outcome) in [
        (ErrorKind::Unavailable { reason: reason.clone() }, Outcome::NotApplied),
        (ErrorKind::Overloaded { reason: reason.clone() }, Outcome::NotApplied),
        (ErrorKind::DiskFull { reason: reason.clone() }, Outcome::NotApplied),
        (ErrorKind::OutcomeUnknown { reason: reason.clone() }, Outcome::Unknown),
        (ErrorKind::Internal { reason }, Outcome::Unknown),
        (ErrorKind::TooLarge { limit: 1 }, Outcome::NotApplied),
        (ErrorKind::RequestTooLarge { limit: 1 }, Outcome::NotApplied),
    ] {
        assert_eq!(ServiceError::from(kind.clone()).outcome(), outcome, "{kind:?}");
    }
}
