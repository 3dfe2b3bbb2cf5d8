//! Computes the digests that passes request of the replicas here, and limits their share of the CPU.
//!
//! Promises: all background passes together, whichever nodes run them, are told to pause for [`PAUSE_FACTOR`] times
//! the time that they have taken here. That time includes waits for the disk.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::limits::{
    CORRECTION_COST, OPEN_DIGEST_AGE_MAX, OPEN_DIGESTS_MAX, PAUSE_FACTOR, PAUSE_MAX, REQUEST_COST,
    STEP_BYTES, STEP_KEYS, STEP_MAX,
};
use crate::limits::APPLY_BATCH_ENTRIES;
use crate::raft::groups::Groups;
use tetrarch_model::GroupId;
use tetrarch_runtime::{CollectBTree, Instant};
use tetrarch_storage::state::{DigestRange, RunningDigest};

/// Why a replica was not compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum NoDigest {
    /// Its node did not answer in time.
    #[error("it does not answer in time")]
    Unreachable,
    /// No node sends this. It keeps the numbers of the later variants.
    #[error("it gives no reason")]
    Unused,
    /// It is not open, or has no rows yet.
    #[error("its replica is not ready")]
    NotReady,
    /// It did not reach the index of the others in time.
    #[error("its replica lags behind")]
    Lagging,
    /// Its node computes too many digests.
    #[error("too many comparisons run there")]
    Busy,
    /// It contradicts its leader.
    #[error("its replica is quarantined")]
    Quarantined,
}

/// A request to read the rows of a range into a digest that follows the writes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Begin {
    /// Names the digest in later requests. It replaces one of the same id.
    pub(super) id: u64,
    pub(super) group: GroupId,
    pub(super) from: Bytes,
    pub(super) to: Option<Bytes>,
    pub(super) keys_max: usize,
    pub(super) is_background: bool,
}

/// The reply to [`Begin`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Begun {
    /// Where the range ends, which is earlier than requested at a limit.
    pub(super) to: Option<Bytes>,
    pub(super) values: Values,
}

/// The number of rows and their hash, by applied index.
pub(crate) type Values = BTreeMap<u64, (u64, u64)>;

#[derive(Debug)]
struct OpenDigest {
    digest: RunningDigest,
    began: Instant,
    is_background: bool,
    requests: u32,
}

/// The digests that this node keeps up to date.
#[derive(Debug, Default)]
pub(crate) struct OpenDigests {
    open: Mutex<BTreeMap<u64, OpenDigest>>,
    /// The end of the pause for the work so far.
    paused_until: Mutex<Option<Instant>>,
}

impl OpenDigests {
    /// Lengthens the pause for some work; returns what is left of it.
    fn charge(&self, now: Instant, work: Duration) -> Duration {
        let mut paused_until = self.paused_until.lock();
        let until = paused_until.unwrap_or(now).max(now) + (work * PAUSE_FACTOR).min(PAUSE_MAX);
        paused_until.insert(until).since(now)
    }

    /// Forgets the digests of passes that have disappeared.
    pub(super) fn expire(&self, now: Instant) {
        self.open.lock().retain(|_, open| now.since(open.began) < OPEN_DIGEST_AGE_MAX);
    }
}

/// Answers [`Begin`].
pub(crate) async fn begin(groups: &Groups, request: Begin) -> Result<Begun, NoDigest> {
    let Begin { id, group, from, to, keys_max, is_background } = request;
    if groups.is_quarantined(group) {
        return Err(NoDigest::Quarantined);
    }
    groups.group(group).ok_or(NoDigest::NotReady)?;
    if groups.digests.open.lock().len() >= OPEN_DIGESTS_MAX {
        return Err(NoDigest::Busy);
    }
    // A range that another replica has ended may have some more rows here.
    let factor = if to.is_some() { 2 } else { 1 };
    let keys_max = keys_max.clamp(1, STEP_KEYS) * factor;
    let range = DigestRange { from, to, keys_max, bytes_max: STEP_BYTES * factor };
    let (state, clock) = (groups.state().clone(), &groups.env().clock);
    let began = clock.now();
    let read = move || state.running_digest(group.0, &range, began + STEP_MAX);
    let digest = groups.env().tasks.blocking(read).await;
    if is_background {
        groups.digests.charge(clock.now(), clock.now().since(began) + REQUEST_COST);
    }
    let digest = digest.map_err(|error| groups.read_failed(&error)).ok().flatten();
    let digest = digest.ok_or(NoDigest::NotReady)?;
    groups.metrics().verify.rows.inc_by(digest.keys as u64);
    let begun = Begun { to: digest.to.clone(), values: values_from(&digest, 0) };
    groups.digests.open.lock().insert(id, OpenDigest { digest, began, is_background, requests: 1 });
    Ok(begun)
}

/// Returns the values of a digest from an index on.
pub(crate) fn values(groups: &Groups, id: u64, index: u64) -> Result<Values, NoDigest> {
    let mut all = groups.digests.open.lock();
    let open = all.get_mut(&id).ok_or(NoDigest::NotReady)?;
    open.requests += 1;
    Ok(values_from(&open.digest, index))
}

/// Returns enough values to reach an index at which every replica ends a batch.
fn values_from(digest: &RunningDigest, index: u64) -> Values {
    let values = digest.values_from(index, APPLY_BATCH_ENTRIES).into_iter();
    values.map(|value| (value.applied, (value.rows, value.digest))).collect_btree()
}

/// Forgets a digest; returns how long its pass must pause.
pub(crate) fn end(groups: &Groups, id: u64) -> Duration {
    let ended = groups.digests.open.lock().remove(&id);
    ended.filter(|open| open.is_background).map_or(Duration::ZERO, |open| {
        let corrections = u32::try_from(open.digest.corrections()).unwrap_or(u32::MAX);
        let work = REQUEST_COST * open.requests + CORRECTION_COST * corrections;
        groups.digests.charge(groups.env().clock.now(), work)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passes_of_several_nodes_share_one_percent() {
        let (digests, work) = (OpenDigests::default(), Duration::from_millis(10));
        let (mut next, mut worked) = ([Instant(0); 5], Duration::ZERO);
        let end = Instant(0) + Duration::from_secs(1_000);
        while let Some(due) = next.iter_mut().min().filter(|due| **due < end) {
            *due = *due + digests.charge(*due, work);
            worked += work;
        }
        assert_eq!(worked.as_secs(), 10);
    }
}
