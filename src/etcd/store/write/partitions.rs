//! Divides a range of the layout `kubernetes` by its partitions, and deletes it.
//!
//! Promises: the keys of each partition are deleted at one revision. A failure after the first partition has an
//! unknown outcome, and a repetition deletes the rest.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Written;
use super::limits::{PIECES_BYTES_MAX, PIECES_PAGE_KEYS};
use crate::store::{EtcdError, EtcdNamespace};
use tetrarch_model::end_of_prefix;
use tetrarch_model::etcd::{
    Delete, EtcdOp, KeyValue, Refusal, Span, Step, StepResult, Txn, TxnResult, kubernetes_partition,
};
use tetrarch_model::limits::{ETCD_ITEM_BYTES, RESULT_BYTES_MAX};
use tetrarch_service::scan::range::after;
use tetrarch_service::{Context, ErrorCode, ErrorKind, Item, KeyRange, RowFields, ScanRequest};

/// Returns the part of a span around one of its keys that has only keys of the same partition.
fn piece_around(key: &[u8], span: &Span) -> Span {
    let (from, to) = match kubernetes_partition(key).len() {
        0 if key < &b"/"[..] => (&b""[..], Some(Bytes::from_static(b"/"))),
        0 if key >= &b"0"[..] => (&b"0"[..], None),
        length => match key.get(..=length).filter(|_| length > 0) {
            Some(prefix) => (prefix, end_of_prefix(prefix)),
            None => (key, Some(after(key))),
        },
    };
    Span {
        from: Bytes::copy_from_slice(from.max(&span.from)),
        to: to.into_iter().chain(span.to.clone()).min(),
    }
}

impl EtcdNamespace {
    /// Deletes a range. Dropping the future does not cancel the deletion in a partition.
    ///
    /// # Errors
    ///
    /// As [`Self::put`].
    pub async fn delete(&self, delete: Delete, context: &Context) -> Result<Written, EtcdError> {
        if delete.span.from.is_empty() || self.partition_prefix(&delete.span).is_ok() {
            return self
                .txn(Txn { then: vec![Step::Delete(delete)], ..Txn::default() }, context)
                .await;
        }
        Box::pin(self.delete_in_each(delete, context)).await
    }

    async fn delete_in_each(
        &self,
        delete: Delete,
        context: &Context,
    ) -> Result<Written, EtcdError> {
        let Delete { span, has_previous } = delete;
        let mut revision = self.revision(context).await?;
        let mut partitions = BTreeMap::<Bytes, Txn>::new();
        for span in self.pieces(&span, context).await? {
            let txn = partitions.entry(self.prefix_of_key(&span.from)).or_default();
            txn.then.push(Step::Delete(Delete { span, has_previous }));
        }
        if has_previous {
            self.check_result_fits(span).await?;
        }
        let memory =
            self.reserve_result(if has_previous { RESULT_BYTES_MAX } else { 0 }, context).await?;
        let (mut deleted, mut previous, mut bytes) = (0, Vec::new(), 0);
        for (prefix, txn) in partitions {
            let context = Context { deadline: self.own_context().deadline, ..context.clone() };
            let done = match bytes > RESULT_BYTES_MAX {
                true => Err(Refusal::ResultTooLarge.into()),
                false => {
                    self.execute(self.slot_of(&prefix), None, EtcdOp::Txn(txn), &context).await
                }
            };
            let (at, result) = done.map_err(|error| {
                let reason = format!(
                    "at least {deleted} keys are deleted, and a retry deletes the rest: {error}"
                );
                if deleted == 0 { error } else { ErrorKind::OutcomeUnknown { reason }.into() }
            })?;
            revision = revision.max(at);
            for (_, step) in result.results {
                if let StepResult::Delete(count, keys) = step {
                    deleted += count;
                    bytes += keys.iter().map(KeyValue::bytes).sum::<usize>();
                    previous.extend(keys);
                }
            }
        }
        previous.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        let results = vec![(revision, StepResult::Delete(deleted, previous))];
        Ok((revision, TxnResult { succeeded: true, results }, memory))
    }

    /// Returns spans that have all current keys of a span, in their order. Each is within one partition.
    pub(in crate::store) async fn pieces(
        &self,
        span: &Span,
        context: &Context,
    ) -> Result<Vec<Span>, EtcdError> {
        let (mut pieces, mut bytes) = (Vec::<Span>::new(), 0);
        let mut next = Some(span.from.clone());
        while let Some(from) = next.take() {
            let rest = Span { from, to: span.to.clone() };
            for (key, _) in self.first_keys(&rest, RowFields::Keys).await? {
                if pieces.last().is_none_or(|last| !last.contains(&key)) {
                    let piece = piece_around(&key, span);
                    bytes += ETCD_ITEM_BYTES + 2 * piece.from.len();
                    next.clone_from(&piece.to);
                    pieces.push(piece);
                }
            }
            if bytes > PIECES_BYTES_MAX {
                let reason = format!(
                    "the range has {} resource types or more: use smaller ranges, or the layout etcd",
                    pieces.len()
                );
                return Err(ErrorKind::Rejected { code: ErrorCode::ResultTooLarge, reason }.into());
            }
        }
        self.wait_for_deletions(context).await?;
        // The client also learns that the other partitions are empty, which no later query visits.
        self.record_all_seen(context).await?;
        Ok(pieces)
    }

    /// Refuses a span whose versions do not fit into a response, before anything is deleted.
    async fn check_result_fits(&self, mut span: Span) -> Result<(), EtcdError> {
        let mut bytes = 0;
        while bytes <= RESULT_BYTES_MAX {
            let keys = self.first_keys(&span, RowFields::Rows).await?;
            let Some((last, _)) = keys.last() else { return Ok(()) };
            bytes +=
                keys.iter().map(|(key, value)| ETCD_ITEM_BYTES + key.len() + value).sum::<usize>();
            span.from = after(last);
        }
        Err(Refusal::ResultTooLarge.into())
    }

    /// Returns the first keys of a span in all groups, with the lengths of their values; none only if it has none.
    async fn first_keys(
        &self,
        span: &Span,
        fields: RowFields,
    ) -> Result<Vec<(Bytes, usize)>, EtcdError> {
        let (mut keys, mut cursor) = (Vec::new(), None);
        while keys.is_empty() && !span.is_empty() {
            let range = KeyRange::new(b"", &span.from, span.to.as_deref());
            let request = ScanRequest { range, fields, ..ScanRequest::default() };
            let page = self.service.scan(
                &self.name,
                request,
                PIECES_PAGE_KEYS,
                cursor.as_deref(),
                self.own_context(),
            );
            let page = page.await?;
            for item in page.items {
                if let Item::Key { key, row, .. } = item {
                    keys.push((key, row.map_or(0, |row| row.value.len())));
                }
            }
            cursor = page.next;
            if cursor.is_none() {
                break;
            }
        }
        Ok(keys)
    }
}
