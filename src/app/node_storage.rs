//! Opens the data directory of a node: its lock, its identity, its log and the state of its groups.
//!
//! Promises: a directory that is damaged, or that belongs to another cluster, is refused with a remedy.

use super::error::AppError;
use super::platform::Platform;
use super::{address, damage, missing_files, own_cluster};
use std::sync::Arc;
use tetrarch_config::Config;
use tetrarch_config::limits::SEGMENT_MIB_MIN;
use tetrarch_consensus::limits::{COMMAND_BYTES_MAX, ENTRY_HEAD_BYTES_MAX};
use tetrarch_consensus::membership::catalog_file;
use tetrarch_consensus::membership::identity::Identity;
use tetrarch_consensus::membership::own_cluster::{Standing, examine};
use tetrarch_consensus::raft::state_machine::CatalogSender;
use tetrarch_model::{self as model, GroupId};
use tetrarch_placement::Catalog;
use tetrarch_runtime::metrics::Metrics;
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_runtime::{DirectoryLock, Env, causes};
use tetrarch_storage::StorageError;
use tetrarch_storage::limits::HEADROOM_SEGMENTS;
use tetrarch_storage::log::{Log, LogMetrics, LogOptions, segment_bytes_for};
use tetrarch_storage::state::{State, StateMetrics, StateOptions};
use tokio::sync::watch;

/// The durable parts of a node, opened.
pub(super) struct NodeStorage {
    pub(super) lock: Option<DirectoryLock>,
    pub(super) identity: Identity,
    pub(super) log: Log,
    pub(super) state: State,
    pub(super) catalog: CatalogSender,
}

impl NodeStorage {
    pub(super) async fn open(
        config: &Config,
        mut platform: Platform,
        env: &Env,
        metrics: &Metrics,
    ) -> Result<(Platform, Self), AppError> {
        let disk = Arc::clone(&platform.disk);
        let setting = own_cluster::naming_others(config, &platform.address);
        missing_files::check(&*disk, &config.data_dir)?;
        let mut identity = own_cluster::open_identity(config, &*disk, setting.is_some(), env)?;
        let metrics = (LogMetrics::new(metrics), StateMetrics::new(metrics));
        let opened = open_files(config, &platform, env, metrics.clone()).await;
        let (mut log, mut state) = opened.map_err(damage::with_remedy)?;
        if let Err(error) = damage::check(&state, identity.node) {
            log.close().await;
            return Err(error);
        }
        // A setting names other nodes, but the directory may hold a one-node cluster from an earlier start. If nothing
        // was ever stored in it, it is emptied so that the node can join. Otherwise the start may be refused.
        if let Some(setting) = setting {
            let opened = (identity.clone(), log.clone(), state.clone());
            let standing = env.tasks.blocking(move || examine(&opened.0, &opened.1, &opened.2));
            let standing = standing.await?;
            let checked = own_cluster::check(config, setting, &standing, env).await;
            if standing == Standing::Untouched {
                close_files(log, state, env).await?;
                identity = own_cluster::discard(config, &*disk, identity, env)?;
                (log, state) = open_files(config, &platform, env, metrics).await?;
            } else if let Err(error) = checked.and_then(|()| Ok(identity.check_node(config.node)?))
            {
                close_files(log, state, env).await?;
                return Err(error);
            }
        }
        if config.uses_stored_address() {
            match address::stored(config, &identity, &log, &state, env).await {
                Ok(address) => platform.address = address,
                Err(error) => {
                    close_files(log, state, env).await?;
                    return Err(error);
                }
            }
        }
        let tasks = env.tasks.clone();
        log.on_failure(Box::new(move |error| {
            tasks.fail(format!("the log failed: {}", causes(error)));
        }));
        let stored = state.get(GroupId::SYSTEM.0, model::CATALOG_KEY)?.value;
        let applied = stored.and_then(|bytes| Catalog::decode(&bytes).ok());
        let catalog = match catalog_file::newest(&*disk, identity.incarnation, applied) {
            Ok(newest) => newest.map(Arc::new),
            Err(error) => {
                close_files(log, state, env).await?;
                return Err(damage::with_remedy(error));
            }
        };
        if catalog.as_deref().is_some_and(Catalog::has_serving_format) {
            state.allow_current_formats();
        }
        let lock = platform.lock.take();
        let catalog = Arc::new(watch::Sender::new(catalog));
        Ok((platform, Self { lock, identity, log, state, catalog }))
    }
}

const _: () = assert!(
    segment_bytes_for((COMMAND_BYTES_MAX + ENTRY_HEAD_BYTES_MAX) as u64) <= SEGMENT_MIB_MIN << 20,
    "the log of every replica takes the longest command"
);

/// Opens the log and the state.
fn open_files<'a>(
    config: &Config,
    platform: &Platform,
    env: &'a Env,
    (log_metrics, state_metrics): (LogMetrics, StateMetrics),
) -> impl Future<Output = Result<(Log, State), StorageError>> + use<'a> {
    let options = LogOptions {
        segment_bytes: config.log.segment_bytes,
        inline: platform.index_root.is_none(),
        ..Default::default()
    };
    let (disk, own_env) = (Arc::clone(&platform.disk), env.clone());
    let (index_root, state_options) = (platform.index_root.clone(), platform.state.clone());
    let start_progress = env.tasks.progress().clone();
    let open = move || {
        let log = Log::open(Arc::clone(&disk), "log".into(), options, &own_env, log_metrics)?;
        // What the log writes is marked as provisional until the peers have accepted this node.
        log.set_provisional(!planted::active(Bug::OfflineBatchesCount));
        let state_options = StateOptions {
            opens_without_damaged: true,
            headroom_bytes: HEADROOM_SEGMENTS * log.segment_bytes(),
            log: log.durable_entries(),
            time_of: model::change_time::time_of,
            ..state_options
        };
        let state =
            State::open(disk, index_root, state_options, &own_env, state_metrics, &|progress| {
                let (groups, of) = (progress.groups, progress.groups_total);
                tracing::info!(groups, of, rows = progress.rows, "checking checkpoints");
                start_progress
                    .set(format!("it has checked the checkpoints of {groups} of {of} groups"));
            })?;
        Ok((log, state))
    };
    async move { env.tasks.blocking(open).await }
}

/// Closes the state and the log cleanly.
pub(super) async fn close_files(log: Log, state: State, env: &Env) -> Result<(), StorageError> {
    let closed = env.tasks.blocking(move || state.close()).await;
    log.close().await;
    closed
}
