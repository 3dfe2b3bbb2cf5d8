//! Plans reshardings and takes their steps, at the leader of the system group.
//!
//! Promises: everything that a later driver needs is in the catalog, and each step may be repeated. Parents are
//! unsealed only after the catalog has the abort. An operation whose parents stay sealed for long is aborted,
//! and at once if a copier is suspected while they may be sealed.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::{join_all, try_join_all};

use super::copier::{CopyOrder, CopyReport};
use super::limits::{
    ABORT_PAUSE_FIRST, ABORT_PAUSE_MAX, CALL_MAX, COPIER_SILENCE_MAX, DRAIN_MAX, DRIVER_REST,
    DRIVER_TICK, IMPORT_MAX, RETRY_FIRST, SEALED_MAX, STEP_ROUND_TRIPS, SUGGESTION_STABLE,
};
use super::messages::{self, ReshardProgress, ReshardStage, step};
use super::{activation, retired};
use crate::compat::replica_moves::propose;
use crate::raft::groups::Groups;
use tetrarch_model::reshard::{BASE_DISTANCE, GroupUsage, Reshard, ReshardReply};
use tetrarch_model::{GroupId, NodeId};
use tetrarch_placement::resharding::policy::{self, NextOperation, ReshardPlan};
use tetrarch_placement::{
    Catalog, CatalogCommand, ClusterFacts, Feature, GroupCount, Lineage, Operation, ReshardCommand,
};
use tetrarch_runtime::{Backoff, CollectBTree, Instant};

/// Runs on every node: ends the copiers of past operations, and drives where the system group is led.
pub async fn run(groups: Arc<Groups>) {
    tokio::join!(
        drive(&groups),
        activation::help_leaders(&groups),
        retired::purge_parents(&groups)
    );
}

async fn drive(groups: &Arc<Groups>) {
    let (mut changes, mut driver) = (groups.catalog(), None);
    loop {
        let catalog =
            changes.borrow_and_update().clone().filter(|it| it.allows(Feature::Resharding));
        let running = catalog.as_ref().and_then(|catalog| Some(catalog.running_operation()?.id));
        // A copier may have been started by a newer catalog than this one.
        let epoch = catalog.as_ref().map_or(0, |catalog| catalog.epoch);
        groups
            .reshard_tasks
            .copiers
            .lock()
            .retain(|(id, _), _| Some(*id) == running || *id > epoch);
        if let Some(catalog) = &catalog {
            retired::observe(groups, catalog);
        }
        let has_operation = catalog.as_ref().is_some_and(|it| it.resharding.operation.is_some());
        let is_leading = groups.group(GroupId::SYSTEM).is_some_and(|group| group.is_leader());
        let progress = match catalog.filter(|_| is_leading) {
            Some(catalog) => {
                Some(driver.get_or_insert_with(|| Driver::new(groups)).act(&catalog).await)
            }
            None => driver.take().and(None),
        };
        let is_busy = |it: &ReshardProgress| {
            matches!(it.stage, ReshardStage::Copying | ReshardStage::Undoing)
        };
        // A new leader must soon unseal what the last one has left.
        let pause = if has_operation || progress.as_ref().is_some_and(is_busy) {
            DRIVER_TICK
        } else {
            DRIVER_REST
        };
        *groups.reshard_tasks.progress.lock() = progress;
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            Ok(()) = changes.changed() => {}
        }
    }
}

struct Driver {
    groups: Arc<Groups>,
    /// When the copiers last answered all.
    heard: Instant,
    /// Whether this driver or an earlier one may have drained or sealed parents, so that requests wait.
    may_be_sealed: bool,
    /// The pause after the next abort, and the end of the one after the last.
    backoff: Backoff,
    paused_until: Instant,
    /// The number of groups for each node that the facts suggest, and since when.
    suggested: Option<(u64, Instant)>,
}

impl Driver {
    fn new(groups: &Arc<Groups>) -> Self {
        let (now, backoff) =
            (groups.env().clock.now(), Backoff::new(ABORT_PAUSE_FIRST, ABORT_PAUSE_MAX));
        let groups = Arc::clone(groups);
        Self {
            groups,
            heard: now,
            may_be_sealed: true,
            backoff,
            paused_until: now,
            suggested: None,
        }
    }

    fn now(&self) -> Instant {
        self.groups.env().clock.now()
    }

    async fn change(&self, command: ReshardCommand) -> bool {
        let is_made = propose(&self.groups, &CatalogCommand::Reshard(command)).await;
        // Requests wait for this entry at all nodes.
        let index = self.groups.state().applied_index(GroupId::SYSTEM.0);
        self.groups.group(GroupId::SYSTEM).inspect(|system| system.want_commit(index));
        is_made
    }

    async fn act(&mut self, catalog: &Catalog) -> ReshardProgress {
        let stage = match &catalog.resharding.operation {
            Some(operation) if operation.is_aborted => self.undo(operation).await,
            Some(operation) => return self.advance(catalog, operation).await,
            None => {
                (self.heard, self.may_be_sealed) = (self.now(), false);
                self.drop_old_parents(catalog).await;
                self.plan(catalog).await
            }
        };
        ReshardProgress { stage, ..ReshardProgress::default() }
    }

    async fn plan(&mut self, catalog: &Catalog) -> ReshardStage {
        if catalog.resharding.wanted.is_none() {
            return ReshardStage::Idle;
        }
        let facts = self.groups.placement_view().facts();
        if let Some(parts) = self.new_groups_per_node(catalog, &facts) {
            self.change(ReshardCommand::SetGroupsPerNode(parts)).await;
            return ReshardStage::Waiting(
                "the wanted number of groups has just changed".to_owned(),
            );
        }
        match policy::next_operation(catalog, &facts) {
            NextOperation::None => ReshardStage::Idle,
            NextOperation::Waits(reason) => ReshardStage::Waiting(reason),
            NextOperation::Begin(_) if self.now() < self.paused_until => {
                let seconds = self.paused_until.since(self.now()).as_secs() + 1;
                ReshardStage::Waiting(format!("the next attempt begins in {seconds} s"))
            }
            NextOperation::Begin(plan) => match self.begin(catalog, plan).await {
                Ok(()) => ReshardStage::Copying,
                Err(reason) => ReshardStage::Waiting(reason),
            },
        }
    }

    /// Returns another number of groups for each node, once it is due.
    fn new_groups_per_node(&mut self, catalog: &Catalog, facts: &ClusterFacts) -> Option<u64> {
        let Some(GroupCount::Auto(present)) = catalog.resharding.wanted else { return None };
        let ((least, suggested), now) = (policy::groups_per_node(catalog, facts)?, self.now());
        self.suggested.take_if(|(known, _)| *known != suggested);
        let (_, since) = *self.suggested.get_or_insert((suggested, now));
        let is_due = suggested != present && now.since(since) >= SUGGESTION_STABLE;
        if least > present { Some(least) } else { is_due.then_some(suggested) }
    }

    async fn begin(&self, catalog: &Catalog, plan: ReshardPlan) -> Result<(), String> {
        self.check_copiers(plan.parents.values())?;
        let hosts = plan.children.iter().flat_map(|child| &child.replicas).copied().collect_btree();
        messages::check_started(&self.groups, hosts).await?;
        let deadline = self.now() + CALL_MAX;
        let probes =
            plan.parents.keys().map(|parent| step(&self.groups, *parent, Reshard::Probe, deadline));
        let highest = try_join_all(probes).await?.into_iter().map(|(index, _)| index).max();
        let base = highest.unwrap_or(0) + BASE_DISTANCE;
        tracing::info!(parents = ?plan.parents.keys(), children = plan.children.len(), "resharding begins");
        self.change(ReshardCommand::Begin { epoch: catalog.epoch, base, plan }).await;
        Ok(())
    }

    /// Fails if a copier is on an unfit node, for which all requests would wait after the seal.
    fn check_copiers<'a>(&self, mut nodes: impl Iterator<Item = &'a NodeId>) -> Result<(), String> {
        let assessment = self.groups.fitness().assessment();
        nodes.find(|node| assessment.is_unfit(**node)).map_or(Ok(()), |node| {
            Err(format!("node {node} is slow or unreachable; `tetrarch cluster health` says why"))
        })
    }

    /// Asks the copiers how far they are, and replaces the parents once all have caught up.
    async fn advance(&mut self, catalog: &Catalog, operation: &Operation) -> ReshardProgress {
        let ask = |(parent, node): (&GroupId, &NodeId)| {
            let order = CopyOrder { operation: operation.id, parent: *parent, seal: None };
            messages::copy(&self.groups, *node, order)
        };
        let statuses = try_join_all(operation.parents.iter().map(ask)).await;
        let facts = self.groups.placement_view().facts();
        let total_bytes = operation.parents.keys().map(|parent| facts.bytes(*parent)).sum();
        let copied_bytes = statuses.iter().flatten().map(|status| status.bytes).sum();
        let failure =
            statuses.iter().flatten().zip(operation.parents.keys()).find_map(|(status, parent)| {
                let reason = status.end.as_ref()?.as_ref().err()?;
                Some(format!("the copy of group {parent} has failed: {reason}"))
            });
        let failure = lacks_space(operation, &facts).or(failure);
        let result = match (statuses, failure.or_else(|| facts.divergence())) {
            (_, Some(reason)) => Err(reason),
            (Ok(all), None)
                if all.iter().all(|status| status.has_caught_up || status.end.is_some()) =>
            {
                self.replace_parents(catalog, operation).await
            }
            (Ok(all), None) if all.iter().all(|status| status.has_begun) => {
                self.heard = self.now();
                Ok(())
            }
            (Ok(_), None) if self.now().since(self.heard) > IMPORT_MAX => {
                Err("a copier does not begin".to_owned())
            }
            (Err(reason), None)
                if self.may_be_sealed || self.now().since(self.heard) > COPIER_SILENCE_MAX =>
            {
                Err(reason)
            }
            _ => Ok(()),
        };
        if let Err(reason) = result {
            self.abort(operation, reason).await;
        }
        ReshardProgress { stage: ReshardStage::Copying, copied_bytes, total_bytes }
    }

    /// Proposes the abort of an operation, and warns if the catalog then has it. The proposal changes nothing
    /// without a majority, or after a commit whose answer was lost.
    async fn abort(&self, operation: &Operation, reason: String) {
        self.change(ReshardCommand::Abort { operation: operation.id, reason: reason.clone() })
            .await;
        let catalog = self.groups.catalog().borrow().clone();
        let newest = catalog.as_ref().and_then(|catalog| catalog.resharding.operation.as_ref());
        if newest.is_some_and(|it| it.id == operation.id && it.is_aborted) {
            tracing::warn!(reason, "resharding is aborted: the old groups go on");
        }
    }

    /// Drains and seals the parents, and commits the operation when the children have the rest of their rows.
    async fn replace_parents(
        &mut self,
        catalog: &Catalog,
        operation: &Operation,
    ) -> Result<(), String> {
        self.check_copiers(operation.parents.values())?;
        self.may_be_sealed = true;
        let copying: Vec<NodeId> = operation.parents.values().copied().collect();
        let (began, copies) = tokio::select! {
            biased;
            sealed = self.seal_parents(operation) => sealed?,
            reason = messages::suspicion(&self.groups, &copying) => return Err(reason),
        };
        let newest = self.groups.catalog().borrow().clone();
        let indexes = verified(newest.as_deref().unwrap_or(catalog), operation, &copies)?;
        if !self.change(ReshardCommand::Commit { operation: operation.id, indexes }).await {
            return Err("the catalog did not take the commit".to_owned());
        }
        activation::activate(&self.groups, operation.children.keys().copied()).await;
        let paused_ms = self.now().since(began).as_millis();
        tracing::info!(children = ?operation.children.keys(), paused_ms, "resharding is committed");
        self.backoff = Backoff::new(ABORT_PAUSE_FIRST, ABORT_PAUSE_MAX);
        Ok(())
    }

    /// Returns when the seals began, and for each parent the index of its seal with the report of its copier.
    async fn seal_parents(
        &self,
        operation: &Operation,
    ) -> Result<(Instant, Vec<(u64, CopyReport)>), String> {
        let limit = |least| self.groups.time_limit(least, STEP_ROUND_TRIPS);
        // This finds a child without a leader before requests wait for it, and wakes the quiesced ones.
        let deadline = self.now() + IMPORT_MAX;
        let probed = operation
            .children
            .keys()
            .map(|child| step(&self.groups, *child, Reshard::Probe, deadline));
        try_join_all(probed).await?;
        let deadline = self.now() + limit(DRAIN_MAX);
        try_join_all(
            operation.parents.keys().map(|parent| self.drain(operation, *parent, deadline)),
        )
        .await?;
        let (began, limit) = (self.now(), limit(SEALED_MAX));
        let copies = operation
            .parents
            .iter()
            .map(|(parent, node)| self.seal(operation, *parent, *node, began + limit));
        let copies = tokio::time::timeout(limit, try_join_all(copies)).await;
        let copies = copies.map_err(|_elapsed| "the last rows were not copied in time")??;
        Ok((began, copies))
    }

    async fn drain(
        &self,
        operation: &Operation,
        parent: GroupId,
        deadline: Instant,
    ) -> Result<(), String> {
        let drain = Reshard::Drain { operation: operation.id };
        while step(&self.groups, parent, drain.clone(), deadline).await?.1
            == ReshardReply::HasIntents
        {
            if self.now() + RETRY_FIRST * 2 >= deadline {
                return Err(format!("the transactions of group {parent} did not end in time"));
            }
            tokio::time::sleep(RETRY_FIRST).await;
        }
        Ok(())
    }

    /// Seals a parent, and returns the index of the seal with the report of its copier.
    async fn seal(
        &self,
        operation: &Operation,
        parent: GroupId,
        copier: NodeId,
        deadline: Instant,
    ) -> Result<(u64, CopyReport), String> {
        let seal = Reshard::Seal { operation: operation.id, base: operation.base };
        let (_, ReshardReply::Sealed(index)) = step(&self.groups, parent, seal, deadline).await?
        else {
            return Err(format!("group {parent} cannot be sealed"));
        };
        let order = CopyOrder { operation: operation.id, parent, seal: Some(index) };
        loop {
            if let Some(report) = messages::copy(&self.groups, copier, order).await?.end {
                let report = report
                    .map_err(|reason| format!("the copy of group {parent} has failed: {reason}"));
                return Ok((index, report?));
            }
            tokio::time::sleep(RETRY_FIRST).await;
        }
    }

    async fn undo(&mut self, operation: &Operation) -> ReshardStage {
        let deadline = self.now() + CALL_MAX;
        let unseal = |parent: &GroupId| {
            step(&self.groups, *parent, Reshard::Unseal { operation: operation.id }, deadline)
        };
        if join_all(operation.parents.keys().map(unseal)).await.iter().all(Result::is_ok) {
            self.paused_until = self.now() + self.backoff.pause();
            self.backoff.grow();
            self.change(ReshardCommand::End(operation.id)).await;
        }
        ReshardStage::Undoing
    }

    /// Drops the parents whose history has expired or is lost with their nodes, and those that a node cannot keep.
    async fn drop_old_parents(&self, catalog: &Catalog) {
        let facts = self.groups.placement_view().facts();
        let is_unwanted = |past: &Lineage| retired::is_unwanted(catalog, &facts, past);
        let is_over = |past: &&Lineage| {
            let is_lost = |parent: &GroupId| catalog.is_parent_lost(*parent, &facts);
            retired::age(&self.groups, past) >= catalog.longest_history()
                || is_unwanted(past)
                || past.parents.keys().any(is_lost)
        };
        if let Some(past) = catalog.resharding.lineage.iter().rfind(is_over) {
            if is_unwanted(past) {
                tracing::warn!(groups = ?past.parents.keys(), "dropping retired groups with their history: a node has no room for them, or their only copy is damaged");
            }
            self.change(ReshardCommand::DropParents(past.id)).await;
        }
    }
}

/// Names a node whose disk has no space for the children. Only a leader refuses imports itself.
fn lacks_space(operation: &Operation, facts: &ClusterFacts) -> Option<String> {
    let mut nodes = operation.children.values().flat_map(|child| &child.replicas);
    let node = nodes.find(|node| facts.scarce_disks.contains(node))?;
    Some(format!("the disk of node {node} has no room for the new groups"))
}

/// Returns the indexes for the commit, if the children have as many keys and bytes as their parents.
fn verified(
    catalog: &Catalog,
    operation: &Operation,
    copies: &[(u64, CopyReport)],
) -> Result<BTreeMap<GroupId, u64>, String> {
    let mut children: BTreeMap<GroupId, &(u64, GroupUsage)> = BTreeMap::new();
    for (child, found) in copies.iter().flat_map(|(_, report)| &report.children) {
        let newest = children.entry(*child).or_insert(found);
        *newest = if found.0 > newest.0 { found } else { newest };
    }
    for entry in catalog.entries() {
        let sum = |all: &mut dyn Iterator<Item = &GroupUsage>| {
            let of = all.filter_map(|usage| usage.get(&entry.id));
            of.fold([0; 3], |[keys, bytes, counter], it| {
                [keys + it.keys, bytes + it.bytes, it.counter.max(counter)]
            })
        };
        let old = sum(&mut copies.iter().map(|(_, report)| &report.usage));
        let new = sum(&mut children.values().map(|(_, usage)| usage));
        if old != new {
            let id = entry.id;
            return Err(format!(
                "keys, bytes and revision of namespace {id} are {old:?} before, and {new:?} after"
            ));
        }
    }
    let seals = operation.parents.keys().copied().zip(copies.iter().map(|(seal, _)| *seal));
    Ok(seals.chain(children.into_iter().map(|(child, (index, _))| (child, *index))).collect_btree())
}
