//! Reads a range of keys whole, in pages of one revision.
//!
//! Promises: the result is reserved in the memory budget, or refused. A range over several partitions has no
//! revision of its own: it is a native scan.

use tetrarch_model::Slot;
use tetrarch_model::etcd::{
    KeyValue, KeysQuery, Range, RangeCollector, RangeResult, Refusal, Wanted,
};
use tetrarch_model::limits::{ETCD_PAGE_BYTES, ETCD_REQUEST_BYTES_MAX};

use super::replica::Freshness;
use super::{EtcdError, EtcdNamespace};
use crate::limits::{ETCD_STEP_MAX, SCAN_LIMIT_MAX};
use crate::memory::{Purpose, Reservation};
use crate::{Context, ErrorCode, ErrorKind, Item, KeyRange, RowFields, ScanRequest};

/// The bytes of the longest page.
const PAGE_BYTES_MAX: usize = ETCD_PAGE_BYTES + ETCD_REQUEST_BYTES_MAX;

/// The result of a read.
#[derive(Debug)]
pub struct RangeRead {
    /// The current revision.
    pub revision: u64,
    /// The keys.
    pub result: RangeResult,
    /// The memory of the keys and of their encoded form, unless one key was requested.
    pub memory: Option<Reservation>,
}

impl EtcdNamespace {
    /// Reads keys. A serializable read may be of any replica. Cancel-safe.
    ///
    /// # Errors
    ///
    /// When the revision cannot be read, or the result does not fit into the memory budget.
    pub async fn range(
        &self,
        range: &Range,
        is_serializable: bool,
        context: &Context,
    ) -> Result<RangeRead, EtcdError> {
        if range.span.from.is_empty() {
            return Err(Refusal::EmptyKey.into());
        }
        let freshness = if is_serializable { Freshness::Any } else { Freshness::Linearizable };
        let slot = match self.partition_prefix(&range.span) {
            Ok(_) => self.slot_of(&range.span.from),
            Err(_) if range.revision == 0 => return Box::pin(self.merge(range, context)).await,
            Err(refusal) => return Err(refusal.into()),
        };
        loop {
            match self.pages(slot, range, freshness, context).await {
                // A compaction has overtaken the read.
                Err(EtcdError::Refused(Refusal::Compacted(_))) if range.revision == 0 => {}
                result => return result,
            }
            if self.service.env().clock.now() >= context.deadline {
                let reason = "compactions have overtaken the read: read fewer keys".to_owned();
                return Err(ErrorKind::Unavailable { reason }.into());
            }
        }
    }

    async fn pages(
        &self,
        slot: Slot,
        range: &Range,
        mut freshness: Freshness,
        context: &Context,
    ) -> Result<RangeRead, EtcdError> {
        let mut memory = match range.span.is_single() {
            true => None,
            false => Some(self.reserve_page(context).await?),
        };
        let mut collector = RangeCollector::new(range);
        let (mut span, mut current, mut later) = (range.span.clone(), None, None);
        loop {
            let wanted = Wanted::Keys(KeysQuery {
                span,
                revision: current.filter(|_| range.revision == 0).unwrap_or(range.revision),
                is_continued: current.is_some(),
                limit: collector.wanted(),
                has_values: collector.needs_values(),
            });
            let answer;
            (answer, freshness) =
                self.read(slot, &wanted, freshness, later.as_ref().unwrap_or(context)).await?;
            let revision = *current.get_or_insert(answer.state.revision);
            answer.keys.into_iter().for_each(|found| collector.add(found));
            collector.count(answer.counted);
            if let Some(memory) = &mut memory {
                self.hold(memory, &collector, answer.rest.is_some())?;
            }
            let Some(rest) = answer.rest else {
                return Ok(RangeRead { revision, result: collector.finish(), memory });
            };
            (span, later) = (rest, Some(self.for_next_page(context)));
        }
    }

    /// Reads the current keys of several partitions.
    async fn merge(&self, range: &Range, context: &Context) -> Result<RangeRead, EtcdError> {
        let revision = self.revision(context).await?;
        let mut collector = RangeCollector::new(range);
        let request = ScanRequest {
            range: KeyRange::new(b"", &range.span.from, range.span.to.as_deref()),
            fields: if collector.needs_values() { RowFields::Rows } else { RowFields::Heads },
            ..ScanRequest::default()
        };
        // Each page reserves its own memory.
        let (mut memory, mut cursor) =
            (self.service.memory().charge_for(Purpose::LargeResult, 0), None);
        loop {
            let (request, context) = (request.clone(), self.for_next_page(context));
            let page =
                self.service.scan(&self.name, request, SCAN_LIMIT_MAX, cursor.as_deref(), context);
            let page = page.await?;
            for item in page.items {
                if let Item::Key { key, row: Some(row), .. } = item {
                    collector.add(KeyValue::of(key, row));
                }
            }
            self.hold(&mut memory, &collector, false)?;
            cursor = page.next;
            if cursor.is_none() {
                return Ok(RangeRead {
                    revision,
                    result: collector.finish(),
                    memory: Some(memory),
                });
            }
        }
    }

    /// Returns the context of a further page: a long range may take longer than the timeout of a request.
    fn for_next_page(&self, context: &Context) -> Context {
        Context { deadline: self.service.env().clock.now() + ETCD_STEP_MAX, ..context.clone() }
    }

    async fn reserve_page(&self, context: &Context) -> Result<Reservation, EtcdError> {
        let wait = context.deadline.since(self.service.env().clock.now()) / 2;
        Ok(self.service.memory().reserve_for(Purpose::Scan, PAGE_BYTES_MAX, wait).await?)
    }

    /// Adjusts a reservation to the keys so far, their encoded form, and the next page.
    fn hold(
        &self,
        memory: &mut Reservation,
        collector: &RangeCollector<'_>,
        has_next_page: bool,
    ) -> Result<(), EtcdError> {
        let bytes = 2 * collector.bytes() + if has_next_page { PAGE_BYTES_MAX } else { 0 };
        // One page is always possible, so that a client with a limit gets through.
        if collector.bytes() > PAGE_BYTES_MAX && !memory.try_grow_to(bytes) {
            let reason = format!(
                "this node has no memory for a response of more than {} bytes in its budget of {} bytes: read the \
                 keys with a limit, or raise --memory-budget-mib",
                collector.bytes(),
                self.service.memory().limit()
            );
            return Err(ErrorKind::Rejected { code: ErrorCode::ResultTooLarge, reason }.into());
        }
        memory.resize(bytes);
        Ok(())
    }
}
