//! Admission control for large reads.
//!
//! The size of a result is known only afterwards. So a read costs the average of the last results of its kind in its
//! namespace, and is queued only if that is large.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use tetrarch_model::NamespaceId;
use tetrarch_runtime::Moment;

use super::limits::{
    AVERAGE_READS, COUNTED_KEY_COST, FIRST_PAGE_BYTES, LARGE_READ_BYTES, NAMESPACES_KEPT_MAX,
};
use super::{AdmissionControl, Resource, Sample};
use crate::ServiceError;
use crate::limits::SCAN_PAGE_BYTES_MAX;

/// What a read returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadKind {
    Key,
    Page,
}

/// Returns as how many bytes a count of keys is charged.
pub(crate) fn count_cost(keys: u64) -> usize {
    usize::try_from(keys)
        .unwrap_or(usize::MAX)
        .saturating_mul(COUNTED_KEY_COST)
        .min(SCAN_PAGE_BYTES_MAX)
}

/// The average sizes of results.
#[derive(Debug, Default)]
pub(super) struct ResultSizes {
    /// Only the namespaces whose values are large.
    keys: Mutex<BTreeMap<NamespaceId, usize>>,
    /// Whether there are any, so that other reads of keys take no lock.
    has_keys: AtomicBool,
    pages: Mutex<BTreeMap<NamespaceId, usize>>,
}

impl ResultSizes {
    fn expected(&self, kind: ReadKind, namespace: NamespaceId) -> usize {
        match kind {
            ReadKind::Key => self.keys.lock().get(&namespace).copied().unwrap_or(0),
            ReadKind::Page => {
                self.pages.lock().get(&namespace).copied().unwrap_or(FIRST_PAGE_BYTES)
            }
        }
    }

    fn record(&self, kind: ReadKind, namespace: NamespaceId, bytes: usize) {
        let mut all = if kind == ReadKind::Key { self.keys.lock() } else { self.pages.lock() };
        if all.len() >= NAMESPACES_KEPT_MAX && !all.contains_key(&namespace) {
            all.pop_first();
        }
        let average = all.entry(namespace).or_insert(bytes);
        *average = (*average * (AVERAGE_READS - 1) + bytes) / AVERAGE_READS;
        if kind == ReadKind::Key {
            if *average < LARGE_READ_BYTES {
                all.remove(&namespace);
            }
            self.has_keys.store(!all.is_empty(), Ordering::Relaxed);
        }
    }
}

impl AdmissionControl {
    /// Executes a read when it is admitted. `bytes_of` returns the size of its result. Cancel-safe.
    pub(crate) async fn read<T, E: From<ServiceError>>(
        &self,
        kind: ReadKind,
        namespace: impl Fn() -> Option<NamespaceId>,
        deadline: Moment,
        read: Pin<&mut impl Future<Output = Result<T, E>>>,
        bytes_of: impl Fn(&T) -> usize,
    ) -> Result<T, E> {
        let sizes = &self.0.result_sizes;
        let may_be_large = kind == ReadKind::Page || sizes.has_keys.load(Ordering::Relaxed);
        let id = may_be_large.then(&namespace).flatten();
        let result = match id.map(|id| (id, sizes.expected(kind, id))) {
            Some((id, bytes @ LARGE_READ_BYTES..)) => {
                // Boxed, because every read would be larger by this future.
                let admitted = Box::pin(async {
                    let permit = self.admit(Resource::Reads, id, bytes, deadline).await?;
                    // A read that never waits would hide its queue in the scheduler.
                    tokio::task::yield_now().await;
                    let result = read.await;
                    permit.finish(Sample::of(&result));
                    Ok::<_, ServiceError>(result)
                });
                admitted.await?
            }
            _ => read.await,
        };
        let bytes = result.as_ref().map_or(0, bytes_of);
        if let Some(id) = id.or_else(|| (bytes >= LARGE_READ_BYTES).then(namespace).flatten()) {
            sizes.record(kind, id, bytes);
        }
        result
    }
}
