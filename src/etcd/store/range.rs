//! Executes ranges and read-only transactions, at one revision of each partition.
//!
//! gRPC sends the length of a message first. So a read has two passes: [`sizing`] divides the result into *parts* and
//! measures them, and [`sending`] hands them out. A short result stays in memory between the passes. The parts of a
//! long one are read again, one at a time.
//!
//! Promises: keys are held only within the memory budget, and a read waits for its share. A result is that of its
//! revision, or ends with an error.

mod pages;
mod sending;
mod sizing;

use std::collections::VecDeque;

use bytes::Bytes;

use self::pages::Pages;
use self::sizing::{Sizing, Stop};
use super::{EtcdError, EtcdNamespace};
use tetrarch_model::Slot;
use tetrarch_model::etcd::{
    KeyValue, Range, RangeResult, Refusal, Span, StepResult, Txn, TxnResult,
};
use tetrarch_service::memory::{Purpose, Reservation};
use tetrarch_service::{Context, ErrorKind};

/// The memory for the order of a result. A holder may wait for [`UNSENT`].
const ORDER: Purpose = Purpose::Batch;
/// The memory of keys that wait for their client. A holder may wait for that of a page.
const UNSENT: Purpose = Purpose::BatchValues;

/// Returns the encoded length of a key in a response.
pub type Measure = fn(&KeyValue) -> usize;

/// How a read is executed.
#[derive(Clone, Copy, Debug)]
pub struct ReadOptions {
    /// Whether any replica may serve it that has all that this node has shown or acknowledged.
    pub is_serializable: bool,
    /// The length of a key.
    pub measure: Measure,
}

/// The whole result of a range.
#[derive(Debug)]
pub struct RangeRead {
    /// The current revision.
    pub revision: u64,
    /// The keys.
    pub result: RangeResult,
    /// The memory of the keys, unless they are short.
    pub memory: Option<Reservation>,
}

/// A result whose length is known.
#[derive(Debug)]
pub struct SizedRead {
    /// The current revision.
    pub revision: u64,
    /// The result without its keys. That of a range has one step.
    pub outline: TxnResult,
    pages: Pages,
    plan: Plan,
}

/// The keys of a result.
#[derive(Debug, Default)]
struct Plan {
    /// The executed ranges in their order, each with the encoded length of its keys.
    ranges: Vec<(Range, usize)>,
    parts: Vec<Part>,
    /// The keys of all parts, unless they must be read again.
    kept: Option<Kept>,
    /// The memory of the parts, and of keys that are being sorted.
    memory: Option<Reservation>,
}

/// Consecutive keys of the result of one range, of about a page.
#[derive(Debug, Default)]
struct Part {
    /// The number of the range.
    range: usize,
    /// The spans that have the keys, in the order of the result. Each is in one partition.
    spans: Vec<Span>,
    keys: usize,
    /// The size of the keys in memory.
    bytes: usize,
}

/// Keys of the first pass.
#[derive(Debug, Default)]
struct Kept {
    keys: VecDeque<KeyValue>,
    bytes: usize,
    memory: Option<Reservation>,
}

#[derive(Clone, Copy)]
enum Request<'a> {
    Range(&'a Range),
    Txn(Slot, &'a Txn),
}

fn single(key: &[u8]) -> Span {
    let to: Bytes = tetrarch_service::scan::range::after(key);
    Span { from: to.slice(..key.len()), to: Some(to) }
}

fn overtaken() -> EtcdError {
    let reason = "a compaction has overtaken the read: try again, or read fewer keys".to_owned();
    ErrorKind::Overloaded { reason }.into()
}

impl EtcdNamespace {
    /// Reads a few keys whole, without admission. The caller bounds the result. Cancel-safe.
    ///
    /// # Errors
    ///
    /// As [`Self::size_range`].
    pub async fn range(
        &self,
        range: &Range,
        is_serializable: bool,
        context: &Context,
    ) -> Result<RangeRead, EtcdError> {
        let options = ReadOptions { is_serializable, measure: KeyValue::bytes };
        let context = &Context { skips_queue: true, ..context.clone() };
        let read = Box::pin(self.size_range(range, options, context)).await?;
        let (revision, mut whole, memory) = read.whole().await?;
        let result = match whole.results.pop() {
            Some((_, StepResult::Range(result))) => result,
            _ => RangeResult::default(),
        };
        Ok(RangeRead { revision, result, memory })
    }

    /// Makes the first pass of a range. The deadline applies to the choice of the revision. Cancel-safe.
    ///
    /// # Errors
    ///
    /// When the revision cannot be read, the result is too long, or the node stays busy.
    pub async fn size_range(
        &self,
        range: &Range,
        options: ReadOptions,
        context: &Context,
    ) -> Result<SizedRead, EtcdError> {
        if range.span.from.is_empty() {
            return Err(Refusal::EmptyKey.into());
        }
        self.size(Request::Range(range), options, context).await
    }

    /// Makes the first pass of a transaction without writes, which needs no log entry. Cancel-safe.
    ///
    /// # Errors
    ///
    /// As [`Self::size_range`], and when the transaction is invalid.
    pub async fn size_txn(
        &self,
        txn: &Txn,
        options: ReadOptions,
        context: &Context,
    ) -> Result<SizedRead, EtcdError> {
        txn.check()?;
        self.size(Request::Txn(self.slot_of_txn(txn)?, txn), options, context).await
    }

    async fn size(
        &self,
        request: Request<'_>,
        options: ReadOptions,
        context: &Context,
    ) -> Result<SizedRead, EtcdError> {
        let mut pages = Pages::new(self.clone(), options.is_serializable, context.clone());
        let mut memory = None;
        loop {
            let mut sizing = Sizing::new(&mut pages, options.measure, memory.take());
            let sized = sizing.run(request).await;
            let plan = sizing.plan;
            let stop = match sized {
                Ok((revision, outline)) => return Ok(SizedRead { revision, outline, pages, plan }),
                Err(stop) => stop,
            };
            // A holder must not wait for more.
            drop(plan);
            match stop {
                Stop::Failed(error) => return Err(error),
                Stop::NeedsMemory(bytes) => memory = Some(pages.reserve(ORDER, bytes).await?),
                Stop::Overtaken if self.service.env().clock.now() >= context.deadline => {
                    return Err(overtaken());
                }
                Stop::Overtaken => pages.forget_revisions(),
            }
        }
    }
}

#[cfg(test)]
mod tests;
