//! Opens, closes and removes the replicas of this node.
//!
//! Promises: a quarantined replica is neither opened nor removed.

use std::io;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use super::Groups;
use crate::maintenance::lease_table::LeaseTable;
use crate::raft::deletion::delete_replica;
use crate::raft::group::{Group, GroupParts};
use crate::raft::log_store::LogStore;
use crate::raft::network::NetworkFactory;
use crate::raft::rebuild;
use crate::raft::state_machine::StateMachine;
use crate::raft::types::StartError;
use crate::reads::check_leader::LeadershipChecker;
use tetrarch_model::GroupId;
use tetrarch_runtime::planted::{self, Bug};

/// Why a group could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The group's stored state cannot be read.
    #[error("group {group}: cannot read its stored state")]
    Storage {
        /// The group.
        group: GroupId,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The replica lacks the rows before its log.
    #[error(
        "group {group}: its checkpoint is damaged or missing, and no other node can supply one: replace the node, or \
         if it has the only copy, see `tetrarch recover`"
    )]
    NeedsCheckpoint {
        /// The group.
        group: GroupId,
    },
    /// openraft cannot start the group.
    #[error("group {group}: cannot start its replica")]
    Raft {
        /// The group.
        group: GroupId,
        /// The cause.
        #[source]
        source: Box<StartError>,
    },
    /// The replica has contradicted its leader.
    #[error(
        "the replica of group {group} is quarantined, since it has writes that its leader lacks: keep the data \
         directory, and replace this node; see \"Diverged replicas\" in docs/guides/recovery.md"
    )]
    Quarantined {
        /// The group.
        group: GroupId,
    },
    /// It is not known which replicas are quarantined.
    #[error(
        "cannot read the file `divergence`, which names the replicas that must not serve: keep the data directory, \
         and replace this node"
    )]
    Findings(#[source] io::Error),
    /// The settings are inconsistent.
    #[error("inconsistent consensus settings")]
    Config(#[from] openraft::ConfigError),
}

impl Groups {
    /// Opens a group, or returns it if it is open. It may not be accepted yet.
    ///
    /// # Errors
    ///
    /// See [`OpenError`].
    pub async fn open(&self, id: GroupId) -> Result<Arc<Group>, OpenError> {
        let _one_at_a_time = self.opening.lock().await;
        self.open_in_turn(id).await
    }

    /// Opens a group. The caller holds `opening`.
    async fn open_in_turn(&self, id: GroupId) -> Result<Arc<Group>, OpenError> {
        if let Some(group) = self.replica(id) {
            return Ok(group);
        }
        if self.is_quarantined(id) {
            return Err(OpenError::Quarantined { group: id });
        }
        if rebuild::is_needed(self, id) {
            return Err(OpenError::NeedsCheckpoint { group: id });
        }
        let config = &self.config;
        self.keep_unlogged_rows(id)
            .await
            .map_err(|source| OpenError::Storage { group: id, source })?;
        let catalog = (id == GroupId::SYSTEM).then(|| Arc::clone(&config.catalog));
        let leases = Arc::new(LeaseTable::with_notify(Arc::clone(&self.lease_notify)));
        let (state, tasks) = (config.state.clone(), config.env.tasks.clone());
        let mut machine = StateMachine::open(id, state, tasks, catalog, Arc::clone(&leases))
            .map_err(|source| OpenError::Storage { group: id, source })?;
        machine.report_epoch_to(&self.catalog_copies.applied_epoch);
        machine.leader_changes.catalog = Some(self.catalog());
        machine.work_meter = Some(Arc::clone(&self.work_meter));
        machine.stores_wrong_row = planted::active(Bug::WrongRow) && config.node.0 == 2;
        let leadership_checker = self.leadership_checker.get_or_init(|| {
            Arc::new(LeadershipChecker::start(
                config.node,
                Arc::new(self.detours.clone()),
                Arc::clone(&config.rollback_detector),
                &config.env.tasks,
                config.metrics.clone(),
            ))
        });
        let parts = GroupParts {
            id,
            node: config.node,
            state: config.state.clone(),
            leadership_checker: Arc::clone(leadership_checker),
            log: LogStore::new(config.log.clone(), id),
            machine,
            network: NetworkFactory::new(id, config, self.pace.clone(), self.detours.clone()),
            config: self.raft_config(id),
            metrics: config.metrics.clone(),
        };
        let group = Group::start(parts, &config.env)
            .await
            .map_err(|source| OpenError::Raft { group: id, source: Box::new(source) })?;
        let group = Arc::new(group);
        // Before any message reaches it.
        self.update_counts(&group);
        if self.is_accepted(id) {
            group.campaign_gate().accept(group.raft());
        }
        self.leases.write().insert(id, leases);
        self.open.write().insert(id, Arc::clone(&group));
        Ok(group)
    }

    /// Returns openraft's settings for a replica. An only voter would elect itself before its campaign gate is set.
    fn raft_config(&self, id: GroupId) -> Arc<openraft::Config> {
        let shared = Arc::clone(&self.timing.read().1);
        if self.is_accepted(id) {
            return shared;
        }
        Arc::new(openraft::Config { enable_elect: false, ..Arc::unwrap_or_clone(shared) })
    }

    /// Makes a checkpoint of a state that is ahead of its log: a seed, or rows that release 0.1.0 left when the
    /// log failed. Such a log is then purged, and the checkpoint is the only durable copy.
    async fn keep_unlogged_rows(&self, id: GroupId) -> Result<(), io::Error> {
        let state = self.config.state.clone();
        let applied = state.applied(id.0).map(|applied| applied.index);
        let durable = state.current_checkpoint(id.0).map(|checkpoint| checkpoint.applied().index);
        if applied > self.last_index(id) && applied > durable {
            self.config.env.tasks.blocking(move || state.checkpoint(id.0)).await?;
        }
        rebuild::align_log(self, id).await
    }

    /// Stops a group and deletes its replica's state and log here; the replica's vote stays in the
    /// log.
    ///
    /// # Errors
    ///
    /// When the log or the state cannot be written.
    pub async fn remove_replica(&self, id: GroupId) -> Result<(), io::Error> {
        let _one_at_a_time = self.opening.lock().await;
        if self.is_quarantined(id) {
            return Ok(());
        }
        let group = self.take(id);
        delete_replica(&self.config, id, group.as_deref()).await
    }

    /// Stops a replica, changes its files, and opens it again unless it then needs a checkpoint. All of that happens even
    /// if the caller stops waiting.
    pub(in crate::raft) async fn while_stopped(
        self: &Arc<Self>,
        id: GroupId,
        change: impl Future<Output = Result<(), io::Error>> + Send + 'static,
    ) -> Result<(), io::Error> {
        let (groups, (done, changed)) = (Arc::clone(self), oneshot::channel());
        self.config.env.tasks.spawn("restart replica", async move {
            drop(done.send(groups.restart(id, Box::pin(change)).await));
        });
        changed.await.map_err(|_stopped| io::Error::other("the node is stopping"))?
    }

    async fn restart(
        &self,
        id: GroupId,
        change: BoxFuture<'_, Result<(), io::Error>>,
    ) -> Result<(), io::Error> {
        let _one_at_a_time = self.opening.lock().await;
        let is_stopping = self.group(id).is_some_and(|group| group.is_closing());
        if is_stopping || (self.group(id).is_none() && !rebuild::is_needed(self, id)) {
            return Err(io::Error::other(format!("group {id} is not here")));
        }
        if let Some(group) = self.take(id) {
            group.stop().await;
            group.state_released().await;
            // openraft takes all that it reads at its start for durable.
            self.flush_log().await;
        }
        let changed = change.await;
        if !rebuild::is_needed(self, id) {
            self.open_in_turn(id).await.map_err(io::Error::other)?;
        }
        changed
    }

    /// Stops a replica, and keeps its state and its log.
    pub(crate) fn close(&self, id: GroupId) {
        if let Some(group) = self.take(id) {
            self.config.env.tasks.spawn("close replica", async move { group.stop().await });
        }
    }

    /// Hides a replica from new requests.
    fn take(&self, id: GroupId) -> Option<Arc<Group>> {
        let group = self.open.write().remove(&id);
        self.leases.write().remove(&id);
        group
    }
}
