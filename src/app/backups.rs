//! The backups that the cluster makes by itself: the node that leads the system group makes them.
//!
//! Relies on: the schedule (`tetrarch_backup`), which reads the cluster as any client does.

use std::future::Future;

use super::administrator::{AdminToken, read_token};
use super::error::AppError;
use super::node::Node;
use super::security;
use crate::app::limits::BACKUP_REQUEST_MAX;
use tetrarch_backup::{Host, Schedule, ScheduleStatus, run_schedule};
use tetrarch_client::{Client, ClientError, ClientOptions, ConnectionOptions, ExpectedCluster};
use tetrarch_config::Config;
use tetrarch_model::GroupId;
use tetrarch_runtime::CollectBTree;
use tetrarch_runtime::metrics::Metrics;

/// The schedule of a node, with the token that allows its backups.
pub(super) struct Backups {
    schedule: Schedule,
    token: Option<String>,
    status: ScheduleStatus,
}

impl std::fmt::Debug for Backups {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Backups").field("schedule", &self.schedule).finish_non_exhaustive()
    }
}

impl Backups {
    /// Reads the token, and registers the metric; `None` without the settings.
    pub(super) fn load(config: &Config, metrics: &Metrics) -> Result<Option<Self>, AppError> {
        let Some(settings) = &config.backup else { return Ok(None) };
        let file = settings.token_file.as_ref();
        let token = file.map(|file| read_token(file, "backup-token-file")).transpose()?;
        let status = ScheduleStatus::register(&settings.schedule, metrics);
        Ok(Some(Self { schedule: settings.schedule.clone(), token, status }))
    }

    /// Returns what the schedule has found and done.
    pub(super) fn status(&self) -> &ScheduleStatus {
        &self.status
    }

    /// Returns the task that makes the backups.
    pub(super) fn run(
        &self,
        node: &Node,
        config: &Config,
    ) -> Result<impl Future<Output = ()> + Send + 'static, AppError> {
        let mut connections = ConnectionOptions::default();
        connections.source = config.peer_source;
        connections.tls = security::client(config)?.map(|tls| tls.for_node(config.node));
        let scheme = if connections.tls.is_some() { "https" } else { "http" };
        let admin = node.admin_token.as_ref().and_then(AdminToken::text).map(str::to_owned);
        let token = self.token.clone().or(admin);
        let (own, env) = (node.address.clone(), node.env.clone());
        let catalog = node.groups.catalog();
        let cluster = move || {
            let founded = catalog.borrow().clone().filter(|catalog| catalog.is_founded());
            founded.map(|catalog| catalog.cluster.to_string())
        };
        let own_cluster = cluster.clone();
        let client = move || {
            let endpoint = format!("{scheme}://{own}");
            let Some(id) = own_cluster() else {
                let reason = "it belongs to no cluster yet".to_owned();
                return Err(ClientError::Unreachable { endpoint, reason });
            };
            let endpoints = vec![endpoint];
            let options = ClientOptions { endpoints, timeout: BACKUP_REQUEST_MAX, pinned: false };
            let client = Client::with_connections(connections.clone(), options, &env)?
                .expecting(ExpectedCluster::new(id).at_advertised_address());
            Ok(match &token {
                Some(token) => client.with_token(token).expect("it was checked when it was read"),
                None => client,
            })
        };
        let groups = std::sync::Arc::clone(&node.groups);
        let is_chosen =
            move || groups.group(GroupId::SYSTEM).is_some_and(|group| group.is_leader());
        let state = node.groups.state().clone();
        let (service, same) = (node.service.clone(), node.service.clone());
        let verifier = std::sync::Arc::clone(&node.verifier);
        let host = Host {
            process_id: format!("{:016x}", verifier.process_id()),
            founders: Box::new(move || {
                verifier
                    .identity()
                    .bootstrap_record
                    .into_iter()
                    .flat_map(|it| it.members)
                    .map(|it| it.address)
                    .collect_btree()
            }),
            last_backup: Box::new(move || tetrarch_admin::BackupRecords(&service).last_backup()),
            lineage: Box::new(move || tetrarch_http::local_lineage(&same)),
            data_dir: config.data_dir.clone(),
            lacks_disk_space: Box::new(move || state.disk_budget().available_for_copies() == 0),
            cluster: Box::new(cluster),
            is_chosen: Box::new(is_chosen),
            client: Box::new(client),
        };
        Ok(run_schedule(self.schedule.clone(), host, self.status.clone(), node.env.clone()))
    }
}
