//! Tests that faults take effect on a real cluster, and that the cluster recovers.
//!
//! The short tests need neither root nor a C compiler. The tests of the nemesis are long tests: each
//! runs a plan until its faults were in force. Relies on: [`prerequisites`].

use std::time::Duration;

use tetrarch_testkit::disk::Disk;
use tetrarch_testkit::tools::require_tool;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::*;
use crate::checker::access::AccessProbes;
use crate::checker::verdict::Validity;
use crate::clock::Clock;
use crate::history::{History, Process, Recorder, Value};
use crate::nemesis::{Deadline, Goal, Timing, parse};

/// Far longer than two elections.
const SOON: Duration = Duration::from_secs(60);
/// The length of the first period of a plan.
const INTERVAL: Duration = Duration::from_secs(2);
/// The time limit for a plan whose faults do not take effect.
const TIME_LIMIT: Duration = Duration::from_secs(300);

/// The maximum number of concurrent clusters: each has three busy processes.
static CLUSTERS: Semaphore = Semaphore::const_new(3);

/// Returns the options of a cluster that supports a plan; `None` if a prerequisite is missing.
fn options(dir: &tempfile::TempDir, backend: Backend, spec: &str) -> Option<ClusterOptions> {
    let (binary, requirements) = (prerequisites::server()?, parse(spec).unwrap().requirements());
    let is_supported = (!requirements.own_disks || Disk::require_support().is_some())
        && (!requirements.shim || require_tool("gcc", "gcc").is_some())
        && (backend == Backend::Proxy || prerequisites::namespaces().is_some());
    is_supported.then(|| ClusterOptions {
        etcd_namespace: None,
        binary,
        older_binary: None,
        nodes: 3,
        dir: dir.path().to_owned(),
        backend,
        flags: vec!["--groups".into(), "4".into()],
        environment: Vec::new(),
        link_delay: Duration::ZERO,
        own_disks: requirements.own_disks,
        shim: requirements.shim,
        shim_if_possible: false,
        grows: requirements.more_nodes,
        secure: false,
    })
}

/// Starts a cluster, which must have all that its options ask for.
async fn start_cluster(options: ClusterOptions) -> Arc<Cluster> {
    let cluster = Cluster::start(options).await.unwrap_or_else(|error| panic!("{error}"));
    assert!(cluster.missing().is_empty(), "the setup failed: {:?}", cluster.missing());
    cluster
}

async fn eventually(what: &str, mut is_so: impl AsyncFnMut() -> bool) {
    let seen = async {
        while !is_so().await {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(SOON, seen).await.unwrap_or_else(|_| panic!("never: {what}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn isolated_node_leads_nothing_until_healed() {
    let _permit = CLUSTERS.acquire().await.unwrap();
    let dir = tempfile::TempDir::with_prefix("jepsen-").unwrap();
    let Some(options) = options(&dir, Backend::Proxy, "none") else { return };
    let cluster = start_cluster(options).await;
    eventually("node 2 leads", async || {
        cluster.leaders().await.values().any(|leader| *leader == 2)
    })
    .await;
    for other in [1, 3] {
        cluster.set_block(2, other, LinkBlock::Stall);
        cluster.set_block(other, 2, LinkBlock::Stall);
    }
    eventually("the others lead what node 2 led", async || {
        let leaders = cluster.leaders().await;
        !leaders.is_empty() && leaders.values().all(|leader| *leader != 2)
    })
    .await;
    let url = cluster.urls().url(2).unwrap();
    eventually("node 2 knows that it is alone", async || {
        cluster.status_client.ready(&url).await.is_err()
    })
    .await;
    assert!(cluster.link_counts(1, 2).withheld > 0);
    cluster.heal().await.unwrap();
    eventually("node 2 leads again", async || {
        cluster.leaders().await.values().any(|leader| *leader == 2)
    })
    .await;
    cluster.stop().await;
    assert!(!cluster.runs(1).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn secure_cluster_requires_tls_and_a_token() {
    let _permit = CLUSTERS.acquire().await.unwrap();
    let dir = tempfile::TempDir::with_prefix("jepsen-").unwrap();
    let Some(options) = options(&dir, Backend::Proxy, "join") else { return };
    let cluster = start_cluster(ClusterOptions { secure: true, ..options }).await;
    let new = cluster.add_node().await.unwrap();
    assert_eq!(cluster.nodes(), [1, 2, 3, new]);
    let credentials = cluster.credentials().unwrap();
    let access = AccessProbes::start(cluster.urls(), credentials).unwrap().stop().await;
    let verdict = access.verdict(&History::default());
    assert_eq!(verdict.validity, Validity::Valid, "{}", verdict.reason);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: lets a sync fail; needs root"]
async fn failed_node_is_restarted_and_killed_one_is_not() {
    let _permit = CLUSTERS.acquire().await.unwrap();
    let dir = tempfile::TempDir::with_prefix("jepsen-").unwrap();
    let Some(options) = options(&dir, Backend::Proxy, "disk:sync-error") else { return };
    let cluster = start_cluster(options).await;
    let fault =
        DiskFault { sync_fails_ppm: 1_000_000, sync_fails_left: -1, ..DiskFault::default() };
    cluster.set_disk(2, fault).await.unwrap();
    tokio::select! {
        () = eventually("node 2 ends", async || !cluster.runs(2).await) => {}
        () = load(cluster.urls().all().into_values().collect()) => {}
    }
    cluster.set_disk(2, DiskFault::default()).await.unwrap();
    // The plan examines the nodes in the order of their numbers.
    cluster.kill(1).await.unwrap();
    let (plan, recorder) = (parse("none").unwrap(), Recorder::new(Clock::default()));
    let mut rng = fastrand::Rng::with_seed(tetrarch_testkit::seed());
    let timing = Timing { interval: INTERVAL, until: Deadline::after(TIME_LIMIT), goal: None };
    tokio::select! {
        () = eventually("node 2 runs again", async || cluster.runs(2).await) => {}
        ended = plan.run(&cluster, &recorder, &mut rng, &timing) => panic!("the plan ended: {ended:?}"),
    }
    assert!(!cluster.runs(1).await);
    cluster.stop().await;
}

/// Runs a plan on three nodes under a low load until each of these events was `installed` as often
/// as it is listed, and checks that the cluster is healed then.
async fn run_plan(backend: Backend, spec: &str, events: &[&str]) {
    let _permit = CLUSTERS.acquire().await.unwrap();
    let dir = tempfile::TempDir::with_prefix("jepsen-").unwrap();
    let Some(options) = options(&dir, backend, spec) else { return };
    let (plan, cluster) = (parse(spec).unwrap(), start_cluster(options).await);
    let recorder = Recorder::new(Clock::default());
    let mut rng = fastrand::Rng::with_seed(tetrarch_testkit::seed());
    let listed = |f: &str| events.iter().filter(|event| **event == f).count();
    let goal: Goal<'_> = &|history| events.iter().all(|f| installed(history, f) >= listed(f));
    let timing =
        Timing { interval: INTERVAL, until: Deadline::after(TIME_LIMIT), goal: Some(goal) };
    let healed = tokio::select! {
        healed = plan.run(&cluster, &recorder, &mut rng, &timing) => healed,
        () = load(cluster.urls().all().into_values().collect()) => Ok(()),
    };
    let history = recorder.take();
    print(&history);
    if let Err(error) = healed {
        panic!("{error}; logs are in {}", dir.keep().display());
    }
    cluster.stop().await;
    assert!(goal(&history), "not all of {events:?} took effect within {TIME_LIMIT:?}");
    assert_eq!(installed(&history, "heal"), 1);
    assert!(history.events.iter().all(|event| event.process == Process::Nemesis));
}

fn print(history: &History) {
    for event in history.nemesis() {
        let millis = event.time / 1_000_000;
        println!("{millis:>6} ms {} {} {:?}", event.f, event.value, event.extra);
    }
}

/// Writes at all nodes for ever.
async fn load(urls: Vec<String>) {
    let http = reqwest::Client::builder().no_proxy().build().unwrap();
    let writing = urls.iter().zip(0..).map(async |(url, writer)| {
        for write in 0..=u64::MAX {
            let url = format!("{url}/v1/ns/default/keys/k{}-{}", writer, write % 50);
            let put = http.put(url).body(vec![b'v'; 500]).timeout(Duration::from_secs(1));
            if put.send().await.is_err() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    });
    futures_util::future::join_all(writing).await;
}

fn installed(history: &History, f: &str) -> usize {
    let installed = Value::Keyword("installed".into());
    let is_there = |event: &&crate::history::Event| event.extra.get("effect") == Some(&installed);
    history.nemesis().filter(|event| event.f == f).filter(is_there).count()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: combines faults of links and processes"]
async fn combined_faults_end_healed() {
    let events = [
        "start-partition",
        "start-kill",
        "start-pause",
        "start-packet",
        "start-restarts",
        "start-transfer",
    ];
    run_plan(Backend::Proxy, "partition,kill,pause,packet,restarts,transfer", &events).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: cuts the power of nodes; needs root"]
async fn cluster_recovers_from_power_cuts() {
    let events = ["power", "power"];
    run_plan(Backend::Proxy, "power:all,power:one", &events).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: lets syncs fail and moves clocks; needs root"]
async fn cluster_recovers_from_disk_and_clock_faults() {
    let events = ["start-disk", "start-disk", "start-clock"];
    run_plan(Backend::Proxy, "disk:sync-error,disk:slow-sync,clock:5s", &events).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: stalls threads of all nodes"]
async fn cluster_recovers_from_stalled_threads() {
    let events = ["start-slow"];
    run_plan(Backend::Proxy, "slow:all", &events).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: flips a bit in a file of a node"]
async fn damaged_node_is_replaced() {
    let events = ["start-files"];
    run_plan(Backend::Proxy, "files:flip", &events).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: replaces a node that lost its disk"]
async fn node_without_disk_is_replaced() {
    let events = ["replace"];
    run_plan(Backend::Proxy, "replace:lost", &events).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: adds and removes a node"]
async fn nodes_join_and_leave() {
    let events = ["start-join", "start-leave"];
    run_plan(Backend::Proxy, "join,leave", &events).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: replaces a node that runs"]
async fn running_node_is_replaced() {
    let events = ["start-replace"];
    run_plan(Backend::Proxy, "replace:living", &events).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: drops, duplicates and reorders packets; needs root"]
async fn cluster_recovers_from_packet_faults() {
    let events = ["start-partition", "start-packet", "start-packet", "start-packet"];
    run_plan(
        Backend::Namespaces,
        "partition:one,packet:reorder,packet:duplicate,packet:loss",
        &events,
    )
    .await;
}
