//! Finds the losses that are final (rule R6), and records them.
//!
//! A loss that may still prove to be none must not be counted; a final one must be counted once,
//! and alike on every replica. Promises: no loss is recorded before the newest stability ack of
//! every member covers both the lost write and the one that replaced it. Relies on the rows of
//! cells with open losses, which the write batch keeps, and on `model::eventual::fate`.

use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::commit_batch::CommitBatch;
use super::rows::{after, all_open, opened_cell};
use super::types::ReadError;
use super::worker::{ShardCommand, ShardWorker};
use super::write_batch::{decode_cell, is_ranked};
use super::{Shard, ShardInner, ShardSettings};
use crate::limits::{
    SESSION_ACTORS_UNTRIMMED_MAX, SNAPSHOT_PAGE_BYTES, STABILITY_ACK_EVERY, STABILITY_LOOK_ROWS,
    STABILITY_MAX,
};
use tetrarch_model::eventual::{
    Content, Head, LostRecord, OpKind, Record, Vector, Version, can_acknowledge, stable,
    stable_losses, stable_removals,
};
use tetrarch_runtime::planted::{self, Bug};

/// A scan of the cells with open losses that takes several steps.
#[derive(Debug)]
pub(crate) struct StabilityScan {
    /// The row at which it continues.
    from: Bytes,
    /// The vector at its first step.
    began_at: Vector,
}

impl ShardInner {
    /// Returns whether this node would have no older list of members after a crash.
    ///
    /// A node that has joined relies on that: an ack under a list without it could make a loss final
    /// although it has read the write. The list of this node's last ack was stored when it was written.
    pub(super) fn are_members_stored(&self, settings: &ShardSettings, head: &Head) -> bool {
        let ack = head.stability_acks.get(&self.shard_rows.member);
        ack.is_some_and(|ack| ack.members == settings.members.version)
            || self.members_since.load(Ordering::Acquire)
                <= self.stored_epoch.load(Ordering::Acquire)
    }
}

impl Shard {
    /// Returns the operations of earlier actors that every node has, and that a session therefore need not name.
    /// Returns `None` for a short vector, and if a node may be a read replica, which sends no stability acks.
    pub fn omitted_from_sessions(&self) -> Option<Vector> {
        if self.vector().0.len() <= SESSION_ACTORS_UNTRIMMED_MAX {
            return None;
        }
        let settings = Some(self.settings()).filter(|settings| settings.connects_all)?;
        let live = self.inner.live.read();
        let acks = &live.head.stability_acks;
        let mut stable = stable(&live.head.vector, acks, &settings.members)?;
        // Without the present actors, an old copy of a directory would serve the session.
        for ack in settings.members.all.iter().filter_map(|member| acks.get(member)) {
            stable.0.remove(&ack.dot.actor);
        }
        Some(stable)
    }
}

impl ShardWorker {
    /// Writes a stability ack if there is something new to acknowledge, the last ack is old enough,
    /// and the list of members is stored.
    pub(crate) fn send_stability_ack(&mut self, batch: &mut CommitBatch) -> Result<(), ReadError> {
        let now = self.inner.env.clock.now();
        let me = self.inner.shard_rows.member;
        let (members, may_ack, can_confirm) = {
            let (settings, head) = (self.inner.settings.read(), &batch.writes.head);
            let can_confirm =
                can_acknowledge(me, &head.vector, &head.stability_acks, &settings.members);
            let may_ack = settings.members.all.contains(&me)
                && self.inner.are_members_stored(&settings, head);
            (settings.members.version, may_ack, can_confirm)
        };
        let is_early = self.last_ack_at.is_some_and(|last| now.since(last) < STABILITY_ACK_EVERY);
        let head = &batch.writes.head;
        let ack = head.stability_acks.get(&self.inner.shard_rows.member);
        let is_news = self.inner.live.read().needs_ack || batch.writes.is_news;
        // The stored ack may be one that this directory wrote before it went back to an old copy.
        let actor = *self.inner.actor.lock();
        let is_due =
            is_news || ack.is_none_or(|ack| ack.members != members || ack.dot.actor != actor);
        if !may_ack || is_early || !is_due || head.vector.0.is_empty() {
            return Ok(());
        }
        let vector = head.vector.clone();
        if !self.choose_actor_of_ack(&vector) {
            return Ok(());
        }
        if can_confirm {
            self.confirmed_members = Some(members);
        }
        let op = self.own_op(batch, OpKind::StabilityAck { vector, members });
        batch.record(&Record::Op(op))?;
        // Here, because a batch without a record is not stored.
        batch.writes.remove_future_records()?;
        batch.has_ack = true;
        batch.writes.is_news = false;
        self.last_ack_at = Some(now);
        Ok(())
    }

    /// Checks some of the cells with open losses, records the losses that are final, and removes the
    /// markers of removals that have held.
    pub(crate) fn record_stable_losses(
        &mut self,
        batch: &mut CommitBatch,
    ) -> Result<(), ReadError> {
        let members = self.inner.settings.read().members.clone();
        let head = &batch.writes.head;
        let known = stable(&head.vector, &head.stability_acks, &members);
        let early = planted::active(Bug::EventualFinalEarly).then(|| head.vector.clone());
        let Some(stable) = early.or(known) else {
            // The next stability ack that arrives starts another check.
            batch.is_settled = true;
            return Ok(());
        };
        let all = all_open();
        let StabilityScan { from, began_at } = self
            .stability_scan
            .take()
            .unwrap_or_else(|| StabilityScan { from: all.start, began_at: head.vector.clone() });
        let open = batch.writes.scan(&(from..all.end), STABILITY_LOOK_ROWS)?;
        let (mut losses, mut held) = (Vec::new(), Vec::new());
        let (mut looked, mut bytes) = (0, 0);
        for (row, _) in &open {
            looked += 1;
            let cell_row = opened_cell(row);
            let Some(value) = batch.writes.get(&cell_row)? else { continue };
            let (key, field, cell) = decode_cell(&cell_row, &value)?;
            bytes += value.len();
            let ranked = is_ranked(self.inner.shard_rows.data_type, &field);
            let mut found = stable_losses(ranked, &cell, &stable);
            if !batch.writes.is_syncing() {
                let me = (self.inner.shard_rows.member, &members);
                let writes = &batch.writes;
                let removals =
                    stable_removals(writes, (&key, &field), &cell, &stable, me, &writes.head)?;
                found.extend(removals.lost);
                held.extend(removals.held.map(|change| (key.clone(), change)));
            }
            for loss in found {
                assert!(
                    stable.covers(loss.loser) && stable.covers(loss.by),
                    "{loss:?} is taken for final, but all members have only {stable}"
                );
                let known = batch.writes.find_loss(&key, &field, loss.loser)?;
                let is_news = known.is_none_or(|known| loss.swept && known.swept_by.is_none());
                let swept = cell.removed_unseen.get(&loss.loser).map(|mark| &mark.version);
                let version = swept.or_else(|| cell.live.get(&loss.loser));
                if let (Some(version), true) = (version, is_news) {
                    losses.push(LostRecord {
                        key: key.clone(),
                        field: field.clone(),
                        dot: loss.loser,
                        hlc: version.hlc,
                        by: loss.by,
                        swept: loss.swept,
                        content: recorded_content(version),
                    });
                }
            }
            if losses.len() >= STABILITY_MAX || bytes >= SNAPSHOT_PAGE_BYTES {
                break;
            }
        }
        let is_end = looked == open.len() && open.len() < STABILITY_LOOK_ROWS;
        // An ack that has arrived during the scan may decide cells that were passed before.
        batch.is_settled = is_end && began_at == batch.writes.head.vector;
        let last = open.get(looked.saturating_sub(1)).filter(|_| !is_end);
        self.stability_scan = last.map(|(row, _)| StabilityScan { from: after(row), began_at });
        if self.remove_markers(&held, batch)? && !is_end {
            // Markers must go as fast as clients can make them. A full queue has other work.
            drop(self.inner.queue.try_send(ShardCommand::Tick));
        }
        if losses.is_empty() { Ok(()) } else { batch.record(&Record::Final(losses)) }
    }
}

/// Returns the content that the record of a lost version keeps. That of an element would be taken for a removal.
fn recorded_content(version: &Version) -> Option<Content> {
    let is_element = version.content == Content::Element && !version.is_marker();
    let is_kept = !is_element && version.content != Content::ValueDropped;
    is_kept.then(|| version.content.clone())
}
