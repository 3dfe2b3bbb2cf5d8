//! Writes the steps of a restore into a cluster, and records there how far it is.
//!
//! Promises: a step is recorded only when it and all steps before it are acknowledged. The recorded counts
//! are those of the recorded steps, so a step that is written twice counts once. A write that may still
//! arrive never undoes a later one: the run ends with the round of that write, and the caller begins another,
//! which makes the groups refuse it. Idempotency keys would cost a log entry and a record for each key.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, TryStreamExt, stream};

use tetrarch_model::NamespaceId;

use super::blocks::{Blocks, joined};
use super::leases::LeaseTimes;
use super::requests::{Destinations, Requests, Written, destinations};
use super::steps::{self, Step};
use super::targets::Target;
use crate::error::BackupError;
use crate::limits::{RESTORE_PARALLEL_MAX, RESTORE_RECORD_EVERY, RESTORE_RECORD_STEPS};
use crate::manifest::Manifest;
use crate::retry::RetryBudget;
use crate::sources::Part;

/// Writes the parts of a restore, one after the other.
pub(super) struct Writer<'a> {
    requests: Requests<'a>,
    progress: &'a dyn Fn(u64, &str),
    /// The bytes of the chunks that are done.
    pub(super) bytes: u64,
    /// What the operator must know about the TTLs of keys.
    pub(super) warnings: BTreeSet<&'static str>,
    /// The number of the part at which the last run has stopped, and its leases: reading them takes all its changes.
    leases: Option<(usize, LeaseTimes)>,
}

/// Where a run has stopped writing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    /// Everything is written.
    Complete,
    /// A round had a failed try. A new run must write the rest, also if nothing is left.
    NewRunNeeded,
}

impl<'a> Writer<'a> {
    pub(super) fn new(requests: Requests<'a>, progress: &'a dyn Fn(u64, &str)) -> Self {
        Self { requests, progress, bytes: 0, warnings: BTreeSet::new(), leases: None }
    }

    /// Prepares for another run, which counts the bytes anew.
    pub(super) const fn continue_in(&mut self, run: u64) {
        self.requests.run = run;
        self.bytes = 0;
    }

    /// Writes what the targets lack of their backups.
    pub(super) async fn write_parts(
        &mut self,
        parts: &[Part<'_>],
        targets: &mut [Vec<Target<'_>>],
    ) -> Result<Stop, BackupError> {
        for (part, (Part { manifest, .. }, targets)) in parts.iter().zip(&mut *targets).enumerate()
        {
            let (eventual, linearizable): (Vec<_>, Vec<_>) =
                targets.iter_mut().partition(|target| target.is_eventual());
            if self.write_steps(part, manifest, linearizable).await? == Stop::NewRunNeeded {
                return Ok(Stop::NewRunNeeded);
            }
            for target in eventual {
                self.import(manifest, target).await?;
            }
        }
        // Last, since no client can renew a lease while its namespace is closed.
        for (Part { manifest, .. }, targets) in parts.iter().zip(&*targets) {
            let of_etcd = destinations(targets.iter().filter(|target| target.is_etcd()));
            if self.requests.set_lease_times(manifest, &of_etcd).await? {
                return Ok(Stop::NewRunNeeded);
            }
        }
        Ok(Stop::Complete)
    }

    async fn write_steps(
        &mut self,
        part: usize,
        manifest: &Manifest,
        mut targets: Vec<&mut Target<'_>>,
    ) -> Result<Stop, BackupError> {
        let Some(first) = targets.iter().map(|target| target.progress.steps).min() else {
            return Ok(Stop::Complete);
        };
        let requests = self.requests;
        let (native, of_etcd) = (of_kind(&targets, false), of_kind(&targets, true));
        let steps = || steps::rounds(manifest).into_iter().flatten();
        if steps().all(|step| step.number < first) {
            self.bytes += steps().map(|step| step.chunk.bytes).sum::<u64>();
            return Ok(Stop::Complete);
        }
        let leases = match self.leases.take() {
            Some((of, leases)) if of == part => leases,
            _ => LeaseTimes::read(requests.repository, manifest).await?,
        };
        let blocks = (!native.is_empty()).then(|| Blocks::new(requests));
        let (mut next, mut recorded) = (first, (first, requests.env.clock.now()));
        // The steps that are done while an earlier one is not.
        let mut early = BTreeMap::new();
        let mut stop = Stop::Complete;
        for round in steps::rounds(manifest) {
            let (done, missing) = round.split_at(round.partition_point(|step| step.number < first));
            self.bytes += done.iter().map(|step| step.chunk.bytes).sum::<u64>();
            let last = missing.last().map_or(0, |step| step.number);
            let blocks = blocks.as_ref().filter(|_| missing.iter().all(|step| !step.has_changes));
            let parts = blocks.map_or_else(|| missing.chunks(1).collect(), |_| joined(missing));
            let mut running = stream::iter(parts)
                .map(|steps| requests.steps(steps, blocks, (&native, &of_etcd), &leases))
                .buffer_unordered(RESTORE_PARALLEL_MAX)
                .map_ok(|done| stream::iter(done).map(Ok::<_, BackupError>))
                .try_flatten();
            while let Some((step, written)) = running.try_next().await? {
                self.bytes += step.chunk.bytes;
                if written.has_failed_try {
                    stop = Stop::NewRunNeeded;
                }
                early.insert(step.number, (step, written));
                while let Some((step, written)) = early.remove(&next) {
                    targets.iter_mut().for_each(|target| count(target, step, &written));
                    next += 1;
                }
                let (steps, at) = recorded;
                let is_due = requests.env.clock.now().since(at) >= RESTORE_RECORD_EVERY;
                let has_all_keys = !step.has_changes && next > last;
                if next >= steps + RESTORE_RECORD_STEPS
                    || ((is_due || has_all_keys) && next > steps)
                {
                    requests.record(&targets).await?;
                    recorded = (next, requests.env.clock.now());
                }
                (self.progress)(self.bytes, if step.has_changes { "changes" } else { "keys" });
            }
            if stop == Stop::NewRunNeeded {
                break;
            }
        }
        self.warnings.extend(leases.warnings());
        self.leases = (stop == Stop::NewRunNeeded).then_some((part, leases));
        requests.record(&targets).await.map(|()| stop)
    }

    /// Imports the exports of an eventual namespace, in their order, and records that once most nodes have them. An
    /// import is at first on one node, which may be lost. It is then repeated at another endpoint.
    async fn import(
        &mut self,
        manifest: &Manifest,
        target: &mut Target<'_>,
    ) -> Result<(), BackupError> {
        let name = &target.namespace.name;
        let exports =
            Vec::from_iter(manifest.eventual.iter().filter(|export| export.namespace == *name));
        let mut is_recorded = target.progress.steps == target.source.steps;
        let mut budget = RetryBudget::for_write();
        while !is_recorded {
            let mut vectors = Vec::new();
            let mut imported_bytes = 0;
            for export in &exports {
                let import = self.requests.import(&export.parts, &target.alias, vectors.is_empty());
                vectors.push(import.await?.vector);
                imported_bytes += export.parts.iter().map(|part| part.bytes).sum::<u64>();
                (self.progress)(self.bytes + imported_bytes, &target.progress.name);
            }
            target.progress.steps = target.source.steps;
            target.progress.vectors = Some(vectors.clone());
            let alias = target.alias.clone();
            let is_lost = async {
                self.requests.import_is_lost(&alias, &vectors).await;
                budget.pause().await
            };
            let targets = [&mut *target];
            tokio::select! {
                biased;
                recorded = self.requests.record(&targets) => {
                    recorded?;
                    is_recorded = true;
                }
                true = is_lost => {}
            }
        }
        self.bytes +=
            exports.iter().flat_map(|export| &export.parts).map(|part| part.bytes).sum::<u64>();
        Ok(())
    }
}

/// Returns the destinations with a layout of etcd's API, or the others.
fn of_kind(targets: &[&mut Target<'_>], is_etcd: bool) -> Destinations {
    destinations(targets.iter().map(|it| &**it).filter(|it| it.is_etcd() == is_etcd))
}

/// Adds a complete step to the progress of a namespace, unless an earlier run has.
fn count(target: &mut Target<'_>, step: Step<'_>, written: &Written) {
    let progress = &mut target.progress;
    if progress.steps == step.number {
        let counter = if step.has_changes { &mut progress.changes } else { &mut progress.keys };
        *counter += written.ops.get(&NamespaceId(target.namespace.id)).copied().unwrap_or(0);
        progress.steps += 1;
    }
}
