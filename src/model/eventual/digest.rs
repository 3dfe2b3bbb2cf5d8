//! Digests: whether two replicas hold the same data, in a few bytes.
//!
//! With equal vectors, equal digests prove convergence, and different ones raise an alarm. A state
//! sync sends only the buckets that differ. The digest of a bucket is a sum over its cells, so that
//! a write updates it with one subtraction and one addition.
//!
//! Promises: [`cell_digest`] depends on live versions and their contents only. So it does not
//! depend on when a replica truncated its log, removed records or made losses final.
//! [`loss_digest`] is one term for each write that was removed unseen or is recorded as lost. A
//! sync must compare both sums, since the live versions of a bucket may be equal while its lost
//! writes differ. The sums detect accidents, not a malicious replica.

use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::cell::{Cell, Content};
use super::dot::Dot;
use super::op::Field;
use super::rows;

/// The number of buckets into which the keys of a shard are divided.
pub const BUCKETS: usize = 4096;

/// Returns the bucket of a key, which contains all of its cells.
pub fn bucket_of(key: &[u8]) -> usize {
    let bucket = xxh3_64(key) % (BUCKETS as u64);
    usize::try_from(bucket).expect("it is below the number of buckets")
}

/// Returns the term of a cell in its bucket's sum; zero for a cell without live versions.
pub fn cell_digest(key: &[u8], field: &Field, cell: &Cell) -> u128 {
    if cell.live.is_empty() {
        return 0;
    }
    let mut hash = Xxh3::with_seed(LIVE_SEED);
    hash.update(&rows::cell_key(key, field));
    for (dot, version) in &cell.live {
        write_dot(&mut hash, *dot);
        hash.update(&version.hlc.0.to_le_bytes());
        write_content(&mut hash, &version.content);
    }
    hash.digest128()
}

/// Returns the term of a write that was removed unseen or is recorded as lost; one term if both.
/// `swept_by` is the operation that removed it, from the cell or else from the record. It is `None`
/// for a write that is only outranked, since the version that outranks it may change.
pub fn loss_digest(key: &[u8], field: &Field, dot: Dot, swept_by: Option<Dot>) -> u128 {
    let mut hash = Xxh3::with_seed(LOSS_SEED);
    hash.update(&rows::lost_at_key(key, field, dot));
    if let Some(by) = swept_by {
        write_dot(&mut hash, by);
    }
    hash.digest128()
}

/// Returns the digest of all buckets.
pub fn root(buckets: &[u128]) -> u128 {
    let mut hash = Xxh3::with_seed(ROOT_SEED);
    for bucket in buckets {
        hash.update(&bucket.to_le_bytes());
    }
    hash.digest128()
}

const LIVE_SEED: u64 = 1;
const LOSS_SEED: u64 = 2;
const ROOT_SEED: u64 = 3;

fn write_dot(hash: &mut Xxh3, dot: Dot) {
    hash.update(&dot.actor.node.to_le_bytes());
    hash.update(&dot.actor.short_incarnation.to_le_bytes());
    hash.update(&dot.actor.run.to_le_bytes());
    hash.update(&dot.counter.to_le_bytes());
}

fn write_content(hash: &mut Xxh3, content: &Content) {
    match content {
        // The length of a TTL is left out: an import by release 0.5.0 or older lacks it, and must raise no alarm.
        Content::Value { value, content_type }
        | Content::Expiring { value, content_type, .. }
        | Content::ExpiringWithTtl { value, content_type, .. } => {
            if let Some(deadline_ms) = content.deadline_ms() {
                hash.update(&[4]);
                hash.update(&deadline_ms.to_le_bytes());
            }
            hash.update(&[0, u8::from(content_type.is_some())]);
            let content_type = content_type.as_deref().unwrap_or_default().as_bytes();
            for part in [content_type, value] {
                hash.update(&(part.len() as u64).to_le_bytes());
                hash.update(part);
            }
        }
        Content::Counter(total) => {
            hash.update(&[1]);
            hash.update(&total.to_le_bytes());
        }
        Content::Element => hash.update(&[2]),
        // Neither is ever live.
        Content::ValueDropped | Content::Reset(_) => hash.update(&[3]),
    }
}
