//! Runs a function over keys as one transaction, and runs it again after a conflict.
//!
//! Promises: the function sees all its keys at one moment. The writes of at most one run take effect, and only if
//! no key has changed since. The function never runs again after a commit whose outcome is unknown.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Deserialize;

use super::call::Repeat;
use super::keys::invalid;
use super::retry_state::BACKOFF;
use super::row::Row;
use super::txn::key_of;
use super::{Client, ClientError, LockGuard, Txn, ops};
use tetrarch_wire::{Op, Outcome};

/// The keys that a run of [`Client::transact`] has read, and the writes that it wants to make.
#[derive(Debug)]
pub struct Transaction {
    rows: BTreeMap<Bytes, Option<Row>>,
    writes: Vec<Op>,
}

impl Transaction {
    /// Returns a key as it was read, without the writes of this run; `None` if it did not exist.
    ///
    /// # Panics
    ///
    /// If the key was not passed to [`Client::transact`].
    pub fn get(&self, key: &[u8]) -> Option<&Row> {
        self.rows.get(key).expect("a transaction reads only the keys that it declares").as_ref()
    }

    /// Writes any key of the namespace.
    pub fn put(&mut self, key: &[u8], value: &[u8]) {
        self.write(ops::put(key, value));
    }

    /// Deletes any key of the namespace.
    pub fn delete(&mut self, key: &[u8]) {
        self.write(ops::delete(key));
    }

    /// Adds an operation, such as [`ops::add`] or a put with a TTL. A put or delete replaces the earlier writes of
    /// its key; a patch after such a write makes the commit fail with `duplicate_key`.
    pub fn write(&mut self, op: Op) {
        if [&op.put, &op.put64, &op.delete, &op.delete64].iter().any(|key| key.is_some()) {
            let key = key_of(&op);
            self.writes.retain(|earlier| key_of(earlier) != key);
        }
        self.writes.push(op);
    }

    /// Returns the writes, on the condition that all keys are as they were read.
    fn into_commit(self, lock: Option<&LockGuard>) -> Txn {
        let mut txn = lock.map_or_else(Txn::new, LockGuard::txn);
        for (key, row) in self.rows {
            txn = txn.when(match row.and_then(|row| row.etag) {
                Some(etag) => ops::etag(&key, &etag),
                None => ops::exists(&key, false),
            });
        }
        self.writes.into_iter().fold(txn, Txn::then)
    }
}

#[derive(Deserialize)]
struct ReadReply {
    succeeded: bool,
    results: Vec<ReadResult>,
}

#[derive(Deserialize)]
struct ReadResult {
    row: Option<Row>,
}

impl Client {
    /// Reads keys of a linearizable namespace, passes them to a function, and commits its writes unless one of the
    /// keys has changed. Then it starts over, so the function should have no other effects.
    ///
    /// # Errors
    ///
    /// The error of the function, whose writes are then dropped. [`ClientError::is_precondition_failed`] if the
    /// conflicts last for the client's timeout. Otherwise as [`Client::txn`]; each request has a whole timeout.
    pub async fn transact<T, E: From<ClientError>>(
        &self,
        ns: &str,
        keys: &[&[u8]],
        function: impl FnMut(&mut Transaction) -> Result<T, E>,
    ) -> Result<T, E> {
        self.transact_under(None, ns, keys, function).await
    }

    pub(super) async fn transact_under<T, E: From<ClientError>>(
        &self,
        lock: Option<&LockGuard>,
        ns: &str,
        keys: &[&[u8]],
        mut function: impl FnMut(&mut Transaction) -> Result<T, E>,
    ) -> Result<T, E> {
        let env = &self.inner.env;
        let (deadline, mut backoff) = (env.clock.now() + self.inner.options.timeout, BACKOFF);
        loop {
            let rows = self.read_together(lock, ns, keys).await.map_err(without_effect)?;
            let mut transaction = Transaction { rows, writes: Vec::new() };
            let result = function(&mut transaction)?;
            let needs_commit = lock.is_some() || !transaction.writes.is_empty();
            if !needs_commit || self.txn(ns, &transaction.into_commit(lock)).await?.succeeded {
                return Ok(result);
            }
            let pause = backoff.jittered(&env.rng);
            if deadline.since(env.clock.now()) <= pause {
                let detail = "the transaction conflicted with other writes until the timeout";
                return Err(ClientError::not_applied(412, "precondition_failed", detail).into());
            }
            tokio::time::sleep(pause).await;
            backoff.grow();
        }
    }

    /// Reads keys at one moment, at which the lock is held.
    pub(super) async fn read_together(
        &self,
        lock: Option<&LockGuard>,
        ns: &str,
        keys: &[&[u8]],
    ) -> Result<BTreeMap<Bytes, Option<Row>>, ClientError> {
        let (mut rows, mut read) = (BTreeMap::new(), lock.map_or_else(Txn::new, LockGuard::txn));
        for key in keys {
            rows.insert(Bytes::copy_from_slice(key), None);
        }
        if rows.is_empty() && lock.is_none() {
            return Ok(rows);
        }
        for key in rows.keys() {
            read = read.then(ops::get(key));
        }
        let answer = self.send_txn(ns, &read, Repeat::Free).await?;
        let reply: ReadReply = answer.json()?;
        if let Some(lock) = lock.filter(|_| !reply.succeeded) {
            let reason = "it no longer holds its lock".to_owned();
            return Err(ClientError::LeaseLost { id: lock.lease().to_owned(), reason });
        }
        if reply.results.len() != rows.len() {
            return Err(invalid(&answer));
        }
        for (row, result) in rows.values_mut().zip(reply.results) {
            *row = result.row;
        }
        Ok(rows)
    }
}

/// Returns the error of a read before a write, which must not suggest that the write may have been made.
pub(super) fn without_effect(error: ClientError) -> ClientError {
    match error {
        ClientError::Unsure { last } => without_effect(*last),
        error if error.outcome() == Outcome::NotApplied => error,
        error => ClientError::not_applied(503, "unavailable", &format!("the read failed: {error}")),
    }
}
