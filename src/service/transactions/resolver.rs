//! Ends the transactions that their coordinators have left, and removes the decisions of finished ones.
//!
//! The leader of a group asks the coordinator of each old intent or decision whether it still works on it. If
//! not, or without an answer, it asks the primary for the decision and carries it out.
//!
//! Promises: a wrong suspicion costs the transaction another attempt, and nothing else. While the primary has no
//! majority, the keys stay locked.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;

use crate::limits::{
    TXN_ASK_AFTER, TXN_ASK_MAX, TXN_RESOLVER_IDLE_TICK, TXN_RESOLVER_TICK, TXN_RESOLVING_MAX,
    TXN_SETTLE_MAX,
};
use crate::routing::forward::{Forwarded, GroupRequest, GroupResponse};
use crate::routing::leaders::RemoteAttempt;
use crate::{Context, Coordinator, Service};
use tetrarch_model::rows::{DECISIONS_KEY, LOCKS_KEY};
use tetrarch_model::transaction::{Decision, Decisions, LockTable, Locks, Settle, TxnId};
use tetrarch_model::{GroupId, NodeId, Slot};
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_runtime::{Instant, boxed};

/// An intent, the intents of a batch, or a decision in a replica of this node.
#[derive(Clone, Debug)]
struct Open {
    ids: Vec<TxnId>,
    coordinator: NodeId,
    primary: Slot,
    /// A slot of the group, if it has an intent.
    participant: Option<Slot>,
}

/// Since when something is open, and when its coordinator was last asked.
#[derive(Clone, Copy, Debug)]
struct Age {
    since: Instant,
    asked: Instant,
}

/// Looks after the transactions of the groups that this node leads, for ever.
#[boxed]
pub async fn run(service: Service) {
    let node = &*service.coordinator;
    let mut ages: BTreeMap<(GroupId, TxnId), Age> = BTreeMap::new();
    let mut busy = BTreeSet::new();
    let mut running: FuturesUnordered<BoxFuture<'_, Option<(GroupId, TxnId)>>> =
        FuturesUnordered::new();
    let mut tick = tokio::time::interval(TXN_RESOLVER_TICK);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = tick.tick() => {}
            Some(ended) = running.next() => {
                busy.retain(|other| Some(*other) != ended);
                continue;
            }
        }
        let (open, now) = (node.open_transactions(), node.env.clock.now());
        ages.retain(|key, _| open.contains_key(key));
        for (key, found) in &open {
            let age = ages.entry(*key).or_insert(Age { since: now, asked: now });
            let is_due = now.since(age.asked) >= TXN_ASK_AFTER
                || (age.asked < now && node.leaders.is_suspected(found.coordinator));
            let is_leader = node.groups.leader(key.0) == Some(node.node);
            if is_due && is_leader && running.len() < TXN_RESOLVING_MAX && busy.insert(*key) {
                age.asked = now;
                let (key, found) = (*key, found.clone());
                running.push(Box::pin(async move {
                    node.check(key, found).await;
                    Some(key)
                }));
            }
        }
        let intents = open.iter().filter(|(_, found)| found.participant.is_some());
        let since: Vec<Instant> = intents
            .filter_map(|(key, found)| {
                Some(std::iter::repeat_n(ages.get(key)?.since, found.ids.len()))
            })
            .flatten()
            .collect();
        node.publish_open(&since, now);
        if running.len() < TXN_RESOLVING_MAX {
            for (primary, ids) in
                std::mem::take(&mut *node.transactions.finished.lock()).into_values()
            {
                running.push(Box::pin(async move {
                    // The leader of the primary finds the decisions if this fails.
                    drop(node.settle_at(primary, Settle::Forget(ids), &node.settling()).await);
                    None
                }));
            }
        }
        if open.is_empty() && running.is_empty() {
            tick.reset_after(TXN_RESOLVER_IDLE_TICK);
        }
    }
}

impl Coordinator {
    pub(super) fn settling(&self) -> Context {
        Context::new(self.env.clock.now() + TXN_SETTLE_MAX, "transaction")
    }

    fn publish_open(&self, since: &[Instant], now: Instant) {
        let (oldest, metrics) = (since.iter().min().copied(), &self.metrics.transactions);
        *self.transactions.oldest.lock() = oldest;
        metrics.intents.set(i64::try_from(since.len()).unwrap_or(i64::MAX));
        metrics.oldest_seconds.set(oldest.map_or(0.0, |oldest| now.since(oldest).as_secs_f64()));
    }

    /// Returns the intents and decisions of the replicas here. Followers report them too, since the group may
    /// have no leader.
    fn open_transactions(&self) -> BTreeMap<(GroupId, TxnId), Open> {
        let mut open = BTreeMap::new();
        let Some(routes) = self.routing_table() else { return open };
        for (&group, entry) in &routes.catalog.groups {
            let Some(slot) = entry.ranges.first().map(|range| range.first) else { continue };
            if !self.groups.has_transactions(group) {
                continue;
            }
            // A replica that cannot be read has left, or stops the node.
            let (locks, _) = self.table::<LockTable>(group, LOCKS_KEY).unwrap_or_default();
            let (decisions, _) = self.table::<Decisions>(group, DECISIONS_KEY).unwrap_or_default();
            for Decision { id, coordinator, .. } in decisions {
                open.insert(
                    (group, id),
                    Open { ids: vec![id], coordinator, primary: slot, participant: None },
                );
            }
            for batch in locks.locks.chunk_by(|one, next| one.intent == next.intent) {
                let Some(&Locks { id, coordinator, primary, .. }) = batch.first() else { continue };
                let ids: Vec<TxnId> = batch.iter().map(|locks| locks.id).collect();
                // The primary of a batch has decisions as well.
                for id in &ids {
                    open.remove(&(group, *id));
                }
                open.insert(
                    (group, id),
                    Open { ids, coordinator, primary, participant: Some(slot) },
                );
            }
        }
        open
    }

    /// Ends a transaction unless its coordinator says that it works on it.
    async fn check(&self, (group, id): (GroupId, TxnId), open: Open) {
        if planted::active(Bug::AbandonedTxnStays)
            || self.is_coordinated(group, id, open.coordinator).await
        {
            return;
        }
        let (participant, context) = (open.participant.as_slice(), self.settling());
        let resolved = match planted::active(Bug::ParticipantAborts) && !participant.is_empty() {
            true => self.release(&open.ids, participant, &context).await.map(|()| false),
            false => self.resolve(&open.ids, open.primary, participant, &context).await,
        };
        match resolved {
            Ok(is_committed) if !participant.is_empty() => {
                self.metrics.transactions.resolved.inc_by(open.ids.len() as u64);
                let coordinator = open.coordinator;
                tracing::info!(%id, %group, %coordinator, is_committed, "ended a transaction that its coordinator has left");
            }
            Ok(_) => {}
            Err(error) => {
                tracing::debug!(%id, %group, %error, "cannot end a transaction, retrying");
            }
        }
    }

    async fn is_coordinated(&self, group: GroupId, id: TxnId, node: NodeId) -> bool {
        if node == self.node {
            return self.transactions.is_running(id);
        } else if self.leaders.is_suspected(node) {
            return false;
        }
        let timeout = self.transport.time_limit(&[node], TXN_ASK_MAX, 2);
        let request = GroupRequest::IsCoordinated(id);
        let question = Forwarded { request, ..Forwarded::read_index(group) }.encoded();
        let attempt = RemoteAttempt { node, group, leader: None, is_repeatable: false, timeout };
        self.forward(attempt, question).await == Ok(GroupResponse::IsCoordinated(true))
    }
}
