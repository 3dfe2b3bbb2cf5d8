//! Tells the errors of the object store that holds backups apart: a refusal, a lack of space, a refused certificate, an
//! incomplete listing.
//!
//! Relies on: two texts of `object_store`, whose types for them are private. The tests fail if they change.

use std::error::Error;
use std::io;

/// The certificate of an object store was refused, for this reason.
#[derive(Debug, thiserror::Error)]
#[error("the certificate is refused, because {0}")]
pub(super) struct CertificateRefused(pub String);

/// An object store may have more objects than it has listed, for this reason.
#[derive(Debug, thiserror::Error)]
#[error("the listing may be incomplete: {0}")]
pub(super) struct IncompleteListing(pub String);

/// Returns whether the store has refused a request for good, as it does for an object that it retains.
pub(super) fn is_refusal(error: &object_store::Error) -> bool {
    use object_store::Error::{AlreadyExists, PermissionDenied, Unauthenticated};
    matches!(error, PermissionDenied { .. } | Unauthenticated { .. } | AlreadyExists { .. })
}

/// Returns whether a bulk delete of S3 or Azure has failed for one object, which does not affect the others.
pub(super) fn is_kept_by_bulk_delete(error: &object_store::Error) -> bool {
    error.to_string().contains("request failed for key")
}

/// Returns whether a write has failed for lack of space, or because of a quota.
pub(super) fn is_full(error: &object_store::Error) -> bool {
    let mut io_errors = chain(error).filter_map(|cause| cause.downcast_ref::<io::Error>());
    io_errors.any(|cause| {
        matches!(cause.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
    })
}

/// Returns whether a failed write may still take effect: the store has not rejected it, or only a retry of it.
pub(super) fn may_take_effect(error: &object_store::Error) -> bool {
    let is_rejected = is_refusal(error) || is_full(error);
    !is_rejected || error.to_string().contains(" retries, max_retries")
}

pub(super) fn is_certificate_refused(error: &object_store::Error) -> bool {
    chain(error).any(|cause| cause.is::<CertificateRefused>())
}

pub(super) fn is_incomplete_listing(error: &object_store::Error) -> bool {
    chain(error).any(|cause| cause.is::<IncompleteListing>())
}

/// Returns an error and its causes.
fn chain(error: &object_store::Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(Some(error as &dyn Error), |&cause| cause.source())
}
