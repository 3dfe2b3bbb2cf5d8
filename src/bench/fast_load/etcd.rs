//! Connections to etcd for the fast load, through its gRPC API.
//!
//! Promises: each caller uses one member, and the callers of a connection run on one thread; a
//! batch is one transaction, as large as members accept by default. A transfer reads, compares and
//! retries; it begins no try after `BENCH_OP_MAX`. Relies on:
//! [`crate::etcd_callers`] for the calls and the certainty of their outcomes.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::transfers::balance;
use super::{LoadConnection, LoadConnections, site_of};
use crate::etcd_callers::{EtcdCaller, EtcdConnections, put_request, unchanged};
use crate::limits::{BENCH_OP_MAX, BENCH_PEER_TXN_BYTES_MAX, BENCH_PEER_TXN_OPS_MAX};
use crate::targets::OperationError;
use tetrarch_etcd_client::messages::{RangeRequest, TxnRequest, TxnResponse};
use tetrarch_runtime::boxed;
use tetrarch_wire::Outcome;

impl LoadConnections for EtcdConnections {
    fn sites(&self) -> u64 {
        self.members()
    }

    fn batch_max(&self, value_bytes: usize) -> u64 {
        let fitting = BENCH_PEER_TXN_BYTES_MAX / value_bytes.max(1);
        u64::try_from(fitting.clamp(1, BENCH_PEER_TXN_OPS_MAX)).unwrap_or(1)
    }

    fn can_add(&self) -> bool {
        false
    }

    fn connection(&self, number: u64) -> Box<dyn LoadConnection> {
        // Threads take the callers in turn, and the number of threads divides that of the
        // connections.
        let turn = usize::try_from(number).unwrap_or(0);
        let caller = self.caller(site_of(number, self.members()), turn);
        Box::new(EtcdConnection { caller, batch: TxnRequest::default(), value: None, retries: 0 })
    }
}

struct EtcdConnection {
    caller: EtcdCaller,
    /// The operations of the next batch.
    batch: TxnRequest,
    /// The value of the last read.
    value: Option<Bytes>,
    retries: u64,
}

/// Returns the transaction that writes the new balances if both accounts are still as they were `read`.
fn transfer_request(
    from: &str,
    to: &str,
    read: &TxnResponse,
) -> Result<TxnRequest, OperationError> {
    let (mut txn, mut results) = (TxnRequest::default(), read.responses.iter());
    for (key, amount) in [(from, -1), (to, 1)] {
        let unreadable =
            || OperationError::not_applied(format!("the response has no balance of {key}"));
        let range = results.next().and_then(|result| result.response_range.as_ref());
        let found = range.ok_or_else(unreadable)?.kvs.first();
        let old = balance(found.map(|found| found.value.as_ref())).ok_or_else(unreadable)?;
        let put = put_request(key.as_bytes(), old.saturating_add(amount).to_string().as_bytes());
        txn.compare.push(unchanged(put.key.clone(), found.map_or(0, |found| found.mod_revision)));
        txn.success.push(put.into());
    }
    Ok(txn)
}

#[boxed]
impl LoadConnection for EtcdConnection {
    fn set_time_limit(&mut self, limit: Duration) {
        self.caller.set_time_limit(limit);
    }

    async fn put(&mut self, key: &str, value: &[u8]) -> Result<(), OperationError> {
        self.caller.put(key.as_bytes(), value).await.map(drop)
    }

    async fn get(&mut self, key: &str) -> Result<Option<&[u8]>, OperationError> {
        self.value = self.caller.get(key.as_bytes()).await?.map(|found| found.value);
        Ok(self.value.as_deref())
    }

    async fn transfer(&mut self, from: &str, to: &str) -> Result<(), OperationError> {
        let deadline = Instant::now() + BENCH_OP_MAX;
        let read = |key: &str| {
            RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() }.into()
        };
        let reads = TxnRequest { success: vec![read(from), read(to)], ..TxnRequest::default() };
        let mut response = self.caller.txn(&reads).await.map_err(OperationError::of_read)?;
        loop {
            // A failed comparison returns the new balances, which saves the next try its read.
            let txn = TxnRequest {
                failure: reads.success.clone(),
                ..transfer_request(from, to, &response)?
            };
            response = self.caller.txn(&txn).await?;
            if response.succeeded {
                return Ok(());
            } else if Instant::now() >= deadline {
                return Err(OperationError::ConditionFailed);
            }
            self.retries += 1;
        }
    }

    fn retries(&self) -> u64 {
        self.retries
    }

    fn add(&mut self, key: &str, value: &[u8]) {
        self.batch.success.push(put_request(key.as_bytes(), value).into());
    }

    async fn send(&mut self) -> Result<Vec<Outcome>, OperationError> {
        let sent = self.caller.write(&self.batch).await;
        self.batch.success.clear();
        // A transaction takes effect as a whole.
        sent.map(|_revision| Vec::new())
    }
}
