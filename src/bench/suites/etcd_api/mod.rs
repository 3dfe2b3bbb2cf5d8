//! Gives etcd and Tetrarch the same gRPC loads, in turn.
//!
//! Promises: only one cluster runs at a time, with three nodes and default settings. The client is the same, and
//! spreads its callers evenly over all nodes.

mod loads;

use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::try_join_all;
use serde::Serialize;

use self::loads::Loads;
use super::etcd::clusters::{EtcdApi, GROUPS, StoreCluster, options};
use super::etcd::members::{EtcdCluster, check_program};
use super::etcd::table::Spread;
use crate::progress::{Progress, ProgressEvent};
use crate::resource_usage;
use crate::results::{Build, Machine};
use crate::test_cluster::{TestCluster, TestClusterOptions, free_addresses};
use tetrarch_etcd_client::EtcdClient;
use tetrarch_runtime::{Env, boxed};
use tetrarch_wire::NamespaceCreate;

const NODES: u64 = 3;
const CONNECTIONS: usize = 12;
/// How much longer than their durations the loads of one store may take.
const OVERRUN_MAX: Duration = Duration::from_secs(300);
const LOADS: [&str; 4] =
    ["Put, 128 B", "Range, one key", "update Txn, 2 KiB", "events to 1,000 watchers"];

/// The settings of a comparison.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The program of etcd.
    pub etcd: PathBuf,
    /// The layouts with which Tetrarch is measured.
    pub layouts: Vec<String>,
    /// How often each store is measured.
    pub rounds: usize,
    /// The duration of each load.
    pub duration: Duration,
    /// The directory of the nodes.
    pub root: PathBuf,
}

/// The results of one load with one layout.
#[derive(Clone, Debug, Serialize)]
pub struct ApiRow {
    /// The load.
    pub load: &'static str,
    /// The layout.
    pub layout: String,
    /// Tetrarch's successes a second.
    pub ours: Spread,
    /// Those of etcd.
    pub peer: Spread,
    /// Their ratios, round by round.
    pub ratio: Spread,
}

/// The results of a comparison.
#[derive(Clone, Debug, Serialize)]
pub struct ApiReport {
    /// The machine.
    pub machine: Machine,
    /// The build of Tetrarch.
    pub build: Build,
    /// The version of etcd.
    pub peer: String,
    /// The figures.
    pub rows: Vec<ApiRow>,
}

/// Measures the stores.
///
/// # Errors
///
/// When a store does not start, a call fails, or a result is wrong.
#[boxed]
pub async fn measure(
    settings: &Settings,
    env: &Env,
    progress: &dyn Progress,
) -> Result<ApiReport, String> {
    check_program(&settings.etcd).await?;
    let (mut theirs, mut ours, mut peer) =
        (Vec::new(), vec![Vec::new(); settings.layouts.len()], String::new());
    for round in 1..=settings.rounds {
        progress.on_event(ProgressEvent::Step(format!("round {round}: etcd")));
        let cluster = EtcdCluster::start(
            &settings.etcd,
            NODES,
            settings.root.join("etcd"),
            EtcdApi::Grpc,
            env,
        )
        .await?;
        let figures = run_loads(&cluster.urls, settings.duration, env).await;
        peer.clone_from(&cluster.version);
        Box::new(cluster).stop().await;
        theirs.push(figures.map_err(|why| format!("etcd: {why}"))?);
        for (layout, ours) in settings.layouts.iter().zip(&mut ours) {
            progress
                .on_event(ProgressEvent::Step(format!("round {round}: tetrarch, layout {layout}")));
            ours.push(
                measure_ours(settings, layout, env)
                    .await
                    .map_err(|why| format!("tetrarch: {why}"))?,
            );
        }
    }
    let mut rows = Vec::new();
    for (layout, ours) in settings.layouts.iter().zip(&ours) {
        for (at, load) in LOADS.into_iter().enumerate() {
            let column = |rounds: &[[f64; 4]]| {
                rounds.iter().map(|all| all.get(at).copied()).collect::<Vec<_>>()
            };
            let (ours, peer) = (column(ours), column(&theirs));
            let ratio = Spread::of(
                ours.iter().zip(&peer).map(|(ours, peer)| Some((*ours)? / (*peer)?)).collect(),
            );
            rows.push(ApiRow {
                load,
                layout: layout.clone(),
                ours: Spread::of(ours),
                peer: Spread::of(peer),
                ratio,
            });
        }
    }
    Ok(ApiReport {
        machine: resource_usage::machine(&settings.root),
        build: resource_usage::build(),
        peer,
        rows,
    })
}

async fn measure_ours(settings: &Settings, layout: &str, env: &Env) -> Result<[f64; 4], String> {
    let addresses = free_addresses(NODES).map_err(|error| format!("no port is free: {error}"))?;
    let flags: Vec<String> =
        addresses.iter().map(|address| format!("--etcd-listen=bench={address}")).collect();
    let options = TestClusterOptions {
        nodes: NODES,
        groups: None,
        ..options(settings.root.join("tetrarch"), GROUPS)
    };
    let cluster = TestCluster::start_with(options, &flags, None, env)
        .await
        .map_err(|error| error.to_string())?;
    let figures = async {
        let namespace = NamespaceCreate {
            name: "bench".to_owned(),
            layout: Some(layout.to_owned()),
            ..NamespaceCreate::default()
        };
        let client = cluster.clients().first().cloned().ok_or("the cluster has no node")?;
        client.create_namespace(&namespace).await.map_err(|error| error.to_string())?;
        let urls: Vec<String> =
            addresses.iter().map(|address| format!("http://{address}")).collect();
        run_loads(&urls, settings.duration, env).await
    };
    let figures = figures.await;
    cluster.stop().await;
    figures
}

async fn run_loads(urls: &[String], duration: Duration, env: &Env) -> Result<[f64; 4], String> {
    let connections =
        urls.iter().cycle().take(CONNECTIONS).map(|url| EtcdClient::connect(url, None, env));
    let connections = &try_join_all(connections).await.map_err(|status| status.to_string())?;
    let (warm_up, loads) = (
        Loads { connections, duration: Duration::ZERO, env },
        Loads { connections, duration, env },
    );
    let all = async {
        warm_up.put().await?;
        Ok([loads.put().await?, loads.range().await?, loads.update().await?, loads.events().await?])
    };
    tokio::time::timeout(4 * duration + OVERRUN_MAX, all)
        .await
        .map_err(|_elapsed| "a load does not end")?
}
