//! The lost writes of an eventual namespace: the fate of a write, a list of losses, their totals,
//! and their restoration; also the requests that took effect twice.
//!
//! Promises: those of the shard. A cursor is valid at every node; other nodes have recorded the
//! losses in another order, so some may be returned again.

use bytes::Bytes;

use super::EventualNamespace;
use super::keys::read_failed;
use crate::cursor::{ScanCursor, query_hash};
use crate::error::{ErrorKind, ExpiredCursor, ServiceError};
use crate::limits::SCAN_PAGE_BYTES_MAX;
use crate::memory::Reservation;
use crate::request::Context;
use tetrarch_eventual::{
    ConflictPage, Duplicate, LogUnavailable, LossTotals, LossesSince, ShardWriteResult, WriteFate,
};
use tetrarch_model::eventual::{Dot, LostRecord, Member};
use tetrarch_runtime::boxed;

/// A page of losses.
#[derive(Debug)]
pub struct LossPage {
    /// The losses, the oldest writes first.
    pub records: Vec<LostRecord>,
    /// The cursor of the next page.
    pub next: Option<String>,
    /// The memory of the losses.
    pub memory: Reservation,
}

impl EventualNamespace {
    /// Returns the fate of a write to a key, as far as this node knows it.
    ///
    /// # Errors
    ///
    /// When this node does not receive in time what the session requires.
    #[boxed]
    pub async fn fate(
        &self,
        dot: Dot,
        key: &Bytes,
        context: &Context,
    ) -> Result<WriteFate, ServiceError> {
        self.check_key(key)?;
        self.wait_for_vector(None, context).await?;
        let _memory = self.reserve_page(context).await?;
        let (shard, key) = (self.shard.clone(), key.clone());
        self.coordinator
            .env
            .tasks
            .blocking(move || shard.fate(dot, &key))
            .await
            .map_err(read_failed)
    }

    /// Returns the losses of keys with a prefix.
    ///
    /// # Errors
    ///
    /// When the cursor belongs to another query.
    #[boxed]
    pub async fn losses(
        &self,
        prefix: &Bytes,
        limit: usize,
        cursor: Option<&str>,
        context: &Context,
    ) -> Result<LossPage, ServiceError> {
        self.wait_for_vector(None, context).await?;
        let query = query_hash(&[b"conflicts", prefix]);
        let from = cursor.map(|text| ScanCursor::decode(text, self.scope(), query));
        let from = from
            .transpose()
            .map_err(|error| ErrorKind::InvalidCursor { reason: error.to_string() })?;
        let from = from.map(|cursor| cursor.edge);
        let memory = self.reserve_page(context).await?;
        let page = self.shard.conflicts(from, limit, prefix.clone()).await.map_err(read_failed)?;
        let ConflictPage { records, next } = page;
        let next = next.map(|edge| {
            let scope = self.scope();
            ScanCursor { scope, query, edge, view: None }.encode()
        });
        Ok(LossPage { records, next, memory })
    }

    /// Returns a page of the duplicates of keys with a prefix, the cursor of the next page at this
    /// node, and the memory of the page.
    ///
    /// # Errors
    ///
    /// When the cursor belongs to another query or node.
    #[boxed]
    pub async fn duplicates(
        &self,
        prefix: &Bytes,
        limit: usize,
        cursor: Option<&str>,
        context: &Context,
    ) -> Result<(Vec<Duplicate>, Option<String>, Reservation), ServiceError> {
        self.wait_for_vector(None, context).await?;
        let query = query_hash(&[b"duplicates", &self.log_query_hash(prefix).to_be_bytes()]);
        let from = cursor
            .map(|text| ScanCursor::decode(text, self.scope(), query))
            .transpose()
            .map_err(|error| ErrorKind::InvalidCursor { reason: error.to_string() })?;
        let memory = self.reserve_page(context).await?;
        let page = self.shard.duplicates(from.map(|cursor| cursor.edge), limit, prefix.clone());
        let page = page.await.map_err(read_failed)?;
        let cursor = |edge| ScanCursor { scope: self.scope(), query, edge, view: None }.encode();
        Ok((page.duplicates, page.next.map(cursor), memory))
    }

    /// Returns the position in the log of this node from which later losses are recorded.
    pub fn losses_from_now(&self) -> u64 {
        self.shard.log_tail() + 1
    }

    /// Returns the cursor of a client that has received all losses before a position in the log of
    /// this node.
    pub fn losses_bookmark(&self, prefix: &Bytes, at: u64) -> String {
        let (scope, query) = (self.scope(), self.log_query_hash(prefix));
        let edge = Bytes::copy_from_slice(&at.to_be_bytes());
        ScanCursor { scope, query, edge, view: None }.encode()
    }

    /// Returns the position of such a cursor, if it belongs to this node.
    pub fn losses_position(&self, prefix: &Bytes, cursor: &str) -> Option<u64> {
        let query = self.log_query_hash(prefix);
        let cursor = ScanCursor::decode(cursor, self.scope(), query).ok()?;
        cursor.edge.first_chunk::<8>().map(|at| u64::from_be_bytes(*at))
    }

    /// Returns the hash of the query for losses in the log of this node: each log has an order of
    /// its own.
    fn log_query_hash(&self, prefix: &Bytes) -> u64 {
        let Member { node, short_incarnation } = self.shard.member();
        query_hash(&[
            b"conflicts of a log",
            prefix,
            &node.to_be_bytes(),
            &short_incarnation.to_be_bytes(),
        ])
    }

    /// Returns the losses that were recorded on this node since a position, and the position from
    /// which to continue.
    ///
    /// # Errors
    ///
    /// `CursorGone` when the log is trimmed after that position.
    #[boxed]
    pub async fn losses_since(&self, from: u64) -> Result<LossesSince, ServiceError> {
        if self.coordinator.shards.shard(self.id).is_none() {
            let reason = "the namespace is not open on this node any more".to_owned();
            return Err(ErrorKind::Unavailable { reason }.into());
        }
        if from > self.shard.log_tail() {
            return Ok(LossesSince { records: Vec::new(), next: from });
        }
        let shard = self.shard.clone();
        let since = move || shard.lost_since(from, SCAN_PAGE_BYTES_MAX);
        self.coordinator.env.tasks.blocking(since).await.map_err(|gone| {
            let reason = gone.to_string();
            match gone {
                LogUnavailable::Trimmed => {
                    ErrorKind::CursorGone { expired: ExpiredCursor::History, reason, restart: None }
                        .into()
                }
                LogUnavailable::Unreadable(error) => read_failed(error),
            }
        })
    }

    /// Returns the totals of the losses of keys with a prefix.
    ///
    /// # Errors
    ///
    /// When this node does not receive in time what the session requires.
    #[boxed]
    pub async fn totals(
        &self,
        prefix: &Bytes,
        context: &Context,
    ) -> Result<LossTotals, ServiceError> {
        self.wait_for_vector(None, context).await?;
        let _memory = self.reserve_page(context).await?;
        self.shard.totals(prefix.clone()).await.map_err(read_failed)
    }

    /// Writes a lost value again.
    ///
    /// # Errors
    ///
    /// When this node has no record of the loss, or its value is no longer retained.
    #[boxed]
    pub async fn restore(
        &self,
        key: Bytes,
        dot: Dot,
        context: &Context,
    ) -> Result<ShardWriteResult, ServiceError> {
        self.check_key(&key)?;
        self.wait_for_vector(None, context).await?;
        let restored =
            self.shard.restore(key, dot, self.quota_for_writes(), context.deadline).await;
        restored.map_err(|error| self.write_error(error))
    }
}
