//! Sends the keys of a backup in sorted binary blocks, which the cluster stores without history.
//!
//! Why chunks are joined: the keys of a block spread over all groups, and each group should get a large log entry.
//! Promises: the caller learns of each failed try, whose block may still arrive.

use std::cell::Cell;
use std::collections::BTreeMap;

use tetrarch_client::ClientError;
use tetrarch_model::limits::BLOCK_ROWS_MAX;
use tetrarch_model::load::{BlockRow, encode_block};
use tetrarch_wire::Outcome;

use super::leases::LeaseTimes;
use super::requests::{Destinations, Requests, Written, cannot_write};
use super::steps::Step;
use crate::apply::{SavedKey, saved_keys};
use crate::error::BackupError;
use crate::limits::{
    RESTORE_BLOCK_BYTES, RESTORE_BLOCK_BYTES_MIN, RESTORE_BLOCK_GROWTH_DIVISOR,
    RESTORE_BLOCK_QUICK, RESTORE_JOINED_BYTES_MAX, RESTORE_JOINED_CHUNKS_MAX,
};
use crate::retry::RetryBudget;

/// Sends the blocks of one run.
pub(super) struct Blocks<'a> {
    requests: Requests<'a>,
    /// The present limit of a block. A failure halves it, since the link may be too slow.
    bytes_max: Cell<usize>,
    has_met_overload: Cell<bool>,
}

impl<'a> Blocks<'a> {
    pub(super) const fn new(requests: Requests<'a>) -> Self {
        Self {
            requests,
            bytes_max: Cell::new(RESTORE_BLOCK_BYTES),
            has_met_overload: Cell::new(false),
        }
    }

    /// Writes the keys of steps into the namespaces that lack them, and notes that in each step.
    async fn write(
        &self,
        steps: &mut [(Step<'_>, Written)],
        destinations: &Destinations,
        leases: &LeaseTimes,
    ) -> Result<(), BackupError> {
        let mut all = BTreeMap::<_, Vec<SavedKey>>::new();
        for (step, written) in &mut *steps {
            let is_wanted =
                |id| destinations.get(&id).is_some_and(|(_, first)| *first <= step.number);
            for (id, keys) in
                saved_keys(self.requests.repository, step.chunk, leases, is_wanted).await?
            {
                written.ops.insert(id, keys.len() as u64);
                all.entry(id).or_default().extend(keys);
            }
        }
        for (id, keys) in &all {
            let Some((alias, _)) = destinations.get(id) else { continue };
            let mut rows: Vec<_> = keys.iter().map(row_of).collect();
            // The chunks may be of several groups.
            rows.sort_by_key(|row| row.key);
            rows.dedup_by_key(|row| row.key);
            if self.send(alias, &rows).await? {
                steps.iter_mut().for_each(|(_, written)| written.has_failed_try = true);
            }
        }
        Ok(())
    }

    /// Writes sorted rows; returns whether a try has failed.
    async fn send(&self, alias: &str, mut open: &[BlockRow<'_>]) -> Result<bool, BackupError> {
        let Requests { client, env, .. } = self.requests;
        let (mut budget, mut has_failed_try) = (RetryBudget::for_write(), false);
        while !open.is_empty() {
            let bytes_max = self.bytes_max.get();
            let sizes = open.iter().take(BLOCK_ROWS_MAX).map(|row| row.bytes() as u64);
            let (sent, rest) = open.split_at(fitting(sizes, bytes_max as u64));
            let (block, began) = (encode_block(sent.iter().copied()), env.clock.now());
            let bytes: usize = sent.iter().map(BlockRow::bytes).sum();
            let halve = |of: usize| {
                self.bytes_max.update(|max| max.min(of / 2).max(RESTORE_BLOCK_BYTES_MIN));
            };
            match client.restore_block(alias, block).await {
                Ok(()) => {
                    (open, budget) = (rest, RetryBudget::for_write());
                    if env.clock.now().since(began) < RESTORE_BLOCK_QUICK {
                        let divisor = if self.has_met_overload.get() {
                            RESTORE_BLOCK_GROWTH_DIVISOR
                        } else {
                            1
                        };
                        self.bytes_max.update(|max| {
                            max.max(bytes + bytes / divisor).min(RESTORE_BLOCK_BYTES)
                        });
                    }
                }
                // The throttle of the client has paused already.
                Err(error) if error.is_overload() => {
                    has_failed_try |= error.outcome() != Outcome::NotApplied;
                    budget = RetryBudget::for_write();
                    self.has_met_overload.set(true);
                    halve(bytes);
                }
                Err(error) => {
                    halve(bytes_max);
                    // A proxy that refuses the size of this block may take a smaller one.
                    let is_too_large = matches!(error, ClientError::Strange { status: 413, .. });
                    if !(error.is_retryable() || is_too_large) || !budget.pause().await {
                        return Err(cannot_write(alias, error));
                    }
                    client.notify_retry(&error);
                    has_failed_try = true;
                }
            }
        }
        Ok(has_failed_try)
    }
}

impl Requests<'_> {
    /// Writes chunks into the namespaces that lack them. Their keys go into `blocks`, which chunks of changes lack.
    pub(super) async fn steps<'s>(
        &self,
        steps: &[Step<'s>],
        blocks: Option<&Blocks<'_>>,
        (native, of_etcd): (&Destinations, &Destinations),
        leases: &LeaseTimes,
    ) -> Result<Vec<(Step<'s>, Written)>, BackupError> {
        let (none, mut done) = (Destinations::new(), Vec::new());
        let in_batches = if blocks.is_some() { &none } else { native };
        for step in steps {
            done.push(self.step(*step, in_batches, of_etcd, leases).await?);
        }
        if let Some(blocks) = blocks {
            blocks.write(&mut done, native, leases).await?;
        }
        Ok(done)
    }
}

fn row_of(saved: &SavedKey) -> BlockRow<'_> {
    BlockRow {
        key: &saved.key,
        value: &saved.row.value,
        content_type: saved.row.content_type.as_deref().unwrap_or_default(),
        ttl_ms: saved.ttl.map_or(0, |ttl| ttl.left_ms),
        full_ttl_ms: saved.ttl.and_then(|ttl| ttl.full_ms),
    }
}

/// Divides steps into those that share their blocks.
pub(super) fn joined<'s, 'm>(mut steps: &'s [Step<'m>]) -> Vec<&'s [Step<'m>]> {
    let mut all = Vec::new();
    while !steps.is_empty() {
        let sizes = steps.iter().take(RESTORE_JOINED_CHUNKS_MAX).map(|step| step.chunk.bytes);
        let (first, rest) = steps.split_at(fitting(sizes, RESTORE_JOINED_BYTES_MAX));
        all.push(first);
        steps = rest;
    }
    all
}

/// Returns how many of the first items fit into a limit together, but at least one.
fn fitting(sizes: impl Iterator<Item = u64>, limit: u64) -> usize {
    sizes.scan(limit, |left, size| left.checked_sub(size).map(|rest| *left = rest)).count().max(1)
}
