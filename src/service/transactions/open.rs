//! Reads the open transactions of a group at any of its replicas, for scans and cuts.

use crate::error::ServiceError;
use crate::limits::SCAN_PAGE_BYTES_MAX;
use crate::query_context::QueryContext;
use crate::replica_read::{PageQuery, ReplicaQuery, RowFields, read_page, scan_error};
use crate::routing::forward::ForwardError;
use crate::routing::local::{LocalExecution, read_rejection};
use crate::{Context, internal};
use tetrarch_model::rows::{ABORTS_KEY, DECISIONS_KEY, LOCKS_KEY};
use tetrarch_model::transaction::{Decisions, LockTable, Locks, decode_table};
use tetrarch_model::{CodecError, GroupId, NamespaceId};
use tetrarch_runtime::boxed;
use tetrarch_runtime::planted::{self, Bug};

impl QueryContext {
    /// Returns the locks and the decisions of a group, and their index, which is `at_least` or later.
    pub(crate) async fn open_transactions_of(
        &self,
        group: GroupId,
        at_least: u64,
        context: &Context,
    ) -> Result<(LockTable, Decisions, u64), ServiceError> {
        let query = ReplicaQuery::Page(PageQuery {
            from: LOCKS_KEY.into(),
            to: ABORTS_KEY.into(),
            reverse: false,
            at: None,
            at_least,
            limit: 2,
            bytes_max: SCAN_PAGE_BYTES_MAX,
            fields: RowFields::Rows,
            grouping: None,
        });
        let page = read_page(&*self.reader, group, query, context.deadline).await;
        let page = page.map_err(scan_error)?;
        let row = |key: &[u8]| page.items.iter().find(|item| item.key == key)?.row.as_ref();
        let damaged = |error: CodecError| internal(group, &error.to_string());
        let locks = decode_table(row(LOCKS_KEY)).map_err(damaged)?;
        Ok((locks, decode_table(row(DECISIONS_KEY)).map_err(damaged)?, page.at))
    }

    /// Returns an index from which on a group has ended the intents that may write to a namespace at `index`.
    /// They may be those of committed transactions.
    #[boxed]
    pub async fn index_after_intents(
        &self,
        (group, index): (GroupId, u64),
        namespace: NamespaceId,
        context: &Context,
    ) -> Result<u64, ServiceError> {
        let mut at_least = index;
        loop {
            let (table, _, at) = self.open_transactions_of(group, at_least, context).await?;
            let mut earlier = table.locks.iter().filter(|locks| locks.intent <= index);
            if !earlier.any(|locks| may_write(locks, namespace)) {
                return Ok(at);
            }
            at_least = at + 1;
        }
    }
}

impl LocalExecution<'_> {
    /// Waits until the local replica has ended its present intents that may write to a namespace.
    pub(crate) async fn wait_for_writers(
        &self,
        namespace: NamespaceId,
    ) -> Result<(), ForwardError> {
        let (table, _): (LockTable, u64) =
            self.coordinator.table(self.group, LOCKS_KEY).map_err(read_rejection)?;
        for locks in &table.locks {
            if may_write(locks, namespace) {
                self.coordinator.metrics.fast_paths.first_pages_locked.inc();
                if !planted::active(Bug::FirstPagesIgnoreIntents) {
                    self.wait_for_intent(locks.intent).await?;
                }
            }
        }
        Ok(())
    }
}

fn may_write(locks: &Locks, namespace: NamespaceId) -> bool {
    locks.namespace == namespace && !locks.keys.writes.is_empty()
}
