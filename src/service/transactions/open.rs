//! Reads the open transactions of a group at any of its replicas, for scans and cuts, and tells a scan whether the
//! local replica has any.

use crate::causal_cut::is_txn_control_record;
use crate::error::ServiceError;
use crate::limits::SCAN_PAGE_BYTES_MAX;
use crate::query_context::QueryContext;
use crate::replica_read::limits::FIRST_PAGES_CONTROL_BYTES_MAX;
use crate::replica_read::{PageQuery, ReplicaQuery, RowFields, read_page, scan_error};
use crate::{Context, Coordinator, internal};
use tetrarch_model::control_record::control_rows;
use tetrarch_model::rows::{ABORTS_KEY, DECISIONS_KEY, LOCKS_KEY};
use tetrarch_model::transaction::{Decisions, LockTable, Locks, decode_table};
use tetrarch_model::{CodecError, GroupId, NamespaceId};
use tetrarch_runtime::boxed;
use tetrarch_storage::state::Change;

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

impl Coordinator {
    /// Returns whether the local replica may have an intent that writes to a namespace.
    pub(crate) fn may_have_writing_intent(&self, group: GroupId, namespace: NamespaceId) -> bool {
        if !self.groups.has_transactions(group) {
            return false;
        }
        let Ok((table, _)) = self.table::<LockTable>(group, LOCKS_KEY) else { return true };
        table.locks.iter().any(|locks| may_write(locks, namespace))
    }

    /// Returns whether an entry of the local replica after one index and up to another may have applied a part of a
    /// transaction across groups to a namespace.
    pub(crate) fn may_have_applied_part(
        &self,
        group: GroupId,
        namespace: NamespaceId,
        after: u64,
        up_to: u64,
    ) -> bool {
        if up_to <= after || self.groups.last_transaction_step(group) <= after {
            return false;
        }
        // That transaction may belong to another namespace, which the control records tell.
        let unmarked =
            self.routing_table().and_then(|routes| routes.catalog.last_unmarked(namespace));
        if unmarked.is_none_or(|last| last.get(&group).is_some_and(|index| *index > after)) {
            return true;
        }
        let (from, to) = control_rows(namespace);
        let found =
            self.groups.changes(group, after, (&from, Some(&to)), FIRST_PAGES_CONTROL_BYTES_MAX);
        let Ok(Ok(found)) = found else { return true };
        let is_part = |change: &Change| change.index <= up_to && is_txn_control_record(change);
        found.upto < up_to || found.changes.iter().any(is_part)
    }
}

fn may_write(locks: &Locks, namespace: NamespaceId) -> bool {
    locks.namespace == namespace && !locks.keys.writes.is_empty()
}
