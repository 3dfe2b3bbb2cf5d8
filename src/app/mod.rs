//! Builds the components of a node, connects them, and stops them in order.
//!
//! This module holds no logic of its own: `consensus::membership::bootstrap` decides what happens
//! at a start, `consensus::membership::peer_verifier` which peers may connect, `consensus::membership::gate` when
//! the node serves, and `consensus::membership::local_replicas` which groups run here.
//!
//! Promises: no replica votes or acknowledges before the peers have accepted it. A stop flushes the
//! state and the log, so that the next start is quick. After a violated invariant (a failed flush,
//! a panic) the process ends with an error; no part of the node continues alone. Relies on: every
//! component reports its failures to the node's task set (`runtime::Tasks`).

mod address;
mod administrator;
mod allocator;
mod backups;
mod check;
mod cluster_probe;
mod damage;
mod disk_quota;
mod error;
mod etcd;
mod from_config;
mod gated_handler;
mod join;
pub mod limits;
mod machine;
mod missing_files;
mod node;
mod node_names;
mod node_storage;
mod own_cluster;
mod platform;
mod security;

use std::future::Future;
use std::io::{self, IsTerminal};
use std::pin::pin;
use std::sync::Arc;

use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::app::limits::{STOP_ANSWERS_MAX, STOP_LEADER_TRANSFER_MAX, STOP_MAX, STOP_REQUESTS_MAX};
use tetrarch_config::{Config, FaultInjectionSettings};
use tetrarch_consensus::background::{self, BackgroundOptions};
use tetrarch_consensus::membership::bootstrap::Acceptance;
use tetrarch_consensus::membership::identity::IdentityError;
use tetrarch_consensus::membership::{gate, local_replicas};
use tetrarch_http as http;
use tetrarch_jobs::mode_switch;
use tetrarch_peer::NetworkFaults;
use tetrarch_runtime::descriptors::Descriptors;
use tetrarch_runtime::{Clock, Env, Tasks, boxed};
use tetrarch_service::{Homes, transactions, usage};
use tetrarch_storage::engine::{SledSideStore, is_panic_tolerated};

pub use administrator::AdminToken;
pub use check::check;
pub use error::AppError;
pub use node::Node;
pub use platform::{BuildPeerPool, Platform};

/// Runs a node until it receives a stop signal or must stop.
///
/// # Errors
///
/// When the node cannot start, or had to stop because an invariant was violated.
#[boxed(?Send)]
pub async fn serve(config: Config) -> Result<(), AppError> {
    // Installed before anything that takes long: as the first process of a container, this process
    // receives only the signals that it handles.
    let mut stop_signal = pin!(shutdown_signal()?);
    Descriptors::raise();
    let lab = config.fault_injection.as_ref().map(network_faults);
    let env = match &lab {
        None => Env::system(),
        Some(lab) => Env { clock: lab.clock(), ..Env::system() },
    };
    let (listener, listen) = address::listen(config.listen)?;
    if let Some(address) = config.peer_source {
        // Bound once and closed: a wrong address is reported now, and does not look like a cluster
        // that does not answer.
        let tried = TcpListener::bind((address, 0)).await;
        drop(tried.map_err(|source| AppError::PeerSource { address, source })?);
    }
    let etcd = etcd::EtcdListeners::bind(&config)?;
    let security = security::load(&config, &env)?;
    let server_tls = security::server(&security);
    let blame_owner = |error| match error {
        AppError::Directory { .. }
        | AppError::Storage(_)
        | AppError::Identity(IdentityError::Storage(_)) => {
            security::check_owner(&config.data_dir).err().unwrap_or(error)
        }
        error => error,
    };
    let platform = Platform::real(&config, listen, security, lab).map_err(blame_owner)?;
    let server = HttpServer::open(listener, server_tls, &config, &env);
    let data_dir = config.data_dir.display();
    let page = security::web_page(&config, listen);
    tracing::info!(node = %config.node, %listen, %data_dir, page, "listening");
    env.tasks.progress().set("it reads its files");
    let built = tokio::select! {
        built = Node::build(&config, platform, &env) => built,
        // The files are in a state from which a start after a crash recovers, so there is nothing
        // to close.
        () = &mut stop_signal => return Ok(()),
    };
    let node = built.map_err(blame_owner)?;
    security::record_protection(&config);
    watch_for_panics(&env);
    abort_if_stop_hangs(&env);
    env.tasks.spawn("allocator", allocator::release_free_memory(env.tasks.clone()));
    server.listeners.connections.report_to(&node.admin);
    for (namespace, listener, service) in etcd.start(&config, &node) {
        let tls =
            server.listeners.tls.as_ref().map(|it| security::etcd_server(&config, it, &namespace));
        let listeners = Listeners { tls, ..server.listeners.clone() };
        // The first listener waits for the connections of all.
        drop(listeners.serve(listener, service, &env));
    }
    let served = serve_node(&config, &node, server, stop_signal).await;
    // In every case, everything that can still be flushed is flushed, and the first failure is
    // reported.
    env.tasks.stop();
    let closed = node.close().await;
    if let Some(reason) = env.tasks.failure() {
        return Err(AppError::Failed { reason });
    }
    served?;
    closed?;
    tracing::info!("stopped");
    Ok(())
}

fn network_faults(settings: &FaultInjectionSettings) -> Arc<NetworkFaults> {
    let faults = NetworkFaults::new(settings.delay, settings.seed);
    Arc::new(faults.with_delays_to(settings.delay_to.iter().copied().collect()))
}

/// The HTTP server; it starts before the node is built and ends after its last response.
struct HttpServer {
    starting: http::Starting,
    listeners: Listeners,
    serving: JoinHandle<()>,
}

/// What all listeners of a node share.
#[derive(Clone)]
struct Listeners {
    closing: CancellationToken,
    connections: http::ClientConnections,
    tls: Option<http::ServerTls>,
}

impl Listeners {
    fn serve(
        &self,
        listener: TcpListener,
        service: http::HttpService,
        env: &Env,
    ) -> JoinHandle<()> {
        let (closing, connections, tls) =
            (self.closing.clone(), self.connections.clone(), self.tls.clone());
        let own_env = env.clone();
        env.tasks.spawn_to_end("http", async move {
            http::serve_sharing(listener, service, &own_env, closing, connections, tls).await;
        })
    }
}

impl HttpServer {
    fn open(
        listener: TcpListener,
        tls: Option<http::ServerTls>,
        config: &Config,
        env: &Env,
    ) -> Self {
        let connections = http::ClientConnections::default();
        let (starting, listeners) = (
            http::Starting::new(env),
            Listeners { closing: CancellationToken::new(), connections, tls },
        );
        let service = starting.service(config.security.cors_origins.clone());
        let serving = listeners.serve(listener, service, env);
        Self { starting, listeners, serving }
    }

    /// Accepts no more requests, and lets the requests in progress finish.
    async fn close(mut self, node: &Node) {
        self.listeners.closing.cancel();
        if tokio::time::timeout(STOP_ANSWERS_MAX, &mut self.serving).await.is_ok() {
            return;
        }
        // The remaining requests most likely wait for groups without a quorum; stopping the groups
        // ends those requests.
        node.groups.stop().await;
        if tokio::time::timeout(STOP_REQUESTS_MAX, self.serving).await.is_err() {
            tracing::warn!("the node stopped before all requests were complete");
        }
    }
}

async fn serve_node(
    config: &Config,
    node: &Node,
    server: HttpServer,
    stop_signal: impl Future<Output = ()>,
) -> Result<(), AppError> {
    let env = node.env.clone();
    server.starting.switch_to(node.router.clone());
    let result = tokio::select! {
        result = run(config, node) => result,
        () = stop_signal => Ok(()),
        () = env.tasks.stopping() => Ok(()),
    };
    // The clients reconnect to other nodes while this node stops.
    env.tasks.end_waits();
    node.service.end_watches();
    if result.is_ok() && env.tasks.failure().is_none() {
        hand_over(node).await;
    }
    env.tasks.end_retries();
    server.close(node).await;
    result
}

/// Prepares a planned stop: transfers the node's leaderships, and answers the writes of other nodes.
pub async fn hand_over(node: &Node) {
    node.peers.announce_stop();
    background::transfer_all_leaders(&node.groups, STOP_LEADER_TRANSFER_MAX).await;
    tetrarch_service::finish_forwarded_writes(&node.service).await;
}

/// Takes part in the cluster; returns only with an error.
///
/// # Errors
///
/// When the node may not take part in the cluster, or no longer.
pub async fn run(config: &Config, node: &Node) -> Result<(), AppError> {
    let groups = &node.groups;
    let tasks = &groups.env().tasks;
    // Started before any peer answers: eventual namespaces are served with the catalog that is
    // stored here.
    gate::spawn_after(groups, "shards", Arc::clone(&node.shards).run());
    gate::spawn_after(groups, "streams", Arc::clone(&node.streams).run());
    gate::spawn_after(groups, "timeline", Arc::clone(&node.recorder).run());
    // Also started now, so that its wait for the system group runs beside that for the peers.
    let service = node.service.clone();
    let confirmation = async move { Homes(&service).confirm_access().await };
    gate::spawn_after(groups, "first confirmation", confirmation);
    let record = node.join_or_bootstrap(config).await?;
    let mut acceptance = Acceptance::begin(&node.bootstrap, groups, &*node.peers);
    acceptance.wait_for_answers().await?;
    local_replicas::open_system(groups, &record).await?;
    // A node without replicas of data groups is ready from here on.
    tasks.progress().clear();
    node.consensus_rpc.open(Arc::clone(groups));
    let shards = Arc::clone(&node.shards);
    let options = BackgroundOptions {
        record,
        log_budget: config.log.checkpoint_after_bytes,
        verify_every: config.verify_every,
        catalog_stored: Box::new(move |epoch| shards.set_stored_epoch(epoch)),
    };
    background::spawn_all(groups, options);
    tasks.spawn("freezes", node.service.clone().detect_freezes());
    let transport = Arc::clone(&node.peers) as _;
    tasks.spawn("peer logs", Arc::clone(&node.rollback_detector).poll(transport, groups.catalog()));
    spawn_serving_tasks(node);
    // A node in a cut-off region stays here, and serves its homes and stale reads.
    acceptance.complete().await?;
    tasks.spawn("peers", node.track_peers());
    spawn_cluster_tasks(config, node)?;
    // A final rejection must end the node even while its address cannot be announced.
    tokio::select! {
        ended = node.bootstrap.wait_until_rejected(&*node.peers) => Ok(ended?),
        never = async { node.announce_address().await; std::future::pending().await } => never,
    }
}

/// Starts the background work of the layers above consensus, once the node has passed the gate.
fn spawn_serving_tasks(node: &Node) {
    let groups = &node.groups;
    let shards = Arc::clone(&node.service.coordinator.shards);
    gate::spawn_after(
        groups,
        "usage",
        usage::run(Arc::clone(groups) as Arc<_>, shards, node.usage()),
    );
    gate::spawn_after(groups, "mode switches", mode_switch::driver::run(node.jobs.clone()));
    gate::spawn_after(groups, "transactions", transactions::resolver::run(node.service.clone()));
    gate::spawn_after(groups, "etcd deletions", node.etcd.clone().finish_deletions());
    gate::spawn_after(groups, "history starts", node.jobs.clone().maintain_history_starts());
    gate::spawn_after(groups, "readiness", node.admin.clone().wait_until_ready());
}

/// Starts the work that a node may do only when it takes part in the system group.
fn spawn_cluster_tasks(config: &Config, node: &Node) -> Result<(), AppError> {
    let groups = &node.groups;
    gate::spawn_after(
        groups,
        "activation",
        node.admin.clone().activate(limits::ACTIVATION_CHECK_EVERY),
    );
    if let Some(token) = &node.admin_token {
        let keep = administrator::keep(node.admin.clone(), node.router.clone(), token.clone());
        gate::spawn_after(groups, "administrator", keep);
    }
    if let Some(backups) = &node.backups {
        gate::spawn_after(groups, "backups", backups.run(node, config)?);
    }
    Ok(())
}

/// Stops the node after a panic on any thread. The node cannot watch openraft's own tasks, and a
/// panic in one of them would leave a dead replica in a running node. Called once the storage is
/// open, because `storage` handles the panics of its engine while it opens.
fn watch_for_panics(env: &Env) {
    let tasks = env.tasks.clone();
    let default_hook = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        // sled unwraps an I/O error when it closes a database. That is a failed disk, and no bug to report.
        let is_io_error = panic.to_string().contains("`Err` value: Os {");
        if SledSideStore::owns_this_thread() && is_io_error {
            return tracing::info!("cannot close the events and graphs of the web UI: I/O error");
        }
        default_hook(panic);
        // The threads of backups and of the timeline share no state with the node, and report a panic as an error.
        // So does a call of the history index.
        if !tetrarch_backup::Schedule::owns_this_thread()
            && !SledSideStore::owns_this_thread()
            && !is_panic_tolerated()
        {
            tasks.fail(format!("a task panicked: {panic}"));
        }
    }));
}

/// Aborts the process when a stop takes too long. A thread that died may leave other threads
/// waiting for ever, and a node that neither serves nor ends is worse than a crash.
fn abort_if_stop_hangs(env: &Env) {
    let (tasks, clock) = (env.tasks.clone(), Arc::clone(&env.clock));
    let runtime = Handle::current();
    drop(env.tasks.thread("watchdog", move || {
        wait_for_late_stop(&tasks, &*clock, &runtime);
        tracing::error!("the node did not stop in time: aborting the process");
        std::process::abort();
    }));
}

/// Returns when a stop has taken too long, counted from its first step: a group whose disk hangs
/// may never end, and earlier steps than the last one stop groups too.
fn wait_for_late_stop(tasks: &Tasks, clock: &dyn Clock, runtime: &Handle) {
    runtime.block_on(tasks.waits_ended());
    let end =
        clock.now() + STOP_LEADER_TRANSFER_MAX + STOP_ANSWERS_MAX + STOP_REQUESTS_MAX + STOP_MAX;
    // `park_timeout` may return early without a reason.
    while clock.now() < end {
        std::thread::park_timeout(end.since(clock.now()));
    }
}

/// Returns the wait for SIGINT or SIGTERM. SIGHUP ends only a node that runs in a terminal: other senders,
/// such as log rotation, mean a reload, and systemd does not restart a service that this signal has ended.
fn shutdown_signal() -> Result<impl Future<Output = ()>, AppError> {
    let listen = |kind| signal(kind).map_err(|source| AppError::Signals { source });
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    let has_terminal =
        io::stdin().is_terminal() || io::stdout().is_terminal() || io::stderr().is_terminal();
    let hangup = (!has_terminal).then(|| listen(SignalKind::hangup())).transpose()?;
    let ignore_hangups = async move {
        if let Some(mut hangup) = hangup {
            while hangup.recv().await.is_some() {
                tracing::info!("ignored SIGHUP: settings are read only when the node starts");
            }
        }
        std::future::pending::<()>().await;
    };
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
            () = ignore_hangups => {}
        }
        tracing::info!("received a stop signal");
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use tetrarch_runtime::clock::ManualClock;

    #[tokio::test]
    async fn watchdog_ends_stop_that_hangs_early() {
        let (tasks, clock) = (Tasks::default(), Arc::new(ManualClock::default()));
        let (is_late, late) = tokio::sync::oneshot::channel();
        let watchdog = tasks.thread("watchdog", {
            let (tasks, clock, runtime) = (tasks.clone(), Arc::clone(&clock), Handle::current());
            move || {
                wait_for_late_stop(&tasks, &*clock, &runtime);
                is_late.send(()).unwrap();
            }
        });
        tasks.end_waits();
        let advance_clock = async {
            loop {
                clock.advance(STOP_MAX);
                watchdog.thread().unpark();
                tokio::task::yield_now().await;
            }
        };
        let ended = async {
            tokio::select! {
                late = late => late.unwrap(),
                () = advance_clock => {}
            }
        };
        tokio::time::timeout(Duration::from_secs(30), ended).await.unwrap();
    }
}
