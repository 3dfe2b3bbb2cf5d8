//! Two clusters with a bridge between them accept writes at every node and reach the same rows,
//! although one cluster and the bridge are stopped and started again meanwhile.

use std::collections::BTreeSet;
use std::process::Stdio;

use reqwest::Method;
use serde_json::Value;
use tetrarch_testkit::process::Process;

use crate::support::cluster::{Cluster, Shape};
use crate::support::command::tetrarch;
use crate::support::node::binary;
use crate::support::wait::wait_until;

const SPACES: [&str; 2] = ["counters", "sets"];

/// Starts the process of a bridge.
fn start_bridge(space: &str, one: &Cluster, other: &Cluster) -> Process {
    let child = binary()
        .args(["ns", "bridge", space, "--interval", "200ms", "--timeout", "2s"])
        .args(["--endpoint", &one.all_urls().join(",")])
        .args(["--to", &other.all_urls().join(",")])
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("the binary under test can be started");
    child.into()
}

/// The expected result of all writes.
#[derive(Default)]
struct Done {
    sum: u64,
    elements: BTreeSet<String>,
}

impl Done {
    /// Writes some values at every node.
    async fn write(&mut self, cluster: &Cluster, name: &str) {
        for node in cluster.ids() {
            for turn in 0..8 {
                change(cluster, node, "counters", r#"{"add":1}"#).await;
                self.sum += 1;
                if turn % 2 == 0 {
                    let element = format!("{name}-{node}-{turn}");
                    change(cluster, node, "sets", &format!(r#"{{"set_add":["{element}"]}}"#)).await;
                    self.elements.insert(element);
                }
            }
        }
    }

    /// Removes an element that the other cluster has added.
    async fn remove(&mut self, cluster: &Cluster, element: &str) {
        assert!(self.elements.remove(element), "{element} was never there");
        change(cluster, 2, "sets", &format!(r#"{{"set_remove":["{element}"]}}"#)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bridged_clusters_converge_despite_a_restart() {
    // Eventual namespaces use no data group.
    let shape = Shape { groups: Some(1), ..Shape::default() };
    let one = Cluster::start(&shape).await;
    let mut other = Cluster::start(&shape).await;
    for cluster in [&one, &other] {
        for space in SPACES {
            let kind = space.trim_end_matches('s');
            let body = format!(r#"{{"name":"{space}","mode":"eventual","type":"{kind}"}}"#);
            create(cluster, body).await;
        }
    }
    let mut done = Done::default();
    done.write(&other, "early").await;
    let mut bridges = SPACES.map(|space| start_bridge(space, &one, &other));
    done.write(&one, "a").await;
    done.write(&other, "b").await;
    equal(&one, &other).await;
    done.remove(&one, "early-1-0").await;
    other.terminate_all().await;
    done.write(&one, "alone").await;
    bridges[0] = start_bridge(SPACES[0], &one, &other);
    other.restart_all();
    other.wait_all_ready().await;
    done.write(&other, "back").await;
    done.remove(&other, "a-3-2").await;
    equal(&one, &other).await;
    for cluster in [&one, &other] {
        for node in cluster.ids() {
            assert_eq!(read(cluster, node, "counters").await, done.sum.to_string());
            let set: BTreeSet<String> =
                serde_json::from_str(&read(cluster, node, "sets").await).unwrap();
            assert_eq!(set, done.elements, "at node {node}");
        }
    }
    for bridge in &mut bridges {
        assert!(bridge.ended().is_none(), "a bridge goes on until it is stopped");
    }
    drop(bridges);
    done.write(&one, "by file").await;
    by_file(&one, &other).await;
    assert_eq!(read(&other, 1, "counters").await, done.sum.to_string());
    println!("  {} increments, {} elements, the same everywhere", done.sum, done.elements.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_namespace_keeps_its_topology_and_doubles_nothing() {
    let shape = Shape { groups: Some(1), ..Shape::one_node() };
    let (one, other) = tokio::join!(Cluster::start(&shape), Cluster::start(&shape));
    let run = async |cluster: &Cluster, args: &[&str]| {
        let ran = tetrarch(&[args, &["--endpoint", &cluster.url(1)]].concat()).await;
        assert!(ran.success, "{args:?}: {ran:?}");
        ran
    };
    for (cluster, op) in [(&one, r#"{"add":100}"#), (&other, r#"{"add":10}"#)] {
        let body = r#"{"name":"stock","mode":"eventual","type":"counter","topology":{"hub":1}}"#;
        create(cluster, body.to_owned()).await;
        change(cluster, 1, "stock", op).await;
    }
    let (dir, to) = (tempfile::tempdir().unwrap(), other.url(1));
    let (place, bridge) =
        (dir.path().to_str().unwrap(), ["ns", "bridge", "stock", "--once", "--to", &to]);
    run(&one, &bridge).await;
    run(&one, &["backup", "create", place]).await;
    change(&one, 1, "stock", r#"{"add":1}"#).await;
    run(&one, &bridge).await;
    run(&one, &["ns", "delete", "stock", "--yes"]).await;
    run(&one, &["backup", "restore", "--ns", "stock", place]).await;
    change(&one, 1, "stock", r#"{"add":1000}"#).await;
    run(&one, &bridge).await;
    assert_eq!([read(&one, 1, "stock").await, read(&other, 1, "stock").await], ["1111", "1111"]);

    let settings = one.api.get_path(&one.url(1), "/v1/namespaces/stock").await.unwrap().text();
    assert!(settings.contains(r#""topology":{"hub":1}"#), "{settings}");
    let ran = run(&other, &["backup", "restore", "--ns", "stock=moved", place]).await;
    assert!(ran.stderr.contains(r#"ns set moved --topology '{"hub":1}'"#), "{ran:?}");

    run(&one, &["ns", "switch", "stock", "--to", "linearizable", "--wait"]).await;
    run(&one, &["ns", "switch", "stock", "--to", "eventual", "--type", "counter", "--wait"]).await;
    let ran = tetrarch(&[&bridge[..], &["--endpoint", &one.url(1)]].concat()).await;
    assert!(!ran.success && ran.stderr.contains("in a mode switch"), "{ran:?}");
    assert_eq!([read(&one, 1, "stock").await, read(&other, 1, "stock").await], ["1111", "1111"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn bridges_and_export_files_keep_the_lengths_of_ttls() {
    let shape = Shape { groups: Some(1), ..Shape::one_node() };
    let (one, other) = tokio::join!(Cluster::start(&shape), Cluster::start(&shape));
    let run = async |cluster: &Cluster, args: &[&str]| {
        let ran = tetrarch(&[args, &["--endpoint", &cluster.url(1)]].concat()).await;
        assert!(ran.success, "{args:?}: {ran:?}");
        ran
    };
    let eventual = |name: &str| format!(r#"{{"name":"{name}","mode":"eventual","type":"lww"}}"#);
    create(&one, eventual("sessions")).await;
    let url = format!("{}/v1/ns/sessions/keys/a?ttl=10m/1h", one.url(1));
    let put = one.api.send(one.api.request(Method::PUT, &url).body("v")).await.unwrap();
    assert!(put.status < 300, "{}", put.text());

    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("sessions.copy");
    let file = file.to_str().unwrap();
    let endpoint = one.url(1);
    let old_format = ["ns", "export", "sessions", file, "--old-format", "--endpoint", &endpoint];
    let refused = tetrarch(&old_format).await;
    assert!(!refused.success && refused.stderr.contains("omit it"), "{refused:?}");
    create(&other, eventual("by-file")).await;
    run(&one, &["ns", "export", "sessions", file]).await;
    run(&other, &["ns", "import", "by-file", file]).await;
    create(&other, eventual("sessions")).await;
    run(&one, &["ns", "bridge", "sessions", "--once", "--to", &other.url(1)]).await;

    for name in ["sessions", "by-file"] {
        run(&other, &["ns", "switch", name, "--to", "linearizable", "--wait"]).await;
        let path = format!("/v1/ns/{name}/keys?deadlines=1");
        let page = other.api.get_path(&other.url(1), &path).await.unwrap().text();
        assert!(page.contains(r#""ttl_ms":3600000"#), "{name}: {page}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn addition_at_two_clusters_counts_once_after_plain_exports() {
    let shape = Shape { groups: Some(1), ..Shape::one_node() };
    let (one, other) = tokio::join!(Cluster::start(&shape), Cluster::start(&shape));
    // Neither `ack` nor an escape makes it another request.
    for (cluster, path) in [(&one, "hits/keys/all?ack=1"), (&other, "hits/keys/%61ll")] {
        create(cluster, r#"{"name":"hits","mode":"eventual","type":"counter"}"#.to_owned()).await;
        change_with_key(cluster, 1, path, r#"{"add":5}"#, "retried").await;
    }
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("hits.copy");
    let file = file.to_str().unwrap();
    for (from, to) in [(&one, &other), (&other, &one)] {
        for (command, cluster) in [("export", from), ("import", to)] {
            let ran = tetrarch(&["ns", command, "hits", file, "--endpoint", &cluster.url(1)]).await;
            assert!(ran.success, "{ran:?}");
        }
        assert_eq!(read(to, 1, "hits").await, "5");
    }
}

/// Transfers the missing changes of the counters from one cluster to the other in a file.
async fn by_file(from: &Cluster, to: &Cluster) {
    let url = from.url(2);
    from.wait_converged("counters").await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("counters.copy");
    let mut export = binary();
    export.args(["ns", "export", "counters", "--endpoint", &url, "--since-of", &to.url(1)]);
    assert!(export.arg(&file).status().unwrap().success());
    for _again in 0..2 {
        let mut import = binary();
        import.args(["ns", "import", "counters", "--endpoint", &to.url(1)]).stdout(Stdio::null());
        assert!(import.arg(&file).status().unwrap().success());
    }
}

pub(crate) async fn create(cluster: &Cluster, body: String) {
    wait_until("the namespace is made", async || {
        let url = format!("{}/v1/namespaces", cluster.url(1));
        let request = cluster.api.request(Method::POST, &url);
        let request = request.header("content-type", "application/json").body(body.clone());
        match cluster.api.send(request).await {
            Ok(answer) if answer.status < 300 => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
}

/// Executes one write once.
pub(crate) async fn change(cluster: &Cluster, node: u64, space: &str, op: &str) {
    static NEXT: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(0);
    let once = NEXT.fetch_add(1, std::sync::atomic::Ordering::Relaxed).to_string();
    change_with_key(cluster, node, &format!("{space}/keys/all"), op, &once).await;
}

async fn change_with_key(cluster: &Cluster, node: u64, path: &str, op: &str, once: &str) {
    wait_until("a write is made", async || {
        let url = format!("{}/v1/ns/{path}", cluster.url(node));
        let request = cluster
            .api
            .request(Method::PATCH, &url)
            .header("content-type", "application/kv-op+json")
            .header("idempotency-key", once)
            .body(op.to_owned());
        match cluster.api.send(request).await {
            Ok(answer) if answer.status < 300 => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
}

pub(crate) async fn read(cluster: &Cluster, node: u64, space: &str) -> String {
    let path = format!("/v1/ns/{space}/keys/all");
    let answer = cluster.api.get_path(&cluster.url(node), &path).await.unwrap();
    assert_eq!(answer.status, 200, "{}", answer.text());
    answer.text()
}

/// Waits until all nodes of both clusters have received the same operations and have the same rows.
async fn equal(one: &Cluster, other: &Cluster) {
    for space in SPACES {
        wait_until("both clusters have the same", async || {
            let mut states = BTreeSet::new();
            for cluster in [one, other] {
                let path = format!("/v1/ns/{space}/convergence");
                let answer = cluster.api.get_path(&cluster.url(1), &path).await;
                let answer = answer.map_err(|no_response| format!("{no_response:?}"))?;
                let found: Value = serde_json::from_slice(&answer.body)
                    .map_err(|error| format!("{error}: {}", answer.text()))?;
                assert_ne!(found["state"], "diverged", "{found}");
                for member in found["members"].as_array().ok_or_else(|| answer.text())? {
                    states.insert((member["vector"].to_string(), member["digest"].to_string()));
                }
            }
            match states.len() {
                1 => Ok(()),
                _ => Err(format!("{states:?}")),
            }
        })
        .await;
    }
}
