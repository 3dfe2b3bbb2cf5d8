//! Plans the splits and merges of groups and takes their steps, at the leader of the system group.
//!
//! An *operation* replaces some groups (the *parents*) by new ones (the *children*). The catalog has at most one. At
//! each tick the driver reads the catalog, and takes the step that follows from it:
//!
//! ```text
//!   no operation   drop the parents of past operations that are no longer needed, and begin the next operation
//!   running        poll the copiers, the tasks that copy the rows; once all have caught up, seal the parents, commit
//!   aborted        unseal the parents, and end the operation
//! ```
//!
//! A *sealed* parent accepts no writes, so its requests wait until the commit or the abort.
//!
//! Promises: everything that a later driver needs is in the catalog, and each step may be repeated. Parents are
//! unsealed only after the catalog has the abort. An operation whose parents stay sealed for long is aborted,
//! and at once if a copier is suspected while they may be sealed.

mod seal;

use std::sync::Arc;

use futures_util::future::{join_all, try_join_all};

use super::copier::{CopyOrder, CopyStatus};
use super::limits::{
    ABORT_PAUSE_FIRST, ABORT_PAUSE_MAX, CALL_MAX, COPIER_SILENCE_MAX, DRIVER_REST, DRIVER_TICK,
    IMPORT_MAX, SUGGESTION_STABLE,
};
use super::messages::{self, ReshardProgress, ReshardStage, step};
use super::{activation, retired};
use crate::membership::catalog_proposal::propose;
use crate::raft::groups::Groups;
use tetrarch_model::reshard::{BASE_DISTANCE, Reshard};
use tetrarch_model::{GroupId, NodeId};
use tetrarch_placement::resharding::policy::{self, NextOperation, ReshardPlan};
use tetrarch_placement::{
    Catalog, CatalogCommand, ClusterFacts, GroupCount, Lineage, Operation, ReshardCommand,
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
    let mut changes = groups.catalog();
    let mut driver: Option<Driver> = None;
    loop {
        let catalog = changes.borrow_and_update().clone();
        end_past_copiers(groups, catalog.as_deref());
        let mut has_operation = false;
        if let Some(catalog) = &catalog {
            retired::observe(groups, catalog);
            has_operation = catalog.resharding.operation.is_some();
        }
        let is_leading = groups.group(GroupId::SYSTEM).is_some_and(|group| group.is_leader());
        let progress = if let Some(catalog) = catalog.filter(|_| is_leading) {
            let driver = driver.get_or_insert_with(|| Driver::new(groups));
            Some(driver.act(&catalog).await)
        } else {
            driver = None;
            None
        };
        // Followers tick fast too: a new leader must soon unseal what the last one has left.
        let is_active = has_operation || progress.as_ref().is_some_and(is_busy);
        let pause = if is_active { DRIVER_TICK } else { DRIVER_REST };
        *groups.reshard_tasks.progress.lock() = progress;
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            Ok(()) = changes.changed() => {}
        }
    }
}

/// Ends the copiers on this node whose operation no longer runs.
fn end_past_copiers(groups: &Groups, catalog: Option<&Catalog>) {
    let running = catalog.and_then(Catalog::running_operation).map(|operation| operation.id);
    // A copier may have been started by a newer catalog than this one.
    let epoch = catalog.map_or(0, |catalog| catalog.epoch);
    let mut copiers = groups.reshard_tasks.copiers.lock();
    copiers.retain(|(operation, _), _| Some(*operation) == running || *operation > epoch);
}

fn is_busy(progress: &ReshardProgress) -> bool {
    matches!(progress.stage, ReshardStage::Copying | ReshardStage::Undoing)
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
        let now = groups.env().clock.now();
        Self {
            groups: Arc::clone(groups),
            heard: now,
            may_be_sealed: true,
            backoff: Backoff::new(ABORT_PAUSE_FIRST, ABORT_PAUSE_MAX),
            paused_until: now,
            suggested: None,
        }
    }

    fn now(&self) -> Instant {
        self.groups.env().clock.now()
    }

    /// Proposes a change of the catalog; returns whether it was made.
    async fn change(&self, command: ReshardCommand) -> bool {
        let is_made = propose(&self.groups, &CatalogCommand::Reshard(command)).await;
        // Requests wait for this entry at all nodes.
        let index = self.groups.state().applied_index(GroupId::SYSTEM.0);
        if let Some(system) = self.groups.group(GroupId::SYSTEM) {
            system.want_commit(index);
        }
        is_made
    }

    async fn act(&mut self, catalog: &Catalog) -> ReshardProgress {
        let stage = match &catalog.resharding.operation {
            Some(operation) if operation.is_aborted => self.undo(operation).await,
            Some(operation) => return self.advance(catalog, operation).await,
            None => {
                self.heard = self.now();
                self.may_be_sealed = false;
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
        let (least, suggested) = policy::groups_per_node(catalog, facts)?;
        let now = self.now();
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
        match nodes.find(|node| assessment.is_unfit(**node)) {
            Some(node) => Err(format!(
                "node {node} is slow or unreachable; `tetrarch cluster health` says why"
            )),
            None => Ok(()),
        }
    }

    /// Asks the copiers how far they are, and replaces the parents once all have caught up.
    async fn advance(&mut self, catalog: &Catalog, operation: &Operation) -> ReshardProgress {
        let statuses = self.ask_copiers(operation).await;
        let facts = self.groups.placement_view().facts();
        let total_bytes = operation.parents.keys().map(|parent| facts.bytes(*parent)).sum();
        let answered = statuses.as_deref().unwrap_or_default();
        let copied_bytes = answered.iter().map(|status| status.bytes).sum();
        let failure = lacks_space(operation, &facts)
            .or_else(|| copy_failure(operation, answered))
            .or_else(|| facts.divergence());
        let result = match (failure, statuses) {
            (Some(reason), _) => Err(reason),
            (None, Ok(statuses)) => self.act_on_statuses(catalog, operation, &statuses).await,
            (None, Err(_)) if self.may_wait_for_copiers() => Ok(()),
            (None, Err(reason)) => Err(reason),
        };
        if let Err(reason) = result {
            self.abort(operation, reason).await;
        }
        ReshardProgress { stage: ReshardStage::Copying, copied_bytes, total_bytes }
    }

    /// Returns the status of each parent's copier, in the order of the parents. This starts those that do not run.
    async fn ask_copiers(&self, operation: &Operation) -> Result<Vec<CopyStatus>, String> {
        let mut calls = Vec::new();
        for (parent, node) in &operation.parents {
            let order = CopyOrder { operation: operation.id, parent: *parent, seal: None };
            calls.push(messages::copy(&self.groups, *node, order));
        }
        try_join_all(calls).await
    }

    /// Takes the next step after all copiers have answered. An error is the reason for an abort.
    async fn act_on_statuses(
        &mut self,
        catalog: &Catalog,
        operation: &Operation,
        statuses: &[CopyStatus],
    ) -> Result<(), String> {
        if statuses.iter().all(|status| status.has_caught_up || status.end.is_some()) {
            return self.replace_parents(catalog, operation).await;
        }
        if statuses.iter().all(|status| status.has_begun) {
            self.heard = self.now();
        } else if self.now().since(self.heard) > IMPORT_MAX {
            return Err("a copier does not begin".to_owned());
        }
        Ok(())
    }

    /// Returns whether the operation goes on although a copier does not answer.
    fn may_wait_for_copiers(&self) -> bool {
        !self.may_be_sealed && self.now().since(self.heard) <= COPIER_SILENCE_MAX
    }

    /// Proposes the abort of an operation, and warns if the catalog then has it. The proposal changes nothing
    /// without a majority, or after a commit whose answer was lost.
    async fn abort(&self, operation: &Operation, reason: String) {
        self.change(ReshardCommand::Abort { operation: operation.id, reason: reason.clone() })
            .await;
        let catalog = self.groups.catalog().borrow().clone();
        let newest = catalog.as_ref().and_then(|catalog| catalog.resharding.operation.as_ref());
        if newest.is_some_and(|newest| newest.id == operation.id && newest.is_aborted) {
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
        let sealed = tokio::select! {
            biased;
            sealed = self.seal_parents(operation) => sealed?,
            reason = messages::suspicion(&self.groups, &copying) => return Err(reason),
        };
        let newest = self.groups.catalog().borrow().clone();
        let indexes = sealed.verify(newest.as_deref().unwrap_or(catalog), operation)?;
        if !self.change(ReshardCommand::Commit { operation: operation.id, indexes }).await {
            return Err("the catalog did not take the commit".to_owned());
        }
        activation::activate(&self.groups, operation.children.keys().copied()).await;
        let paused_ms = self.now().since(sealed.began).as_millis();
        tracing::info!(children = ?operation.children.keys(), paused_ms, "resharding is committed");
        self.backoff = Backoff::new(ABORT_PAUSE_FIRST, ABORT_PAUSE_MAX);
        Ok(())
    }

    /// Unseals the parents of an aborted operation, and ends it once all are unsealed.
    async fn undo(&mut self, operation: &Operation) -> ReshardStage {
        let deadline = self.now() + CALL_MAX;
        let unseals = operation.parents.keys().map(|parent| {
            step(&self.groups, *parent, Reshard::Unseal { operation: operation.id }, deadline)
        });
        if join_all(unseals).await.iter().all(Result::is_ok) {
            self.paused_until = self.now() + self.backoff.pause();
            self.backoff.grow();
            self.change(ReshardCommand::End(operation.id)).await;
        }
        ReshardStage::Undoing
    }

    /// Drops the parents whose history has expired or is lost with their nodes, and those that a node cannot keep.
    async fn drop_old_parents(&self, catalog: &Catalog) {
        let facts = self.groups.placement_view().facts();
        let lineage = &catalog.resharding.lineage;
        if let Some(past) = lineage.iter().rfind(|past| self.may_drop(catalog, &facts, past)) {
            if retired::is_unwanted(catalog, &facts, past) {
                tracing::warn!(groups = ?past.parents.keys(), "dropping retired groups with their history: a node has no room for them, or their only copy is damaged");
            }
            self.change(ReshardCommand::DropParents(past.id)).await;
        }
    }

    fn may_drop(&self, catalog: &Catalog, facts: &ClusterFacts, past: &Lineage) -> bool {
        let is_held = past.parents.keys().any(|parent| retired::is_held(&self.groups, *parent));
        (retired::age(&self.groups, past) >= catalog.longest_history() && !is_held)
            || retired::is_unwanted(catalog, facts, past)
            || past.parents.keys().any(|parent| catalog.is_parent_lost(*parent, facts))
    }
}

/// Returns why the first copier that has failed did so. `statuses` is in the order of the parents.
fn copy_failure(operation: &Operation, statuses: &[CopyStatus]) -> Option<String> {
    for (parent, status) in operation.parents.keys().zip(statuses) {
        if let Some(Err(reason)) = &status.end {
            return Some(format!("the copy of group {parent} has failed: {reason}"));
        }
    }
    None
}

/// Names a node whose disk has no space for the children. Only a leader refuses imports itself.
fn lacks_space(operation: &Operation, facts: &ClusterFacts) -> Option<String> {
    let mut nodes = operation.children.values().flat_map(|child| &child.replicas);
    let node = nodes.find(|node| facts.scarce_disks.contains(node))?;
    Some(format!("the disk of node {node} has no room for the new groups"))
}
