//! Lists the idempotency records of a replica, for a switch to the other mode.
//!
//! Promises: every record once, if the replica accepts no writes meanwhile. Only this replica is
//! read: other replicas may have more.

use bytes::Bytes;

use crate::shard::Shard;
use crate::shard::rows::{IdempotencyRow, after};
use crate::shard::types::ReadError;
use tetrarch_model::eventual::rows::{IDEMPOTENCY, idempotency_row_key};
use tetrarch_model::inherited::InheritedRecord;
use tetrarch_runtime::boxed;

impl Shard {
    /// Reads up to `limit` records after a hash. Returns those that are still remembered, and the
    /// hash after which more may follow.
    ///
    /// # Errors
    ///
    /// When the rows cannot be read.
    #[boxed]
    pub async fn idempotency_records(
        &self,
        after_hash: Option<u64>,
        limit: usize,
    ) -> Result<(Vec<InheritedRecord>, Option<u64>), ReadError> {
        let from = after_hash
            .map_or_else(|| idempotency_row_key(0), |hash| after(&idempotency_row_key(hash)));
        let (range, shard) = (from..Bytes::from_static(&[IDEMPOTENCY + 1]), self.clone());
        let read = move || shard.inner.shard_rows.scan(&range, limit);
        let rows = self.inner.env.tasks.blocking(read).await?;
        let (retention, mut records, mut last) = (self.inner.retention(), Vec::new(), None);
        let vector = self.vector();
        for (key, row) in &rows {
            let hash = u64::from_be_bytes(*key.last_chunk().expect("the key ends with its hash"));
            let record = IdempotencyRow::decode(row)?;
            if retention.is_remembered(&record) && vector.covers(record.dot) {
                records.push(InheritedRecord::of_shard(hash, record.body));
            }
            last = Some(hash);
        }
        Ok((records, last.filter(|_| rows.len() >= limit)))
    }
}
