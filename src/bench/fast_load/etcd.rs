//! Connections to etcd for the fast load, through its gRPC API.
//!
//! Promises: each caller uses one member, and the callers of a connection run on one thread; a
//! batch is one transaction, as large as members accept by default. Relies on:
//! [`crate::etcd_callers`] for the calls and the certainty of their outcomes.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use super::{LoadConnection, LoadConnections, site_of};
use crate::etcd_callers::{EtcdCaller, EtcdConnections, put_request};
use crate::limits::{BENCH_PEER_TXN_BYTES_MAX, BENCH_PEER_TXN_OPS_MAX};
use crate::targets::OperationError;
use tetrarch_etcd_client::messages::TxnRequest;
use tetrarch_wire::Outcome;

impl LoadConnections for EtcdConnections {
    fn sites(&self) -> u64 {
        self.members()
    }

    fn batch_max(&self, value_bytes: usize) -> u64 {
        let fitting = BENCH_PEER_TXN_BYTES_MAX / value_bytes.max(1);
        u64::try_from(fitting.clamp(1, BENCH_PEER_TXN_OPS_MAX)).unwrap_or(1)
    }

    fn connection(&self, number: u64) -> Box<dyn LoadConnection> {
        // Threads take the callers in turn, and the number of threads divides that of the
        // connections.
        let turn = usize::try_from(number).unwrap_or(0);
        let caller = self.caller(site_of(number, self.members()), turn);
        Box::new(EtcdConnection { caller, batch: TxnRequest::default(), value: None })
    }
}

struct EtcdConnection {
    caller: EtcdCaller,
    /// The operations of the next batch.
    batch: TxnRequest,
    /// The value of the last read.
    value: Option<Bytes>,
}

#[async_trait]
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
        // etcd cannot add to a number: a real transfer would need a read before this.
        self.add(from, b"-1");
        self.add(to, b"1");
        self.send().await.map(drop)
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
