//! The second pass of a read: hands out the parts of the result.
//!
//! Promises: a client that does not read delays others for at most [`ETCD_UNSENT_HOLD_MAX`]. Then its keys are dropped,
//! and read again when it continues. A compaction ends a response only if it has removed a version that is yet to be
//! sent. A long order cannot be read again: its response ends after [`ETCD_ORDER_HOLD_MAX`] of such a delay.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use futures_util::future::try_join_all;
use parking_lot::Mutex;

use super::pages::{Pages, Snapshot};
use super::{Kept, Part, SizedRead, UNSENT, overtaken};
use crate::store::limits::{
    ETCD_ORDER_HOLD_MAX, ETCD_PIECE_BYTES, ETCD_REREADS_PARALLEL_MAX, ETCD_UNSENT_HOLD_MAX,
};
use crate::store::{EtcdError, Written};
use tetrarch_model::etcd::{KeyValue, KeysQuery, Range, Refusal, Span, StepResult, TxnResult};
use tetrarch_service::ErrorKind;
use tetrarch_service::memory::{MemoryBudget, Reservation};

/// What a response holds while it waits for its client.
#[derive(Default)]
struct Unsent {
    /// The part that is being sent.
    encoded: Option<Bytes>,
    /// The keys of the later parts.
    kept: Option<Kept>,
    /// The parts that are not sent whole, and their memory unless they are short.
    parts: VecDeque<Arc<Part>>,
    order: Option<Reservation>,
    /// How long the last piece has been unread; `None` while the next one is being prepared.
    unread: Option<Duration>,
}

impl Unsent {
    /// Returns the part that is being sent, and its encoding if that is still held.
    fn resume(&mut self) -> Result<(Arc<Part>, Option<Bytes>), ErrorKind> {
        self.unread = None;
        let part = self.parts.front().ok_or_else(|| ErrorKind::Overloaded {
            reason: "the response was not read, and other requests need its memory: try again"
                .to_owned(),
        })?;
        Ok((Arc::clone(part), self.encoded.clone()))
    }

    /// Waits for the client, with the encoding of the part unless that is sent whole.
    fn pause(&mut self, encoded: Option<Bytes>) {
        if encoded.is_none() {
            self.parts.pop_front();
        }
        (self.encoded, self.unread) = (encoded, Some(Duration::ZERO));
    }

    fn take_part(&mut self, part: &Part) -> Option<(Vec<KeyValue>, Option<Reservation>)> {
        let Kept { keys, memory, .. } = self.kept.as_mut()?;
        Some((keys.drain(..part.keys).collect(), memory.as_mut().map(|it| it.split(part.bytes))))
    }
}

/// Frees the memory of a response whenever others wait for some, until the response ends.
async fn evict(unsent: Weak<Mutex<Unsent>>, budget: MemoryBudget) {
    loop {
        tokio::time::sleep(ETCD_UNSENT_HOLD_MAX).await;
        let Some(unsent) = unsent.upgrade() else { return };
        let mut unsent = unsent.lock();
        unsent.unread = unsent.unread.map(|unread| unread + ETCD_UNSENT_HOLD_MAX);
        if budget.has_waiters() {
            (unsent.encoded, unsent.kept) = (None, None);
            if unsent.order.is_some() && unsent.unread > Some(ETCD_ORDER_HOLD_MAX) {
                *unsent = Unsent::default();
            }
        }
    }
}

/// Gives each range of a result the next list of keys.
fn fill(result: &mut TxnResult, lists: &mut impl Iterator<Item = Vec<KeyValue>>) {
    for (_, step) in &mut result.results {
        match step {
            StepResult::Range(range) => range.keys = lists.next().unwrap_or_default(),
            StepResult::Txn(nested) => fill(nested, lists),
            StepResult::Put(_) | StepResult::Delete(..) => {}
        }
    }
}

impl SizedRead {
    /// Returns the encoded length of the keys of each range in the outline, depth first.
    pub fn lengths(&self) -> impl Iterator<Item = usize> {
        self.plan.ranges.iter().map(|(_, length)| *length)
    }

    /// Returns whether the keys are no longer than one piece.
    pub fn is_short(&self) -> bool {
        self.lengths().sum::<usize>() <= ETCD_PIECE_BYTES
    }

    /// Returns the revision, the result with all its keys, and their memory.
    ///
    /// # Errors
    ///
    /// When keys cannot be read again.
    pub async fn whole(mut self) -> Result<Written, EtcdError> {
        let (parts, mut kept) = (std::mem::take(&mut self.plan.parts), self.plan.kept.take());
        let memory = match &mut kept {
            Some(kept) => kept.memory.take(),
            None => Some(self.pages.reserve(UNSENT, parts.iter().map(|it| it.bytes).sum()).await?),
        };
        let mut lists = vec![Vec::new(); self.plan.ranges.len()];
        for part in &parts {
            let list = lists.get_mut(part.range).expect("each part has its range");
            match &mut kept {
                Some(kept) => list.extend(kept.keys.drain(..part.keys)),
                None => list.extend(Box::pin(self.read_again(part)).await?),
            }
        }
        fill(&mut self.outline, &mut lists.into_iter());
        Ok((self.revision, self.outline, memory))
    }

    /// Returns the encoded keys in short pieces, each with the number of its range. `encode` gets some keys and whether
    /// they are the first of their range, and must be deterministic. The stream ends at the first error.
    pub fn pieces(
        mut self,
        encode: fn(Vec<KeyValue>, bool) -> Vec<u8>,
    ) -> impl Stream<Item = Result<(usize, Bytes), EtcdError>> + Send {
        let service = self.pages.namespace.service.clone();
        let (kept, order) = (self.plan.kept.take(), self.plan.memory.take());
        let parts: VecDeque<_> =
            std::mem::take(&mut self.plan.parts).into_iter().map(Arc::new).collect();
        let ranges: Vec<_> = parts.iter().map(|part| part.range).collect();
        let unsent = Arc::new(Mutex::new(Unsent { kept, parts, order, ..Unsent::default() }));
        service
            .env()
            .tasks
            .spawn("etcd unsent keys", evict(Arc::downgrade(&unsent), service.memory().clone()));
        async_stream::try_stream! {
            let mut last_range = None;
            for range in ranges {
                let is_first = last_range.replace(range) != Some(range);
                let (mut sent, mut is_done) = (0, false);
                while !is_done {
                    let resumed = unsent.lock().resume();
                    let (part, held) = resumed?;
                    let encoded = match held {
                        Some(encoded) => encoded,
                        None => self.load(&part, &unsent, |keys| encode(keys, is_first)).await?,
                    };
                    let end = encoded.len().min(sent + ETCD_PIECE_BYTES);
                    // A copy, since a slice would keep the whole part in the connection.
                    let piece = Bytes::copy_from_slice(&encoded.slice(sent..end));
                    (sent, is_done) = (end, end == encoded.len());
                    unsent.lock().pause((!is_done).then_some(encoded));
                    drop(part);
                    yield (range, piece);
                }
            }
        }
    }

    async fn load(
        &mut self,
        part: &Part,
        unsent: &Mutex<Unsent>,
        encode: impl FnOnce(Vec<KeyValue>) -> Vec<u8>,
    ) -> Result<Bytes, EtcdError> {
        let kept = unsent.lock().take_part(part);
        let (keys, memory) = if let Some(kept) = kept {
            kept
        } else {
            let memory = self.pages.reserve(UNSENT, part.bytes).await?;
            (Box::pin(self.read_again(part)).await?, Some(memory))
        };
        let encoded = encode(keys);
        let mut memory = memory.unwrap_or_else(|| self.pages.budget().charge_for(UNSENT, 0));
        memory.resize(encoded.len());
        Ok(memory.attach(encoded))
    }

    async fn read_again(&mut self, part: &Part) -> Result<Vec<KeyValue>, EtcdError> {
        let (range, _) = self.plan.ranges.get(part.range).expect("each part has its range");
        let (mut keys, mut compacted) = (Vec::with_capacity(part.keys), None);
        for spans in part.spans.chunks(ETCD_REREADS_PARALLEL_MAX) {
            tokio::task::coop::consume_budget().await;
            let mut snapshots = Vec::new();
            for span in spans {
                snapshots
                    .push(self.pages.snapshot(self.pages.namespace.slot_of(&span.from)).await?);
            }
            let reads =
                spans.iter().zip(snapshots).map(|(span, at)| self.pages.surviving(range, span, at));
            for (found, refusal) in try_join_all(reads).await? {
                keys.extend(found);
                compacted = compacted.or(refusal);
            }
        }
        if (keys.len(), keys.iter().map(KeyValue::bytes).sum()) == (part.keys, part.bytes) {
            return Ok(keys);
        }
        Err(compacted.filter(|_| range.revision != 0).map_or_else(overtaken, EtcdError::from))
    }
}

impl Pages {
    /// Returns the keys of a range within a span. If their revision is compacted, returns those that have not changed
    /// since, and that refusal.
    async fn surviving(
        &self,
        range: &Range,
        span: &Span,
        snapshot: Snapshot,
    ) -> Result<(Vec<KeyValue>, Option<Refusal>), EtcdError> {
        let revision = snapshot.state.readable(range.revision)?;
        let (mut keys, mut compacted, mut rest) = (Vec::new(), None, Some(span.clone()));
        while let Some(span) = rest.clone() {
            let query = KeysQuery {
                span,
                revision: if compacted.is_some() { 0 } else { revision },
                is_continued: true,
                limit: usize::MAX,
                has_values: !range.keys_only,
            };
            match self.page_after(snapshot, query).await {
                Ok((page, _memory)) => {
                    keys.extend(
                        page.keys
                            .into_iter()
                            .filter(|it| it.revision <= revision && range.admits(it)),
                    );
                    rest = page.rest;
                }
                Err(EtcdError::Refused(refusal @ Refusal::Compacted(_))) => {
                    if compacted.replace(refusal).is_some() {
                        break;
                    }
                }
                Err(error) => return Err(error),
            }
        }
        Ok((keys, compacted))
    }
}
