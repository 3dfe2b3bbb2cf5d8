//! Compares all rows of a group's replicas, one range after the other.
//!
//! Any node can take the next step of a pass, also without a replica: it sends only digests. No entry is proposed
//! and no write waits, so an idle group stays quiesced, and one without a leader is compared too.
//!
//! Promises: digests are compared only for the same range and the same applied index. A step ends before its
//! deadline; a replica that would delay it is left out of the pass, and named. Relies on: the state machine, which
//! ends a batch at the same indexes on all replicas now and then.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use super::digests::{self, Begin, Begun, NoDigest, Values};
use super::findings::{Verdict, record_verdict};
use super::limits::{POLL_PAUSES, STEP_KEYS};
use crate::raft::groups::Groups;
use crate::rpc_channels::{DIGEST_BEGIN, DIGEST_END, DIGEST_VALUES, DIGEST_VERDICT};
use tetrarch_model::{GroupId, NodeId};
use tetrarch_peer::CallChannel;
use tetrarch_placement::Catalog;
use tetrarch_runtime::{Backoff, CollectBTree, Instant, boxed};

/// Replicas with different rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Difference {
    /// The index that all of them had applied.
    pub index: u64,
    /// The nodes that agree with each other, the largest set first.
    pub sets: Vec<BTreeSet<NodeId>>,
}

/// One comparison of all rows of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pass {
    /// The group.
    pub group: GroupId,
    /// The replicas that have taken part in every step.
    pub nodes: BTreeSet<NodeId>,
    /// The other replicas.
    pub left_out: BTreeMap<NodeId, NoDigest>,
    /// The rows that were equal.
    pub rows: u64,
    /// The first difference. Further steps search for its row.
    pub difference: Option<Difference>,
    /// The key of that row.
    pub row: Option<Bytes>,
    /// The first key of the next step; `None` at the end.
    pub next: Option<Bytes>,
    step_keys: usize,
    first_index: Option<u64>,
    is_background: bool,
}

impl Pass {
    /// Returns a pass at full speed, which also finds the first row that differs.
    pub fn new(catalog: &Catalog, group: GroupId) -> Self {
        let nodes = catalog.nodes.keys().filter(|node| catalog.assigns_replica(group, **node));
        Self {
            group,
            nodes: nodes.copied().collect_btree(),
            left_out: BTreeMap::new(),
            rows: 0,
            difference: None,
            row: None,
            next: Some(Bytes::new()),
            step_keys: STEP_KEYS,
            first_index: None,
            is_background: false,
        }
    }

    /// Returns a pass whose steps are followed by pauses.
    pub(super) fn in_background(catalog: &Catalog, group: GroupId) -> Self {
        Self { is_background: true, ..Self::new(catalog, group) }
    }

    /// Returns whether no step is left.
    pub const fn is_finished(&self) -> bool {
        self.next.is_none()
    }

    /// Compares the next range; returns the pause for which the replicas ask.
    #[boxed]
    pub async fn step(&mut self, groups: &Groups, deadline: Instant) -> Duration {
        let Some(from) = self.next.take() else { return Duration::ZERO };
        let step = Step { groups, id: groups.env().rng.next(), deadline };
        let (group, asked) = (self.group, self.nodes.clone());
        let verdict = match self.compare(step, &from).await {
            Some((to, found, rows)) => self.advance(from, to, found, rows),
            // A single replica differs from no other.
            None => Some(Verdict::Equal { index: u64::MAX, nodes: self.nodes.clone() }),
        };
        let end = async |node: &NodeId| {
            if self.left_out.get(node).is_some_and(|reason| *reason != NoDigest::Lagging) {
                return Duration::ZERO;
            }
            if let Some(verdict) = &verdict {
                let here = async { record_verdict(groups, group, verdict.clone()) };
                // A replica that misses it gets that of the next pass.
                let _sent =
                    step.call(*node, &DIGEST_VERDICT, &(group, verdict.clone()), here).await;
            }
            let here = async { digests::end(groups, step.id) };
            step.call(*node, &DIGEST_END, &step.id, here).await.unwrap_or_default()
        };
        let ends: Vec<_> = asked.iter().map(end).collect();
        join_all(ends).await.into_iter().max().unwrap_or_default()
    }

    /// Chooses the next range after a comparison; returns what the replicas must be told.
    fn advance(
        &mut self,
        from: Bytes,
        to: Option<Bytes>,
        found: Difference,
        rows: u64,
    ) -> Option<Verdict> {
        let index = *self.first_index.get_or_insert(found.index);
        if found.sets.len() == 1 {
            self.rows = self.rows.saturating_add(rows);
            self.next = to;
            // The search speeds up again if the row that differed has been overwritten.
            self.step_keys = self.step_keys.saturating_add(self.step_keys / 4 + 1).min(STEP_KEYS);
            let is_equal = self.is_finished() && self.difference.is_none();
            return is_equal.then(|| Verdict::Equal { index, nodes: self.nodes.clone() });
        }
        if self.step_keys <= 1 {
            // The end of a range is its last key and a zero.
            self.row = to.map(|to| to.slice(..to.len().saturating_sub(1)));
        } else if !self.is_background {
            (self.next, self.step_keys) = (Some(from), self.step_keys / 2);
        }
        let is_first = self.difference.replace(found.clone()).is_none();
        is_first.then_some(Verdict::Different(found))
    }

    /// Returns the end of the next range, the sets of replicas that agree on it, and its number of rows. Returns
    /// `None` if fewer than two replicas are left.
    async fn compare(
        &mut self,
        step: Step<'_>,
        from: &Bytes,
    ) -> Option<(Option<Bytes>, Difference, u64)> {
        let (to, mut values) = self.begin(step, from).await?;
        let (until, mut backoff) = (step.half(), Backoff::new(POLL_PAUSES.0, POLL_PAUSES.1));
        let mut index = 0;
        loop {
            values.retain(|node, _| self.nodes.contains(node));
            if values.len() < 2 {
                return None;
            }
            if let Some((found, rows)) = at_common_index(&values) {
                return Some((to, found, rows));
            }
            if step.now() >= until {
                let last = values.iter().min_by_key(|(_, known)| known.keys().next_back());
                self.leave_out(*last?.0, NoDigest::Lagging);
                continue;
            }
            index = values
                .values()
                .filter_map(|known| known.keys().next())
                .fold(index, |a, b| a.max(*b));
            tokio::time::sleep(backoff.pause().min(until.since(step.now()))).await;
            backoff.grow();
            let asked: Vec<_> = self.nodes.iter().map(|node| step.values(*node, index)).collect();
            values = self.answers(join_all(asked).await);
        }
    }

    /// Lets all replicas read the same range: the shortest that one of them has ended at a limit.
    async fn begin(
        &mut self,
        step: Step<'_>,
        from: &Bytes,
    ) -> Option<(Option<Bytes>, BTreeMap<NodeId, Values>)> {
        let Self { group, step_keys: keys_max, is_background, .. } = *self;
        let mut request =
            Begin { id: step.id, group, from: from.clone(), to: None, keys_max, is_background };
        let mut begun: BTreeMap<NodeId, Begun> = BTreeMap::new();
        while self.nodes.len() >= 2 {
            let missing = self.nodes.iter().filter(|node| !begun.contains_key(node));
            let asked: Vec<_> = missing.map(|node| step.begin(*node, request.clone())).collect();
            if asked.is_empty() {
                let values = begun.into_iter().map(|(node, begun)| (node, begun.values));
                return Some((request.to, values.collect_btree()));
            }
            begun.extend(self.answers(join_all(asked).await));
            request.to = begun.values().filter_map(|begun| begun.to.clone()).min();
            begun.retain(|_, begun| begun.to == request.to);
        }
        None
    }

    /// Returns the answers, and leaves out the replicas that gave none.
    fn answers<T>(&mut self, replies: Vec<(NodeId, Result<T, NoDigest>)>) -> BTreeMap<NodeId, T> {
        let answer = |(node, reply): (NodeId, Result<T, NoDigest>)| {
            Some((node, reply.map_err(|reason| self.leave_out(node, reason)).ok()?))
        };
        replies.into_iter().filter_map(answer).collect_btree()
    }

    fn leave_out(&mut self, node: NodeId, reason: NoDigest) {
        self.nodes.remove(&node);
        self.left_out.insert(node, reason);
    }
}

/// Sorts the replicas by their digests at the first index that all have; also returns their most rows.
fn at_common_index(values: &BTreeMap<NodeId, Values>) -> Option<(Difference, u64)> {
    let is_common = |index: &&u64| values.values().all(|known| known.contains_key(index));
    let index = *values.values().next()?.keys().find(is_common)?;
    let mut by_digest: BTreeMap<(u64, u64), BTreeSet<NodeId>> = BTreeMap::new();
    for (node, known) in values {
        by_digest.entry(*known.get(&index)?).or_default().insert(*node);
    }
    let (rows, _) = *by_digest.keys().next_back()?;
    let mut sets: Vec<_> = by_digest.into_values().collect();
    sets.sort_unstable_by_key(|set| (usize::MAX - set.len(), set.first().copied()));
    Some((Difference { index, sets }, rows))
}

/// The requests of one step.
#[derive(Clone, Copy)]
struct Step<'a> {
    groups: &'a Groups,
    id: u64,
    deadline: Instant,
}

impl Step<'_> {
    fn now(self) -> Instant {
        self.groups.env().clock.now()
    }

    /// Returns the end of a wait that leaves as much time for the rest of the step.
    fn half(self) -> Instant {
        self.now() + self.deadline.since(self.now()) / 2
    }

    async fn begin(self, node: NodeId, request: Begin) -> (NodeId, Result<Begun, NoDigest>) {
        let here = digests::begin(self.groups, request.clone());
        (node, self.call(node, &DIGEST_BEGIN, &request, here).await.flatten())
    }

    async fn values(self, node: NodeId, index: u64) -> (NodeId, Result<Values, NoDigest>) {
        let here = async { digests::values(self.groups, self.id, index) };
        (node, self.call(node, &DIGEST_VALUES, &(self.id, index), here).await.flatten())
    }

    /// Sends a request, or runs `here` if it is for this node.
    async fn call<Q: Sync, R>(
        self,
        node: NodeId,
        channel: &CallChannel<Q, R>,
        request: &Q,
        here: impl Future<Output = R>,
    ) -> Result<R, NoDigest> {
        let (transport, timeout) = (self.groups.detours(), self.half().since(self.now()));
        if node == self.groups.node() {
            let answer = tokio::time::timeout(timeout, here).await;
            return answer.map_err(|_elapsed| NoDigest::Unreachable);
        }
        channel
            .call(transport, node, request, timeout)
            .await
            .map_err(|_failed| NoDigest::Unreachable)
    }
}
