//! Copied disks harm neither the original cluster nor its backups, and the advice for them works.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;
use tempfile::TempDir;
use tetrarch::runtime::Env;
use tetrarch::wire::NodeView;
use tetrarch_backup::{Archive, Archived, CutPolicy, Location, Repository, Source};
use tetrarch_testkit::ports;

use crate::keys::transactions::{client, run};
use crate::packages::kubernetes::recover_args;
use crate::recovery::forgetful::copy;
use crate::released::archive::{archives, unpack};
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::tetrarch;
use crate::support::node::Node;
use crate::support::wait::wait_until;

const MADE: &str = "made a scheduled backup";

/// Copies the directory of a stopped node.
fn snapshot(cluster: &Cluster, id: u64, root: &Path) -> PathBuf {
    let to = root.join(format!("old-{}", id - 1));
    copy(&cluster.node(id).data_dir, &to);
    to
}

/// Waits until a JSON document of a node has a text.
async fn shows(cluster: &Cluster, id: u64, document: &str, text: &str) {
    wait_until(text, async || {
        let answer =
            cluster.api.get_path(&cluster.url(id), &format!("/v1/cluster/{document}")).await;
        let found = answer.map_err(|error| format!("{error:?}"))?.text();
        found.contains(text).then_some(()).ok_or(found)
    })
    .await;
}

async fn logs(node: &Node, text: &str, times: usize) {
    wait_until(text, async || {
        (node.count_in_log(text) >= times).then_some(()).ok_or_else(|| node.tail())
    })
    .await;
}

async fn listed(place: &str) -> Value {
    serde_json::from_str(&tetrarch(&["backup", "list", "--json", place]).await.stdout).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_is_refused_and_a_refusal_can_be_undone() {
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    let mut cluster = Cluster::start(&Shape { groups: Some(1), ..Shape::default() }).await;
    cluster.kill(3);
    let dir = snapshot(&cluster, 3, root.path());
    cluster.restart(3);
    cluster.wait_ready(3).await;
    let mut second = Node::new(3, ports::free(1)[0], &dir, root.path(), &[]);
    second.start();
    assert!(
        !second.wait_exit().await.success() && second.log().contains("is an old copy"),
        "{}",
        second.tail()
    );
    shows(&cluster, 1, "overview", "A second process with the id of node 3").await;

    // Release 0.4.0 left such a record in the originals.
    cluster.terminate(3).await;
    let original = cluster.node(3).data_dir.clone();
    fs::copy(dir.join("identity"), original.join("identity")).unwrap();
    cluster.restart(3);
    cluster.node_mut(3).wait_exit().await;
    logs(cluster.node(3), "tetrarch readmit", 1).await;
    for dir in [&dir, &original] {
        run(&["readmit", dir.to_str().unwrap()]).await;
    }
    second.start();
    second.wait_exit().await;
    assert_eq!(second.count_in_log("refused this node"), 2, "{}", second.tail());
    cluster.restart(3);
    cluster.wait_ready(3).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: the simulator has `scenarios::copies`"]
async fn snapshots_of_different_times_are_recovered_as_advised() {
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    let mut cluster = Cluster::start(&Shape::default()).await;
    let mut snapshots = BTreeMap::new();
    for id in cluster.ids() {
        cluster.wait_leaders_home(id).await;
        cluster.api.put_surely(&cluster.url(id), b"k", id.to_string().into()).await;
        cluster.terminate(id).await;
        snapshots.insert(id, snapshot(&cluster, id, root.path()));
        cluster.restart(id);
        cluster.wait_ready(id).await;
    }
    cluster.kill_all();
    for (id, dir) in snapshots.into_iter().rev() {
        cluster.node_mut(id).data_dir = dir;
        cluster.restart(id);
        if id < 3 {
            cluster.node_mut(id).wait_exit().await;
            logs(cluster.node(id), "`tetrarch recover --from", 1).await;
            shows(&cluster, 3, "overview", &format!("Node {id} is refused")).await;
        }
    }
    shows(&cluster, 3, "overview", "tetrarch recover --from DIR_OF_NODE_1 --from").await;

    // As on Kubernetes: the job, the first pod with its old settings, and the others with new ids.
    cluster.kill(3);
    fs::create_dir_all(root.path().join("data/lost+found")).unwrap();
    let below = format!("{}/", root.path().display());
    let args = Vec::from_iter(recover_args().iter().map(|arg| arg.replace('/', &below)));
    run(&Vec::from_iter(args.iter().map(String::as_str))).await;
    cluster.node_mut(1).data_dir = root.path().join("data");
    cluster.restart(1);
    cluster.join(102, 1, &[]);
    cluster.wait_ready(102).await;
    let value = tetrarch(&["kv", "get", "k", "--endpoint", &cluster.url(102)]).await;
    assert_eq!(value.stdout.trim(), "3", "{value:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: the simulator has `scenarios::copies`"]
async fn recover_does_not_mix_two_histories() {
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    let mut cluster = Cluster::start(&Shape { groups: Some(1), ..Shape::default() }).await;
    let mut histories = [Vec::new(), Vec::new()];
    for id in cluster.ids() {
        cluster.terminate(id).await;
        histories[0].push(cluster.node(id).data_dir.clone());
        histories[1].push(snapshot(&cluster, id, root.path()));
    }
    for dirs in &histories {
        for (id, dir) in (1..).zip(dirs) {
            cluster.node_mut(id).data_dir.clone_from(dir);
            cluster.restart(id);
        }
        for id in cluster.ids() {
            cluster.wait_leaders_home(id).await;
            cluster.api.put_surely(&cluster.url(id), b"k", "v".into()).await;
        }
        for id in cluster.ids() {
            cluster.terminate(id).await;
        }
    }
    for (history, is_mixed) in [(1, true), (0, false)] {
        let dirs = [&histories[0][0], &histories[history][1], &root.path().join("new")];
        let [one, other, new] = dirs.map(|dir| dir.to_str().unwrap());
        let ran =
            tetrarch(&["recover", "--from", one, "--from", other, "--data-dir", new, "--yes"])
                .await;
        assert_eq!(
            (!ran.success, ran.stderr.contains("different histories")),
            (is_mixed, is_mixed),
            "{ran:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits for several scheduled backups"]
async fn copy_neither_counts_nor_deletes_the_backups_of_its_original() {
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    let place = &*root.path().join("backups").display().to_string().leak();
    let shape = |every| Shape {
        flags: vec!["--backup-to", place, "--backup-every", every, "--backup-keep", "1"],
        ..Shape::one_node()
    };
    let mut original = Cluster::start(&shape("1h")).await;
    logs(original.node(1), "checked for old backups", 1).await;
    original.terminate(1).await;
    let shared = listed(place).await["backups"][0]["id"].take();
    let data_dirs = [(1, snapshot(&original, 1, root.path()))].into();
    let mut staging = Cluster::start(&Shape { data_dirs, ..shape("1s") }).await;
    logs(staging.node(1), MADE, 3).await;
    assert_eq!(listed(place).await["backups"][0]["id"], shared);

    // The copy stays out of the way: its lock would postpone the hourly schedule by a minute.
    staging.terminate(1).await;
    original.restart(1);
    shows(&original, 1, "overview", "backups_forked").await;
    let made = staging.node(1).count_in_log(MADE);
    staging.restart(1);
    logs(staging.node(1), MADE, made + 2).await;
    staging.terminate(1).await;
    let url = original.url(1);
    let restore = ["backup", "restore", "--ns", "default=back", place, "--endpoint", &url];
    let refused = tetrarch(&restore).await;
    assert!(
        !refused.success && refused.stderr.contains(&original.node(1).address()),
        "{refused:?}"
    );

    let listed = listed(place).await;
    let newest = &listed["histories"].as_object().unwrap().values().next().unwrap()[0];
    assert_eq!(newest["addresses"][0], staging.node(1).address());
    for id in newest["backups"].as_array().unwrap() {
        run(&["backup", "prune", "--remove", id.as_str().unwrap(), place]).await;
    }
    run(&["backup", "create", place, "--endpoint", &url]).await;
    run(&restore).await;
    shows(&original, 1, "timeline", "namespace back was restored").await;
    shows(&original, 1, "timeline", "backup_finished").await;
    wait_until("the problem is gone", async || {
        let health = tetrarch(&["cluster", "health", "--endpoint", &url]).await.stdout;
        let is_gone =
            health.contains("notice: The backups are on") && !health.contains("another history");
        is_gone.then_some(()).ok_or(health)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: the simulator has `scenarios::copies`"]
async fn copy_is_told_apart_before_an_upgrade_is_finalized() {
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    let mut clusters = Vec::new();
    for name in ["original", "copy"] {
        let dir = root.path().join(name);
        fs::create_dir(&dir).unwrap();
        unpack(archives("tests/released").last().unwrap(), &dir);
        let data_dirs = (1..=3).map(|node| (node, dir.join(format!("node-{node}")))).collect();
        clusters.push(Cluster::start(&Shape { groups: None, data_dirs, ..Shape::default() }).await);
    }
    let is_old = |node: &NodeView| node.uptime_ms > Some(6_000);
    wait_until("both have run for longer than clocks may differ", async || {
        let view = clusters[1].api.cluster_status(&clusters[1].url(1)).await.unwrap().view;
        view.nodes.iter().all(is_old).then_some(()).ok_or(format!("{view:?}"))
    })
    .await;
    let place = root.path().join("backups");
    fs::create_dir(&place).unwrap();
    let repository = Repository::open(&Location::Directory(place.clone())).unwrap();
    let mut are_full = Vec::new();
    for cluster in [0, 0, 1, 1, 0].map(|at| &clusters[at]) {
        let source = Source {
            client: client(vec![cluster.url(1)]),
            bytes_per_second: None,
            cut_policy: CutPolicy::Required,
            progress: &|_, _| {},
            warn: &|_| {},
        };
        let stored = Box::pin(Archive::step(None, &repository, source, &Env::system())).await;
        are_full.push(matches!(stored.unwrap().1, Archived::Backup(_)));
    }
    assert_eq!(are_full, [true, false, true, false, true]);
    let (place, url) = (place.to_str().unwrap(), clusters[0].url(1));
    let refused =
        tetrarch(&["backup", "restore", "--ns", "default=back", place, "--endpoint", &url]).await;
    assert!(
        !refused.success && refused.stderr.contains(&clusters[1].node(1).address()),
        "{refused:?}"
    );

    // With the same addresses, the processes still tell.
    let newest = repository.backup(None).await.unwrap();
    let members = serde_json::to_value(newest.members).unwrap();
    assert_eq!(members["processes"].as_object().unwrap().len(), 3, "{members}");
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_that_advertises_its_original_backs_up_only_itself() {
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    let mut original = Cluster::start(&Shape::one_node()).await;
    original.terminate(1).await;
    let dir = snapshot(&original, 1, root.path());
    original.restart(1);
    original.wait_ready(1).await;
    original.api.put_surely(&original.url(1), b"k", "original".into()).await;
    let place = root.path().join("backups").display().to_string();
    let flags =
        ["--advertise", &original.node(1).address(), "--backup-to", &place, "--backup-every", "1s"]
            .map(str::to_owned);
    let mut copy = Node::new(1, ports::free(1)[0], &dir, root.path(), &flags);
    copy.start();
    logs(&copy, "another copy of this cluster answers", 1).await;
    assert_eq!(copy.count_in_log(MADE), 0);
    original.api.put_surely(&copy.url(), b"k", "copy".into()).await;
    run(&["backup", "create", &place, "--endpoint", &copy.url()]).await;
    let target = Cluster::start(&Shape::one_node()).await;
    run(&["backup", "restore", &place, "--endpoint", &target.url(1)]).await;
    let value = tetrarch(&["kv", "get", "k", "--endpoint", &target.url(1)]).await;
    assert_eq!(value.stdout.trim(), "copy", "{value:?}");
}
