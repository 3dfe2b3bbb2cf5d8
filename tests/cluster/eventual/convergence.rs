//! Eventual namespaces accept writes at every node, whatever happens to the others, and reach the
//! same rows: counters and sets are exact at every node, although nodes are killed and paused
//! meanwhile. A write whose response is lost never takes effect twice unnoticed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use reqwest::Method;
use tetrarch::client::{Client, ClientOptions, HttpVersion, WriteOptions};
use tetrarch::runtime::Env;
use tetrarch_testkit::fault_proxy::{Action, FaultProxy, Filter, Side};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::support::api::{Answer, Api};
use crate::support::cluster::{Cluster, Shape};
use crate::support::seed::seeded;
use crate::support::wait::{GIVE_UP_AFTER, wait_until};

/// The number of clients of each node.
const CLIENTS: u64 = 4;

/// The time after which a client abandons a request and repeats it.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// The writes at one node that a step of the test waits for.
const STEP_WRITES: u64 = 30;

/// The writes that each node takes in a step at most. Nothing else slows the clients while a node is
/// behind: on a busy machine it would never catch up, and its own clients would wait behind the backlog.
const STEP_WRITES_MAX: u64 = 2 * STEP_WRITES;

/// The acknowledged writes.
#[derive(Debug, Default)]
struct Done {
    adds: AtomicU64,
    at: [AtomicU64; 4],
}

/// The values of `Done::at` at which the clients of each node wait for the next step.
type Limits = [u64; 4];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: eventual namespaces on real processes"]
async fn counters_and_sets_survive_kills_and_pauses() {
    let mut rng = seeded();
    let mut cluster = Cluster::start(&Shape::default()).await;
    cluster.wait_leaders_home(1).await;
    for kind in ["counter", "set"] {
        let body = format!(r#"{{"name":"{kind}s","mode":"eventual","type":"{kind}"}}"#);
        let request =
            cluster.api.request(Method::POST, &format!("{}/v1/namespaces", cluster.url(1)));
        let request = request.header("content-type", "application/json").body(body);
        let answer = cluster.api.send(request).await.unwrap();
        assert_eq!(answer.status, 201, "{}", answer.text());
    }
    let done = Arc::new(Done::default());
    let limits = watch::Sender::new(Limits::default());
    let mut clients = JoinSet::new();
    for node in cluster.ids() {
        for client in 0..CLIENTS {
            let (api, base, done) = (cluster.api.clone(), cluster.url(node), Arc::clone(&done));
            clients.spawn(write(api, base, node, client, done, limits.subscribe()));
        }
    }
    for round in 0..tetrarch_testkit::number("TETRARCH_ROUNDS", 3) {
        progress(&done, &limits, 1).await;
        // Node 1 is a minority of one, and continues.
        cluster.pause(2);
        cluster.pause(3);
        progress(&done, &limits, 1).await;
        cluster.resume(2);
        cluster.resume(3);
        let victim = 1 + rng.u64(..3);
        cluster.kill(victim);
        progress(&done, &limits, 1 + victim % 3).await;
        cluster.restart(victim);
        cluster.wait_ready(victim).await;
        progress(&done, &limits, victim).await;
        println!("  round {round}: node {victim} was killed");
    }
    drop(limits);
    let mut elements = BTreeSet::new();
    while let Some(added) = clients.join_next().await {
        elements.extend(added.expect("a client does not panic"));
    }
    for name in ["counters", "sets"] {
        cluster.wait_converged(name).await;
    }
    let adds = done.adds.load(Ordering::Relaxed);
    for node in cluster.ids() {
        let sum = read(&cluster, node, "counters/keys/all").await.text();
        assert_eq!(sum, adds.to_string(), "the counter at node {node}");
        let set: BTreeSet<String> =
            serde_json::from_str(&read(&cluster, node, "sets/keys/all").await.text()).unwrap();
        let (set, elements) = (set.len(), set == elements);
        assert!(elements, "the set at node {node} has {set} elements, and not those added");
    }
    println!("  {adds} increments and {} elements, exact at every node", elements.len());
}

/// Adds to a counter and to a set, each until it is acknowledged, to the end of the last step. Returns the
/// elements that it has added.
async fn write(
    api: Api,
    base: String,
    node: u64,
    client: u64,
    done: Arc<Done>,
    mut limits: watch::Receiver<Limits>,
) -> BTreeSet<String> {
    let mut elements = BTreeSet::new();
    let mut turn = 0_u64;
    let node_index = usize::try_from(node).unwrap();
    let count = &done.at[node_index];
    let may_write = |limits: &Limits| count.load(Ordering::Relaxed) < limits[node_index];
    while limits.wait_for(may_write).await.is_ok() {
        turn += 1;
        let name = format!("{node}-{client}-{turn}");
        let add = r#"{"add":1}"#.to_owned();
        until_done(&api, &base, "counters", &name, add).await;
        done.adds.fetch_add(1, Ordering::Relaxed);
        if turn.is_multiple_of(5) {
            let add = format!(r#"{{"set_add":["{name}"]}}"#);
            until_done(&api, &base, "sets", &name, add).await;
            elements.insert(name);
        }
        count.fetch_add(1, Ordering::Relaxed);
    }
    elements
}

/// At one node only: a replica does not know the idempotency keys of another one.
async fn until_done(api: &Api, base: &str, space: &str, once: &str, op: String) {
    let what = format!("{base} takes {op}");
    let request = api
        .request(Method::PATCH, &format!("{base}/v1/ns/{space}/keys/all"))
        .header("content-type", "application/kv-op+json")
        .header("idempotency-key", once)
        .timeout(REQUEST_TIMEOUT)
        .body(op);
    // The closure owns what it uses: otherwise the compiler cannot tell that the task is `Send`.
    let api = api.clone();
    wait_until(&what, async move || match api.send(request.try_clone().unwrap()).await {
        Ok(answer) if answer.status < 300 => Ok(()),
        // The namespace is not here yet, or the node is overloaded or starting.
        Ok(answer) if answer.status == 404 || answer.status >= 500 => Err(answer.text()),
        Ok(answer) => panic!("{}: {}", answer.status, answer.text()),
        Err(no_response) => Err(format!("{no_response:?}")),
    })
    .await;
}

/// Begins a step: lets the clients of all nodes write, and waits for those of one node.
async fn progress(done: &Done, limits: &watch::Sender<Limits>, node: u64) {
    let count = &done.at[usize::try_from(node).unwrap()];
    let goal = count.load(Ordering::Relaxed) + STEP_WRITES;
    limits.send_replace(
        done.at.each_ref().map(|count| count.load(Ordering::Relaxed) + STEP_WRITES_MAX),
    );
    wait_until(&format!("{STEP_WRITES} more writes are made at node {node}"), async || {
        let made = count.load(Ordering::Relaxed);
        if made >= goal { Ok(()) } else { Err(format!("{made} of {goal}")) }
    })
    .await;
}

async fn read(cluster: &Cluster, node: u64, path: &str) -> Answer {
    let answer = cluster.api.get_path(&cluster.url(node), &format!("/v1/ns/{path}")).await.unwrap();
    assert_eq!(answer.status, 200, "{}", answer.text());
    answer
}

/// Closes the first connection of a proxy in place of its response.
struct LostResponse {
    is_first: bool,
}

impl Filter for LostResponse {
    async fn filter(&mut self, from: Side, chunk: Vec<u8>) -> Action {
        if self.is_first && from == Side::Server { Action::Close } else { Action::Forward(chunk) }
    }
}

async fn lose_first_response(node: String) -> FaultProxy {
    let mut is_first = true;
    let route = move |_| (node.clone(), LostResponse { is_first: std::mem::take(&mut is_first) });
    FaultProxy::start(route).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn write_that_is_retried_at_another_node_takes_effect_once() {
    let cluster = Cluster::start(&Shape::default()).await;
    cluster.wait_leaders_home(1).await;
    let client = |endpoints: Vec<String>| {
        let options = ClientOptions { endpoints, timeout: GIVE_UP_AFTER, pinned: true };
        Client::new(options, &Env::system()).unwrap().with_http_version(HttpVersion::Http1)
    };
    // Node 2 gets the writes of node 1 only on request.
    let links = r#"[{"from":1,"to":2,"mode":"manual"},{"from":2,"to":1},{"from":1,"to":3}]"#;
    let body =
        format!(r#"{{"name":"e","mode":"eventual","type":"map","topology":{{"links":{links}}}}}"#);
    let request = cluster.api.request(Method::POST, &format!("{}/v1/namespaces", cluster.url(1)));
    let created = cluster.api.send(request.body(body)).await.unwrap();
    assert_eq!(created.status, 201, "{}", created.text());
    let nodes = [1, 2].map(|node| client(vec![cluster.url(node)]));
    for node in &nodes {
        node.put("e", b"ready", "{}".into()).await.unwrap();
    }
    let (mut proxies, (report, reports)) = (Vec::new(), std::sync::mpsc::channel());
    let mut failing_over = async || {
        let proxy = lose_first_response(cluster.node(1).address()).await;
        let (first, report) = (proxy.url(), report.clone());
        proxies.push(proxy);
        client(vec![first, cluster.url(2)])
            .on_possible_duplicate(move |write| report.send(write.receipt.clone()).unwrap())
    };

    let (media_type, add) = ("application/kv-op+json", r#"{"fields":{"n":{"add":1}}}"#);
    let options = WriteOptions::default();
    let added =
        failing_over().await.patch_as("e", b"sum", media_type, add, &options).await.unwrap();
    assert_eq!((added.replayed, added.place.served_by), (false, Some(2)));
    let put = failing_over().await.put("e", b"put", r#"{"a":1}"#.into()).await.unwrap();
    assert_eq!((put.replayed, put.place.served_by), (false, Some(2)));
    let receipts = [added.receipt.unwrap(), put.receipt.unwrap()];
    assert_eq!(reports.try_iter().collect::<Vec<_>>(), receipts);

    nodes[1].ask_pass("e", 1).await.unwrap();
    for (id, node) in (1..).zip(&nodes) {
        wait_until("the node names both writes, and counts the addition once", async || {
            let found = node.duplicates("e", b"", None, None).await.unwrap().duplicates;
            let later: Vec<&String> = found.iter().map(|one| &one.receipts[1]).collect();
            let sum = read(&cluster, id, "e/keys/sum").await.text();
            let is_right = later.into_iter().eq(&receipts) && sum == r#"{"n":1}"#;
            if is_right { Ok(()) } else { Err(format!("{found:?}: {sum}")) }
        })
        .await;
    }
}
