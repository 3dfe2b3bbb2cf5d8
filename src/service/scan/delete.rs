//! Deletes a range of keys: scans it, and deletes each key.
//!
//! Promises: every key of the scan's view is deleted, or an error says that some are not; keys that
//! are written after the view may remain or be deleted. Not atomic; repeating it is harmless.
//! Relies on batches for the deletes.

use crate::error::{ErrorKind, Outcome, ServiceError};
use crate::limits::{BATCH_PORTION, SCAN_PAGE_BYTES_MAX};
use crate::replica_read::namespace_groups::NamespaceGroups;
use crate::replica_read::{RowFields, scan_error};
use crate::resharding::across_resharding;
use crate::session::Session;
use crate::{BatchOp, Condition, Context, KeyRequest, KeyStep, ReadMode, Service, Step};
use tetrarch_model::{KeyReply, ReturnRow, WriteOp};

use super::{Item, KeyRange, Scan, ScanRequest, item};

/// Returns the error to report of several: the first with an unknown outcome, or else the first.
pub(crate) fn error_to_report(errors: Vec<ServiceError>) -> Option<ServiceError> {
    // The last of equal ones would be returned in the other order.
    let errors = errors.into_iter().rev();
    errors.max_by_key(|error| error.outcome() != Outcome::NotApplied)
}

/// Returns the error for a partial deletion, which must not read as if nothing had been done.
pub(crate) fn partial_failure(deleted: u64, error: ServiceError) -> ServiceError {
    if deleted == 0 {
        return error;
    }
    let reason = format!("{deleted} keys are deleted, then the request failed: {error}; repeat it");
    ServiceError { kind: ErrorKind::OutcomeUnknown { reason }, ..error }
}

/// The result of deleting a range.
#[derive(Clone, Debug)]
pub struct RangeDeleted {
    /// The number of deleted keys.
    pub keys: u64,
    /// The session that a read must carry to not see the deleted keys.
    pub seen: Session,
}

impl Service {
    /// Deletes the keys of a range.
    ///
    /// # Errors
    ///
    /// When some keys were not deleted; the error says how many are.
    pub async fn delete_range(
        &self,
        name: &str,
        range: KeyRange,
        context: Context,
    ) -> Result<RangeDeleted, ServiceError> {
        let mut deleted = RangeDeleted { keys: 0, seen: Session::default() };
        match across_resharding!(
            self.coordinator,
            &context,
            self.delete_all(name, range.clone(), context.clone(), &mut deleted).await
        ) {
            Ok(()) => Ok(deleted),
            Err(error) => Err(partial_failure(deleted.keys, error)),
        }
    }

    async fn delete_all(
        &self,
        name: &str,
        range: KeyRange,
        context: Context,
        deleted: &mut RangeDeleted,
    ) -> Result<(), ServiceError> {
        let mut namespace = self.query_context.namespace_groups(name, context.deadline).await?;
        let request = ScanRequest {
            range,
            fields: RowFields::Keys,
            read: ReadMode::Linearizable,
            ..ScanRequest::default()
        };
        let begin = async |namespace: &NamespaceGroups| {
            Scan { query_context: &self.query_context, namespace, request: &request }
                .begin(BATCH_PORTION, &context)
                .await
        };
        let mut merge = begin(&namespace).await?;
        let bytes = merge.bytes_max(BATCH_PORTION, SCAN_PAGE_BYTES_MAX);
        let _memory = self.reserve_for_scan(bytes, &context).await?;
        let batch = self.batch(name);
        loop {
            let deadline = context.deadline;
            let taken = merge.take(BATCH_PORTION, SCAN_PAGE_BYTES_MAX, deadline).await;
            let taken = taken.map_err(scan_error)?;
            if !self.query_context.is_current(&namespace, merge.epoch(), deadline).await? {
                namespace = self.query_context.namespace_groups(name, deadline).await?;
                merge = begin(&namespace).await?;
                continue;
            }
            if taken.is_empty() {
                return Ok(());
            }
            let mut ops = Vec::with_capacity(taken.len());
            for merged in taken {
                if let Item::Key { key, .. } = item(merged, namespace.tags)? {
                    let precondition = Condition::None;
                    let request = KeyRequest {
                        precondition,
                        op: WriteOp::Delete,
                        return_row: ReturnRow::Nothing,
                    };
                    let step = KeyStep { key, step: Step::Write(request) };
                    ops.push(BatchOp::new(ops.len() as u64, step));
                }
            }
            let mut errors = Vec::new();
            for result in batch.run(ops, context.clone()).await {
                match result {
                    Ok(result) => {
                        deleted.seen.note(result.group, result.index);
                        let existed =
                            matches!(result.reply, KeyReply::Deleted { existed: true, .. });
                        deleted.keys += u64::from(existed);
                    }
                    Err(error) => errors.push(error),
                }
            }
            if let Some(error) = error_to_report(errors) {
                return Err(error);
            }
        }
    }
}
