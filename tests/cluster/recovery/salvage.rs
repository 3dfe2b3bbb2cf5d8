//! `recover` saves the readable blocks of damaged checkpoints, and names the keys that are lost.

use std::path::{Path, PathBuf};

use reqwest::Method;
use serde_json::{Value, json};

use crate::membership::grow::wait_rest;
use crate::recovery::forgetful::copy;
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::tetrarch;

const KEYS: usize = 200;

async fn run(args: &[&str]) -> String {
    let ran = tetrarch(args).await;
    assert!(ran.success, "{args:?}: {}{}", ran.stdout, ran.stderr);
    ran.stdout
}

pub(crate) async fn recover(from: &[&Path], to: &Path, flags: &[&str]) -> String {
    let mut args = vec!["recover", "--yes", "--data-dir", to.to_str().unwrap()];
    args.extend(from.iter().flat_map(|dir| ["--from", dir.to_str().unwrap()]));
    run(&[&args, flags].concat()).await
}

fn key(number: usize) -> String {
    format!("key-{number:03}")
}

/// Adds 1 to a key of the linearizable and of the eventual namespace.
async fn add(cluster: &Cluster, key: &str) {
    for namespace in ["default", "visits"] {
        let url = format!("{}/v1/ns/{namespace}/keys/{key}", cluster.url(1));
        let patch = cluster.api.request(Method::PATCH, &url).body(r#"{"add":1}"#);
        let answer = cluster.api.send(patch.header("content-type", "application/kv-op+json")).await;
        assert!(answer.unwrap().status < 300);
    }
}

/// Starts a node whose checkpoints have all keys with the value 1, and whose log has none of them.
async fn with_checkpoints() -> Cluster {
    let mut cluster = Cluster::start(&Shape { groups: Some(1), ..Shape::one_node() }).await;
    let url = cluster.url(1);
    run(&["ns", "create", "visits", "--mode", "eventual", "--type", "counter", "--endpoint", &url])
        .await;
    let keys: Vec<String> = (0..KEYS).map(key).collect();
    futures_util::future::join_all(keys.iter().map(|key| add(&cluster, key))).await;
    cluster.terminate_all().await;
    let first = cluster.node(1).data_dir.clone();
    let second = first.with_extension("second");
    let said = recover(&[&first], &second, &[]).await;
    assert!(said.contains("access: tokens are NOT required"), "{said}");
    cluster.continue_with(1, &second);
    cluster.wait_ready(1).await;
    cluster
}

/// Returns the file of a group's checkpoint that has all keys.
fn base(group: &Path) -> Option<PathBuf> {
    let files = std::fs::read_dir(group).unwrap().map(|file| file.unwrap().path());
    let has_rows = |file: &PathBuf| file.extension().is_some_and(|it| it == "ckpt" || it == "rows");
    files.filter(has_rows).max_by_key(|file| file.metadata().unwrap().len())
}

/// Changes the checkpoints of both namespaces.
pub(crate) fn damage(dir: &Path, change: impl Fn(&mut Vec<u8>)) {
    for group in std::fs::read_dir(dir.join("checkpoints")).unwrap() {
        let group = group.unwrap().path();
        if let Some(file) = base(&group).filter(|_| !group.ends_with("g0")) {
            let mut bytes = std::fs::read(&file).unwrap();
            change(&mut bytes);
            std::fs::write(file, bytes).unwrap();
        }
    }
}

/// Changes a bit in the block of a key.
fn damage_key(dir: &Path, number: usize) {
    let key = key(number);
    damage(dir, |bytes| {
        let at = bytes.windows(key.len()).position(|found| found == key.as_bytes()).unwrap();
        bytes[at] ^= 1;
    });
}

fn copy_of(dir: &Path, name: &str) -> PathBuf {
    let other = dir.with_extension(name);
    copy(dir, &other);
    other
}

/// Returns whether a range of the report has a key.
fn is_named(lost: &Value, key: &str) -> bool {
    let is_within = |bound: &Value, side| match bound["key"].as_str() {
        None => true,
        Some(end) => key.cmp(end) == side || (key == end && bound["included"] == true),
    };
    let mut ranges = lost["ranges"].as_array().into_iter().flatten();
    ranges.any(|range| {
        range["kind"] == "keys"
            && is_within(&range["from"], std::cmp::Ordering::Greater)
            && is_within(&range["to"], std::cmp::Ordering::Less)
    })
}

/// Checks that a running cluster lacks exactly the keys that the report names.
async fn check(cluster: &Cluster, report: &Value, added: &[usize]) {
    let url = cluster.url(1);
    for (namespace, said) in
        [("default", &report["groups"][1]), ("visits", &report["namespaces"][0])]
    {
        assert_eq!(said["missing"], "later", "{report}");
        let mut kept = 0;
        for (number, key) in (0..KEYS).map(key).enumerate() {
            let path = format!("/v1/ns/{namespace}/keys/{key}");
            let answer = cluster.api.get_path(&url, &path).await.unwrap();
            if is_named(&said["lost"], &key) {
                assert_eq!(answer.status, 404, "{path} is {}: {report}", answer.text());
            } else {
                let value = 1 + usize::from(added.contains(&number));
                assert_eq!(answer.text(), value.to_string(), "{path}: {report}");
                kept += 1;
            }
        }
        assert!((KEYS / 2..KEYS).contains(&kept), "{kept} keys of {namespace}: {report}");
        let counted = run(&["kv", "count", "--ns", namespace, "--endpoint", &url]).await;
        assert_eq!(counted.trim(), kept.to_string());
        assert!(namespace == "visits" || said["keys"] == kept, "{report}");
    }
    add(cluster, "new").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_block_costs_only_the_keys_that_are_named() {
    let mut cluster = with_checkpoints().await;
    let added = [0, 100, 150, KEYS - 1];
    for number in added {
        add(&cluster, &key(number)).await;
    }
    cluster.kill_all();
    let dir = cluster.node(1).data_dir.clone();
    let ends = copy_of(&dir, "ends");
    damage_key(&dir, 100);
    cluster.restart(1);
    assert!(!cluster.node_mut(1).wait_exit().await.success(), "a node salvages nothing");

    let said = recover(&[&dir], &dir.with_extension("text"), &[]).await;
    for namespace in ["default", "visits"] {
        assert!(said.contains(&format!("namespace {namespace}: the keys from \"key-0")), "{said}");
    }
    // The header, the first block, the end of the index and the footer.
    damage(&ends, |bytes| {
        bytes[..512].fill(0);
        bytes.truncate(bytes.len() - 60);
    });
    for (name, damaged) in [("new-middle", &dir), ("new-ends", &ends)] {
        let new = dir.with_extension(name);
        let report = serde_json::from_str(&recover(&[damaged], &new, &["--json"]).await).unwrap();
        cluster.continue_with(1, &new);
        cluster.wait_ready(1).await;
        check(&cluster, &report, &added).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: `recovery::salvage` has the unit tests"]
async fn another_directory_supplies_the_rows_of_a_bad_block() {
    let mut cluster = with_checkpoints().await;
    cluster.join(2, 1, &[]);
    cluster.join(3, 1, &[]);
    wait_rest(&cluster, &[1, 2, 3], 3).await;
    cluster.wait_converged("visits").await;
    cluster.kill(3);
    add(&cluster, &key(100)).await;
    add(&cluster, &key(0)).await;
    cluster.kill_all();
    let [one, two, three] = [1, 2, 3].map(|node| cluster.node(node).data_dir.clone());
    damage_key(&one, 100);
    // Node 2 has the eventual namespace only in its log.
    let checkpoint = base(&two.join("checkpoints/g1")).unwrap();
    let mut bytes = std::fs::read(&checkpoint).unwrap();
    bytes[512] ^= 1;
    std::fs::write(checkpoint, bytes).unwrap();
    // Node 3 is whole but behind, and node 2 has another bad block.
    for (name, other) in [("with-3", &three), ("with-2", &two)] {
        let new = one.with_extension(name);
        let report = recover(&[&one, other], &new, &["--json"]).await;
        let report: Value = serde_json::from_str(&report).unwrap();
        assert_eq!(report["groups"][1]["lost"], Value::Null, "{report}");
        let shown =
            async |namespace| run(&["inspect", "--ns", namespace, new.to_str().unwrap()]).await;
        let lines = |added: &[usize]| -> String {
            let line = |n| format!("{}\t{}\n", key(n), 1 + usize::from(added.contains(&n)));
            (0..KEYS).map(line).collect::<Vec<_>>().concat()
        };
        assert_eq!(shown("default").await, lines(&[0, 100]));
        let (visits, lost) = (shown("visits").await, &report["namespaces"][0]["lost"]);
        if name == "with-3" {
            assert_eq!(lost["ranges"][0]["older_values"], json!({"node": 3, "complete_to": null}));
            assert_eq!(visits, lines(&[0]));
        } else {
            let is_older = is_named(lost, &key(100)) && visits == lines(&[0]);
            assert!(is_older || visits == lines(&[0, 100]), "{visits}{report}");
        }
    }
}
