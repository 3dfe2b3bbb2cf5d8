//! The driver: advances every mode switch that is in progress.
//!
//! ```text
//!   freezing   close the old namespace for writes, wait for all of them      -> copying
//!   copying    close it again, copy records and keys, compare                -> sealing
//!   sealing    close it for reads too, fence late copies, wait for all nodes  -> done
//! ```
//!
//! Promises: the driver runs on the leader of group 0, and starts again on each new leader; it
//! keeps no state that must survive. A job that cannot continue is retried every tick, and its
//! status has the reason. A job that can never continue (a key cannot be converted) is stopped, and
//! the namespace accepts writes again. Relies on the catalog to apply each step once.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;

use super::JobError;
use super::copy::CopyJob;
use super::freeze::{Freeze, context, wait_for_all_nodes};
use crate::Jobs;
use crate::limits::SWITCH_TICK;
use crate::mode_switch::record_expiry;
use tetrarch_model::GroupId;
use tetrarch_placement::{
    CatalogCommand, Mode, ModeSwitch, ModeSwitchPhase, ModeSwitchStep, NamespaceEntry,
};
use tetrarch_runtime::{CollectBTree, boxed};

/// Drives the mode switches and removes their expired idempotency records while this node leads
/// group 0, for ever.
#[boxed]
pub async fn run(jobs: Jobs) {
    tokio::join!(drive_all(&jobs), record_expiry::run(&jobs.service));
}

async fn drive_all(jobs: &Jobs) {
    let mut running: FuturesUnordered<BoxFuture<'static, u64>> = FuturesUnordered::new();
    let mut started: BTreeSet<u64> = BTreeSet::new();
    let mut tick = tokio::time::interval(SWITCH_TICK);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = tick.tick() => {
                let wanted = jobs.jobs_to_drive();
                if wanted.is_empty() {
                    // This node does not lead any more, or there is nothing to do. A running job
                    // would do no harm, but could not advance either.
                    running.clear();
                    started.clear();
                }
                jobs.switch_progress.retain_jobs(&wanted.iter().map(|(_, job)| *job).collect_btree());
                for (name, job) in wanted {
                    if started.insert(job) {
                        running.push(Box::pin(drive(jobs.clone(), name, job)));
                    }
                }
            }
            Some(job) = running.next(), if !running.is_empty() => {
                started.remove(&job);
            }
        }
    }
}

/// Advances a job as far as it can go now.
async fn drive(jobs: Jobs, name: String, job: u64) -> u64 {
    let switch_job = SwitchJob { jobs: &jobs, name: &name, job };
    let reason = match switch_job.run().await {
        Ok(()) => return job,
        Err(JobError::Wait(reason)) => reason,
        Err(JobError::Blocked(reason)) => {
            tracing::warn!(
                namespace = name,
                reason,
                "a mode switch was stopped: it cannot be completed"
            );
            match switch_job.step(ModeSwitchStep::Stop { reason }).await {
                Ok(_) | Err(JobError::Blocked(_)) => return job,
                Err(JobError::Wait(reason)) => reason,
            }
        }
    };
    tracing::debug!(namespace = name, reason, "a mode switch is waiting");
    jobs.switch_progress.note(job, |progress| progress.waits_for = Some(reason));
    job
}

impl Jobs {
    /// Returns the mode switches that this node has to drive.
    fn jobs_to_drive(&self) -> Vec<(String, u64)> {
        if self.coordinator.groups.leader(GroupId::SYSTEM) != Some(self.coordinator.node) {
            return Vec::new();
        }
        let Some(routes) = self.coordinator.routing_table() else { return Vec::new() };
        let active = |(name, entry): (&String, &NamespaceEntry)| {
            entry.active_switch().map(|switch| (name.clone(), switch.job))
        };
        routes.catalog.namespaces.iter().filter_map(active).collect()
    }
}

struct SwitchJob<'a> {
    jobs: &'a Jobs,
    name: &'a str,
    job: u64,
}

impl SwitchJob<'_> {
    async fn run(&self) -> Result<(), JobError> {
        let coordinator = &self.jobs.coordinator;
        // The epoch at which this run has replaced the hidden namespace.
        let mut replaced_at = None;
        loop {
            let routes = coordinator
                .routing_table()
                .ok_or_else(|| JobError::wait("no catalog is known yet"))?;
            let entry = routes.catalog.namespace(self.name);
            let Some((from, switch)) =
                entry.and_then(|entry| Some((entry, entry.active_switch()?)))
            else {
                return Ok(());
            };
            if switch.job != self.job {
                return Ok(());
            }
            let progress = |keys| {
                self.jobs.switch_progress.note(self.job, |p| (p.keys, p.waits_for) = (keys, None));
            };
            let (name, service) = (self.name, &self.jobs.service);
            let copy_job = CopyJob {
                service,
                routes: Arc::clone(&routes),
                name,
                switch,
                from,
                owns_target: replaced_at == Some(switch.epoch),
                progress: &progress,
            };
            let epoch = match switch.phase {
                ModeSwitchPhase::Sealing => switch.epoch,
                _ => switch.job,
            };
            let sealed = switch.is_sealed();
            let freeze = Freeze { coordinator, catalog: &routes.catalog, from, epoch, sealed };
            freeze.close().await?;
            let step = match switch.phase {
                ModeSwitchPhase::Freezing => {
                    freeze.check_duplicates().await?;
                    ModeSwitchStep::Copy
                }
                ModeSwitchPhase::Copying => copy_job.run().await?,
                ModeSwitchPhase::Sealing => {
                    self.seal(&copy_job, switch).await?;
                    return self.finish(&copy_job).await;
                }
                ModeSwitchPhase::Done | ModeSwitchPhase::Stopped { .. } => return Ok(()),
            };
            let replaces = matches!(step, ModeSwitchStep::ReplaceTarget { .. });
            let epoch = self.step(step).await?;
            replaced_at = replaces.then_some(epoch);
        }
    }

    /// Assigns the name to the new namespace.
    async fn finish(&self, copy_job: &CopyJob<'_>) -> Result<(), JobError> {
        let coordinator = &self.jobs.coordinator;
        let epoch = self.step(ModeSwitchStep::Finish).await?;
        tracing::info!(
            namespace = self.name,
            keys = copy_job.switch.keys,
            "a mode switch is complete"
        );
        // This keeps every node from serving the old namespace; the purge of deleted namespaces does it too.
        let groups = copy_job.routes.catalog.shared_groups();
        drop(coordinator.raise_epoch(groups, epoch, &context(coordinator)).await);
        Ok(())
    }

    /// Fences the copy: after this no late copy changes anything, and every node has all copied
    /// keys.
    async fn seal(&self, copy_job: &CopyJob<'_>, switch: &ModeSwitch) -> Result<(), JobError> {
        let (coordinator, catalog) = (&self.jobs.coordinator, &*copy_job.routes.catalog);
        match switch.to.mode {
            Mode::Linearizable => {
                let groups = catalog.groups_of(&switch.to);
                Ok(coordinator.raise_epoch(groups, switch.epoch, &context(coordinator)).await?)
            }
            Mode::Eventual => {
                let vector = copy_job.seed_vector(switch.keys);
                wait_for_all_nodes(coordinator, catalog, switch.to.id, &vector).await
            }
        }
    }

    /// Records a step in the catalog, and waits until the catalog of this node has it.
    async fn step(&self, step: ModeSwitchStep) -> Result<u64, JobError> {
        let command =
            CatalogCommand::StepSwitch { name: self.name.to_owned(), job: self.job, step };
        let context = context(&self.jobs.coordinator);
        Ok(self.jobs.service.step_switch(self.name, &command, &context).await?)
    }
}
