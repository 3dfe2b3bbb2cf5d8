//! Reads large sets and maps of an eventual namespace within the memory budget.
//!
//! ```text
//!   measure ---> reserve ---> build, or measure again if the key has outgrown the reservation
//! ```
//!
//! Promises: the memory is reserved before the text is built. A write is never refused after its
//! effect: without memory its result lacks the key.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::error::{ErrorKind, ServiceError};
use crate::memory::{Purpose, view_bytes};
use crate::request::Context;
use tetrarch_eventual::limits::KEY_CELLS_MAX;
use tetrarch_model::eventual::ViewSize;

use super::keys::read_failed;
use super::{EventualNamespace, EventualRead, EventualWriteResult};

impl EventualNamespace {
    /// Returns how long a request may wait for memory: half of its remaining time.
    pub(super) fn memory_wait(&self, context: &Context) -> Duration {
        context.deadline.since(self.coordinator.env.clock.now()) / 2
    }

    /// Reads a set or a map of at most so many elements or fields, and waits that long for its memory.
    pub(super) async fn get_large(
        &self,
        key: &Bytes,
        cells_max: usize,
        wait: Duration,
        context: &Context,
    ) -> Result<EventualRead, ServiceError> {
        let (budget, clock) = (&self.coordinator.memory, &self.coordinator.env.clock);
        let (until, mut headroom) = (clock.now() + wait, 0);
        loop {
            let size = self.measure(key, cells_max, context).await?;
            if size.cells > cells_max {
                return Err(too_many());
            }
            if size.text_bytes > budget.key_bytes_max() {
                return Err(too_long(size.text_bytes, budget.key_bytes_max()));
            }
            let bytes = size.memory_bytes() + size.memory_bytes() / 64 + headroom;
            let wait = until.since(clock.now());
            let memory = budget.reserve_for(Purpose::LargeKey, bytes, wait).await?;
            // The blocking thread owns the reservation too: it goes on if the request is dropped.
            let memory = Arc::new(memory);
            let reserved = Arc::clone(&memory);
            let fits = move |size: &ViewSize| {
                size.cells <= cells_max && size.memory_bytes() <= reserved.bytes()
            };
            if let Some((view, vector)) = self.shard.get_if(key, fits).await.map_err(read_failed)? {
                let mut memory = Arc::into_inner(memory).expect("the read has dropped its closure");
                let text_bytes = view_bytes(&view);
                memory.shrink_to(ViewSize { text_bytes, ..ViewSize::default() }.memory_bytes());
                return Ok(EventualRead { view, vector, memory: Some(memory) });
            }
            headroom = 2 * headroom + bytes / 8;
        }
    }

    /// Measures a key, after other large keys.
    async fn measure(
        &self,
        key: &Bytes,
        cells_max: usize,
        context: &Context,
    ) -> Result<ViewSize, ServiceError> {
        let remaining = context.deadline.since(self.coordinator.env.clock.now());
        let turn = tokio::time::timeout(remaining, self.coordinator.large_key_reads.acquire());
        let _turn = turn.await.map_err(|_late| {
            let reason = "this node reads as many large sets and maps as it can".to_owned();
            ErrorKind::Overloaded { reason }
        })?;
        self.shard.measure(key, cells_max).await.map_err(read_failed)
    }

    /// Adds a key that was too large for the result of its write, if there is memory for it in time.
    /// It may show later writes too.
    pub(super) async fn add_large_view(
        &self,
        key: &Bytes,
        written: &mut EventualWriteResult,
        wait: Duration,
        context: &Context,
    ) {
        if let Ok(read) = self.get_large(key, KEY_CELLS_MAX, wait, context).await {
            (written.result.after, written.result.vector) = (Some(read.view), read.vector);
            written.memory = read.memory;
        }
    }
}

fn too_many() -> ServiceError {
    let reason = format!(
        "the key has more than {KEY_CELLS_MAX} elements or fields, more than one response can hold: spread them over \
         several keys; they can still be added and removed by name"
    );
    ErrorKind::ModeUnsupported { reason }.into()
}

fn too_long(bytes: usize, limit: usize) -> ServiceError {
    let reason = format!(
        "the key has {bytes} bytes, and this node has memory to read keys of up to {limit} bytes: \
         spread its elements or fields over several keys, or raise --memory-budget-mib"
    );
    ErrorKind::Overloaded { reason }.into()
}
