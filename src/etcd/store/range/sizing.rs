//! The first pass of a read: evaluates comparisons, and selects, orders and measures the keys.
//!
//! Promises: a result in key order needs the memory of one page. Any other order needs that of the selected keys, with
//! their values only if it is by value.

use bytes::Bytes;

use super::pages::{Page, Pages};
use super::{Kept, Measure, ORDER, Part, Plan, Request, UNSENT, single};
use crate::store::EtcdError;
use crate::store::limits::{ETCD_ONE_PASS_BYTES_MAX, ETCD_READ_BYTES_MAX};
use tetrarch_model::etcd::{
    Compare, CompareTarget, KeyValue, KeysQuery, Range, RangeResult, Refusal, SortTarget, Span,
    Step, StepResult, Txn, TxnResult,
};
use tetrarch_model::limits::{ETCD_ITEM_BYTES, ETCD_PAGE_BYTES};
use tetrarch_service::limits::{MEMORY_SMALL_BYTES, MEMORY_UNRESERVED_BYTES};
use tetrarch_service::memory::Reservation;
use tetrarch_service::{ErrorCode, ErrorKind};

/// Why the pass has ended early.
pub(super) enum Stop {
    Failed(EtcdError),
    /// It must begin again with so many bytes for the order of the result.
    NeedsMemory(usize),
    /// A compaction has removed the revision that was current at its start.
    Overtaken,
}

impl<E: Into<EtcdError>> From<E> for Stop {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

fn too_large(reason: String) -> Stop {
    ErrorKind::Rejected { code: ErrorCode::ResultTooLarge, reason }.into()
}

/// A key of the result, whose value may have been dropped.
struct Measured {
    found: KeyValue,
    encoded: usize,
    /// Its size in memory as a part of the result.
    bytes: usize,
}

/// The progress of one range.
#[derive(Default)]
struct Selection {
    count: u64,
    /// The keys so far, including one beyond the limit.
    admitted: usize,
    /// The last key of the last span of the plan, while further keys may extend that span.
    open_end: Option<Bytes>,
    /// The keys whose place in the result is not known yet.
    unsorted: Vec<Measured>,
    unsorted_bytes: usize,
}

/// The first pass of one read.
pub(super) struct Sizing<'a> {
    pages: &'a mut Pages,
    measure: Measure,
    pub(super) plan: Plan,
    /// The encoded length of all keys so far.
    encoded: usize,
    /// The size of the spans of the plan.
    span_bytes: usize,
}

impl<'a> Sizing<'a> {
    pub(super) fn new(pages: &'a mut Pages, measure: Measure, memory: Option<Reservation>) -> Self {
        let plan = Plan { kept: Some(Kept::default()), memory, ..Plan::default() };
        Self { pages, measure, plan, encoded: 0, span_bytes: 0 }
    }

    /// Returns the current revision, and the result without its keys.
    pub(super) async fn run(&mut self, request: Request<'_>) -> Result<(u64, TxnResult), Stop> {
        let sized = match request {
            Request::Range(range) => {
                let (revision, result) = self.range(range).await?;
                (revision, TxnResult { succeeded: true, results: vec![(revision, result)] })
            }
            Request::Txn(slot, txn) => {
                let revision = self.pages.snapshot(slot).await?.state.revision;
                (revision, Box::pin(self.txn(txn, revision)).await?)
            }
        };
        if let Some(memory) = &mut self.plan.memory {
            memory.shrink_to(self.span_bytes);
        }
        Ok(sized)
    }

    async fn txn(&mut self, txn: &Txn, revision: u64) -> Result<TxnResult, Stop> {
        let (mut succeeded, mut results) = (true, Vec::new());
        for compare in &txn.compare {
            succeeded = succeeded && Box::pin(self.holds(compare)).await?;
        }
        for step in txn.steps(succeeded) {
            tokio::task::coop::consume_budget().await;
            results.push(match step {
                Step::Range(range) => Box::pin(self.range(range)).await?,
                Step::Txn(nested) => {
                    (revision, StepResult::Txn(Box::pin(self.txn(nested, revision)).await?))
                }
                Step::Put(_) | Step::Delete(_) => {
                    let reason =
                        "a transaction with writes cannot be executed as a read".to_owned();
                    return Err(ErrorKind::Rejected { code: ErrorCode::Invalid, reason }.into());
                }
            });
        }
        Ok(TxnResult { succeeded, results })
    }

    async fn holds(&mut self, compare: &Compare) -> Result<bool, Stop> {
        let keys_only = !matches!(compare.target, CompareTarget::Value(_));
        let range = Range { keys_only, ..Range::default() };
        let (mut rest, mut has_keys) = (Some(compare.span.clone()), false);
        while let Some(span) = rest {
            tokio::task::coop::consume_budget().await;
            let (page, _memory) = self.page(&range, span, 0).await?;
            if !page.keys.iter().all(|found| compare.holds(Some(found))) {
                return Ok(false);
            }
            (rest, has_keys) = (page.rest, has_keys || !page.keys.is_empty());
        }
        Ok(has_keys || compare.holds(None))
    }

    async fn page(&mut self, range: &Range, span: Span, admitted: usize) -> Result<Page, Stop> {
        let (revision, limit, has_values) =
            (range.revision, range.wanted(admitted), range.needs_values());
        match self
            .pages
            .page(KeysQuery { span, revision, is_continued: false, limit, has_values })
            .await
        {
            Err(EtcdError::Refused(Refusal::Compacted(_))) if revision == 0 => Err(Stop::Overtaken),
            page => Ok(page?),
        }
    }

    async fn range(&mut self, range: &Range) -> Result<(u64, StepResult), Stop> {
        let (mut selection, before) = (Selection::default(), self.encoded);
        let slot = match self.pages.namespace.partition_prefix(&range.span) {
            Ok(_) => {
                self.select(range, range.span.clone(), &mut selection).await?;
                self.pages.namespace.slot_of(&range.span.from)
            }
            Err(refusal) if range.revision != 0 => return Err(refusal.into()),
            Err(_) => {
                Box::pin(self.select_across_partitions(range, &mut selection)).await?;
                self.pages.namespace.main_slot()
            }
        };
        if !selection.unsorted.is_empty() {
            selection.sort(range);
            selection.unsorted_bytes = 0;
            for measured in std::mem::take(&mut selection.unsorted) {
                self.append(range, measured, &mut selection);
                selection.open_end = None;
            }
            self.account(&selection)?;
        }
        // Its span is a slice of the request, and would keep the memory of that.
        self.plan.ranges.push((Range { span: Span::default(), ..*range }, self.encoded - before));
        let more = !range.count_only && selection.admitted >= range.capacity_left();
        let result = RangeResult { keys: Vec::new(), count: selection.count, more };
        Ok((self.pages.snapshot(slot).await?.state.revision, StepResult::Range(result)))
    }

    async fn select_across_partitions(
        &mut self,
        range: &Range,
        selection: &mut Selection,
    ) -> Result<(), Stop> {
        self.pages.snapshot(self.pages.namespace.main_slot()).await?;
        for piece in self.pages.namespace.pieces(&range.span, &self.pages.next_context()).await? {
            self.select(range, piece, selection).await?;
        }
        Ok(())
    }

    /// Adds the keys of a span within one partition.
    async fn select(
        &mut self,
        range: &Range,
        span: Span,
        selection: &mut Selection,
    ) -> Result<(), Stop> {
        let mut rest = Some(span);
        while let Some(span) = rest {
            let (page, _memory) = self.page(range, span, selection.admitted).await?;
            selection.count += page.counted + page.keys.len() as u64;
            for found in page.keys.into_iter().filter(|found| range.admits(found)) {
                let measured = self.measured(range, found);
                if range.is_in_key_order() {
                    self.append(range, measured, selection);
                } else {
                    selection.unsorted_bytes += measured.found.bytes();
                    selection.unsorted.push(measured);
                }
            }
            self.reduce_unsorted(range, selection);
            self.account(selection)?;
            rest = page.rest;
        }
        self.close_span(selection);
        Ok(())
    }

    fn measured(&self, range: &Range, mut found: KeyValue) -> Measured {
        let value = range.keys_only.then(|| std::mem::take(&mut found.value));
        let (encoded, bytes) = ((self.measure)(&found), found.bytes());
        found.value = value.unwrap_or(found.value);
        if self.plan.kept.is_none() && range.sort != SortTarget::Value {
            found.value = Bytes::new();
        }
        if range.is_filtered() || !range.is_in_key_order() {
            // A key that outlives its neighbors must not keep their block in memory.
            found.key = Bytes::copy_from_slice(&found.key);
            found.value = Bytes::copy_from_slice(&found.value);
        }
        Measured { found, encoded, bytes }
    }

    /// Drops the unsorted keys that are beyond the limit, and the values of a result that is not short.
    fn reduce_unsorted(&mut self, range: &Range, selection: &mut Selection) {
        if selection.unsorted.len() / 2 >= range.capacity_left() {
            selection.sort(range);
        }
        if selection.unsorted_bytes > ETCD_PAGE_BYTES
            && !range.keys_only
            && range.sort != SortTarget::Value
            && self.plan.kept.take().is_some()
        {
            for measured in &mut selection.unsorted {
                selection.unsorted_bytes -= std::mem::take(&mut measured.found.value).len();
            }
        }
    }

    /// Adds the next key to the result, unless that is full.
    fn append(&mut self, range: &Range, measured: Measured, selection: &mut Selection) {
        let Measured { mut found, encoded, bytes } = measured;
        selection.admitted += 1;
        if selection.admitted >= range.capacity_left() {
            return;
        }
        let number = self.plan.ranges.len();
        if self
            .plan
            .parts
            .last()
            .is_none_or(|it| it.range != number || it.bytes + bytes > ETCD_PAGE_BYTES)
        {
            self.close_span(selection);
            self.plan.parts.push(Part { range: number, ..Part::default() });
        }
        let part = self.plan.parts.last_mut().expect("the range has a part");
        if selection.open_end.replace(found.key.clone()).is_none() {
            part.spans.push(single(&found.key));
            self.span_bytes += ETCD_ITEM_BYTES + found.key.len();
        }
        (part.keys, part.bytes) = (part.keys + 1, part.bytes + bytes);
        self.encoded += encoded;
        if let Some(kept) = &mut self.plan.kept {
            if range.keys_only {
                found.value = Bytes::new();
            }
            kept.bytes += bytes;
            kept.keys.push_back(found);
        }
    }

    fn close_span(&mut self, selection: &mut Selection) {
        let span = self.plan.parts.last_mut().and_then(|part| part.spans.last_mut());
        if let (Some(last), Some(span)) = (selection.open_end.take(), span)
            && last != span.from
        {
            span.to = single(&last).to;
            self.span_bytes += last.len();
        }
    }

    /// Reserves the memory of what the pass holds, or drops the keys that can be read again.
    fn account(&mut self, selection: &Selection) -> Result<(), Stop> {
        if self.encoded > ETCD_READ_BYTES_MAX {
            return Err(too_large(
                "the response would be longer than 2 GiB: read the keys with a limit".to_owned(),
            ));
        }
        let budget = self.pages.budget();
        self.plan.kept.take_if(|kept| {
            let mut is_reserved = || {
                let memory = kept.memory.get_or_insert_with(|| budget.charge_for(UNSENT, 0));
                memory.try_grow_to(kept.bytes)
            };
            kept.bytes > ETCD_ONE_PASS_BYTES_MAX
                || (kept.bytes > MEMORY_UNRESERVED_BYTES && !is_reserved())
        });
        let bytes = self.span_bytes + selection.unsorted_bytes;
        if bytes <= MEMORY_UNRESERVED_BYTES {
            return Ok(());
        }
        let bytes_max = budget.limit() / 2;
        if bytes > bytes_max {
            return Err(too_large(format!(
                "ordering these keys needs more than {bytes_max} bytes, half of this node's memory budget: read them \
                 in key order or with a limit, or raise --memory-budget-mib"
            )));
        }
        let memory = self.plan.memory.get_or_insert_with(|| budget.charge_for(ORDER, 0));
        match memory.try_grow_to(bytes) {
            true => Ok(()),
            false => Err(Stop::NeedsMemory((4 * bytes).max(MEMORY_SMALL_BYTES).min(bytes_max))),
        }
    }
}

impl Selection {
    /// Sorts the keys, and drops those that cannot be in the result.
    fn sort(&mut self, range: &Range) {
        self.unsorted.sort_by(|a, b| range.order(&a.found, &b.found));
        self.unsorted.truncate(range.capacity_left());
        self.unsorted_bytes = self.unsorted.iter().map(|it| it.found.bytes()).sum();
    }
}
