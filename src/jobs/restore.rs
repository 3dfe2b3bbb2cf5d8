//! Begins, continues, finishes and aborts the restore of namespaces.
//!
//! Promises:
//!
//! * A namespace is restored only if it has no keys at a time from which on no node accepts a
//!   client's write to it, whatever catalog the node has.
//! * Once a run has begun, no write of an earlier run takes effect in a linearizable namespace. In
//!   an eventual one, all runs import the same operations.
//! * No read shows a part of the restored data: a finished restore records what a replica must have.
//!
//! Relies on the catalog for the state ([`tetrarch_placement::restore`]), on `epoch_fence`, and on
//! the write fence of eventual shards.

mod limits;
mod load;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};

use crate::Jobs;
use crate::floors::Floors;
use crate::limits::SWITCH_STEP_MAX;
use tetrarch_model::{GroupId, NamespaceId, rows};
use tetrarch_placement::restore::{RestoreCommand, RestoreProgress, RestoreTarget, restore_alias};
use tetrarch_placement::{Catalog, CatalogCommand, CatalogReply, HomeChange, Mode, NamespaceEntry};
use tetrarch_runtime::{CollectBTree, boxed};
use tetrarch_service::error::{ErrorCode, ErrorKind, ServiceError};
use tetrarch_service::limits::EPOCH_FENCE_PARALLEL_MAX;
use tetrarch_service::replica_read::{PageQuery, ReplicaQuery, read_index, read_page, scan_error};
use tetrarch_service::{Context, Homes};

/// A run of a restore that may write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreRun {
    /// Its number.
    pub run: u64,
    /// The highest floor of its namespaces.
    pub floor: u64,
    /// What earlier runs have written, for each of its namespaces.
    pub progress: BTreeMap<String, RestoreProgress>,
}

impl Jobs {
    /// Returns the newest catalog, which has the unfinished restores.
    ///
    /// # Errors
    ///
    /// When the system group does not respond in time.
    #[boxed]
    pub async fn restores(&self, context: &Context) -> Result<Arc<Catalog>, ServiceError> {
        Ok(Arc::clone(&self.service.newest_routes(context).await?.catalog))
    }

    /// Closes namespaces for clients, and begins a run that fills them or continues to. Their
    /// revisions will be above `revisions_above`, or above their own number in `etcd_above`. Each target with the
    /// layout of a home needs its entry in `homes`.
    ///
    /// # Errors
    ///
    /// When one of them has keys, or an unfinished restore from another source. Then all are as
    /// they were.
    #[boxed]
    pub async fn begin_restore(
        &self,
        targets: BTreeMap<String, RestoreTarget>,
        homes: BTreeMap<String, HomeChange>,
        revisions_above: u64,
        etcd_above: &BTreeMap<String, u64>,
        context: &Context,
    ) -> Result<RestoreRun, ServiceError> {
        // Each step is a command with an idempotency key of its own.
        let context = &Context { idempotency_key: None, ..context.clone() };
        let catalog = self.restores(context).await?;
        let wall_ms = self.service.env().cluster_time().ms;
        let floors = Floors::choose(&catalog, &targets, (revisions_above, etcd_above), wall_ms)?;
        let floor = floors.common;
        for zone in homes.values().filter_map(|home| home.zone.as_deref()) {
            Homes(&self.service).check_zone_responds(&catalog, zone)?;
        }
        // The clients of a namespace that is in use must not notice a restore that is refused.
        for name in targets.keys() {
            Homes(&self.service).wait_for_name(name, context).await?;
            if let Some(entry) = catalog.namespace(name) {
                self.check_no_keys(&catalog, name, entry, context).await?;
            }
        }
        let names: Vec<String> = targets.keys().cloned().collect();
        let begin = CatalogCommand::Restore(RestoreCommand::Begin { targets });
        let begin = Homes(&self.service).add_to(begin, homes, context)?;
        let run = self.service.step_switch("", &begin, context).await?;
        if let Err(error) = self.start_restore(run, &names, floors, context).await {
            let deadline = self.coordinator.env.clock.now() + SWITCH_STEP_MAX;
            let context = Context::new(deadline, context.request_id.clone());
            self.step_restore(RestoreCommand::Cancel { run }, &context).await?;
            return Err(error);
        }
        let catalog = self.restores(context).await?;
        let of_run = catalog.restores.unfinished.iter().filter(|(_, restore)| restore.run == run);
        let progress = of_run.map(|(name, restore)| (name.clone(), restore.progress.clone()));
        let floors =
            names.iter().filter_map(|name| catalog.floors.get(&catalog.namespaces.get(name)?.id));
        let floor = floors.map(|floor| floor.number).max().unwrap_or(floor);
        Ok(RestoreRun { run, floor, progress: progress.collect_btree() })
    }

    async fn start_restore(
        &self,
        run: u64,
        names: &[String],
        floors: Floors,
        context: &Context,
    ) -> Result<(), ServiceError> {
        let catalog = self.restores(context).await?;
        // This ends the writes of clients, and those of an earlier run.
        self.coordinator.raise_epoch(groups_of_run(&catalog, run), run, context).await?;
        for name in names {
            let closed = catalog.restore_of(name).filter(|restore| !restore.is_filling);
            let Some(entry) = closed.and_then(|restore| restore.before.as_ref()) else { continue };
            if entry.mode == Mode::Eventual {
                let closed = self.close_shards(&catalog, entry, run).await;
                closed.map_err(|error| not_closed(name, &error))?;
            }
            self.check_no_keys(&catalog, name, entry, context).await?;
        }
        let namespaces = u64::try_from(names.len()).unwrap_or(u64::MAX);
        self.step_restore(floors.start(run, namespaces), context).await.map(drop)
    }

    /// Records what a run has written. The vector of an eventual namespace counts once most nodes of
    /// the system group have its operations; the request waits some seconds for all nodes.
    ///
    /// # Errors
    ///
    /// When another run has taken over, or too few nodes have the operations yet.
    #[boxed]
    pub async fn advance_restore(
        &self,
        run: u64,
        mut progress: BTreeMap<String, RestoreProgress>,
        context: &Context,
    ) -> Result<(), ServiceError> {
        let catalog = self.restores(context).await?;
        let voters = catalog.groups.get(&GroupId::SYSTEM).map_or(&[][..], |group| &group.replicas);
        for (name, progress) in &mut progress {
            let entry = catalog.namespace(&restore_alias(run, name));
            let entry = entry.filter(|entry| entry.mode == Mode::Eventual);
            // The catalog command returns the error for what does not fit.
            let Some((entry, copies)) = entry.zip(progress.copies.as_mut()) else { continue };
            copies.nodes = self.nodes_with(&catalog, entry.id, &copies.vector).await;
            let confirmed = voters.iter().filter(|node| copies.nodes.contains(node)).count();
            if 2 * confirmed <= voters.len() {
                let reason = format!("too few nodes have received the data of {name:?} yet");
                return Err(ErrorKind::Unavailable { reason }.into());
            }
        }
        self.step_restore(RestoreCommand::Advance { run, progress }, context).await.map(drop)
    }

    /// Opens all namespaces of a run for clients; `namespaces` is their number.
    ///
    /// # Errors
    ///
    /// When one of them is not complete, or the run has lost one.
    #[boxed]
    pub async fn finish_restore(
        &self,
        run: u64,
        namespaces: u64,
        context: &Context,
    ) -> Result<(), ServiceError> {
        let catalog = self.restores(context).await?;
        check_finish(&catalog, run, namespaces)?;
        self.note_history_gaps(&catalog, run, context).await?;
        let reader = self.service.query_context.reader.as_ref();
        let indexes = stream::iter(groups_of_run(&catalog, run))
            .map(|group| async move {
                read_index(reader, group, context.deadline).await.map(|index| (group, index))
            })
            .buffer_unordered(EPOCH_FENCE_PARALLEL_MAX);
        let indexes = indexes.try_collect().await.map_err(scan_error)?;
        let command = RestoreCommand::Finish { run, namespaces, indexes };
        self.step_restore(command, context).await.map(drop)
    }

    /// Gives up the restore of a namespace, and deletes what it has written.
    ///
    /// # Errors
    ///
    /// When the namespace has no unfinished restore.
    #[boxed]
    pub async fn abort_restore(&self, name: &str, context: &Context) -> Result<(), ServiceError> {
        self.restores(context).await?;
        self.step_restore(RestoreCommand::Abort { name: name.to_owned() }, context).await.map(drop)
    }

    /// Changes the catalog; returns the epoch of the change, once the catalog of this node has it.
    async fn step_restore(
        &self,
        command: RestoreCommand,
        context: &Context,
    ) -> Result<u64, ServiceError> {
        self.service.step_switch("", &CatalogCommand::Restore(command), context).await
    }

    async fn check_no_keys(
        &self,
        catalog: &Catalog,
        name: &str,
        entry: &NamespaceEntry,
        context: &Context,
    ) -> Result<(), ServiceError> {
        let has_keys = match entry.mode {
            Mode::Eventual => self.shard_has_keys(entry.id).await?,
            Mode::Linearizable => {
                let groups = stream::iter(catalog.groups_of(entry))
                    .map(|group| self.group_has_keys(group, entry.id, context))
                    .buffer_unordered(EPOCH_FENCE_PARALLEL_MAX);
                groups.try_collect::<Vec<bool>>().await?.contains(&true)
            }
        };
        if has_keys {
            let reason = format!(
                "namespace {name} has keys already, and a restore never changes keys: restore it \
                 under another name, or delete its keys first"
            );
            return Err(ErrorKind::Rejected { code: ErrorCode::NamespaceNotEmpty, reason }.into());
        }
        Ok(())
    }

    /// Returns whether a group has a key of a namespace, by a linearizable read.
    async fn group_has_keys(
        &self,
        group: GroupId,
        namespace: NamespaceId,
        context: &Context,
    ) -> Result<bool, ServiceError> {
        let reader = self.service.query_context.reader.as_ref();
        let at_least = read_index(reader, group, context.deadline).await.map_err(scan_error)?;
        let keys = rows::namespace_rows(rows::DATA, namespace);
        let query = ReplicaQuery::Page(PageQuery::of_keys(keys, at_least));
        let page = read_page(reader, group, query, context.deadline).await.map_err(scan_error)?;
        Ok(!page.items.is_empty() || page.next.is_some())
    }
}

/// Returns the shared groups, and those of the homes that a run fills.
fn groups_of_run(catalog: &Catalog, run: u64) -> Vec<GroupId> {
    let is_of_run = |name: &str| catalog.restore_of(name).is_some_and(|restore| restore.run == run);
    let homes = catalog.live_homes().filter(|home| is_of_run(&home.name));
    catalog.shared_groups().into_iter().chain(homes.map(|home| home.group)).collect()
}

/// Fails if the catalog would refuse to finish a run: a gap in the history costs each archive a full backup.
fn check_finish(catalog: &Catalog, run: u64, namespaces: u64) -> Result<(), ServiceError> {
    if !catalog.restores.unfinished.values().any(|restore| restore.run == run) {
        // No gap is noted, and only the system group recognises the retry of a request that has finished the run.
        return Ok(());
    }
    let finish = RestoreCommand::Finish { run, namespaces, indexes: BTreeMap::new() };
    match catalog.clone().apply(&CatalogCommand::Restore(finish)) {
        CatalogReply::Refused { code, reason } => Err(ErrorKind::Refused { code, reason }.into()),
        CatalogReply::Done { .. } | CatalogReply::Namespace { .. } => Ok(()),
    }
}

/// Returns the error for an eventual namespace of which some node may have writes.
fn not_closed(name: &str, cause: &ServiceError) -> ServiceError {
    let reason = format!(
        "the eventual namespace {name} exists, and may have keys on another node ({cause}): start or \
         remove that node, delete the namespace, or restore it under another name"
    );
    ErrorKind::Rejected { code: ErrorCode::NamespaceNotEmpty, reason }.into()
}
