//! A cluster that has lost a majority is made anew from what is left: every acknowledged write is there,
//! or the report has named it as one that may be missing.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use reqwest::Method;
use serde_json::{Value, json};

use crate::membership::grow::wait_rest;
use crate::recovery::forgetful::copy;
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::{ProgramOutput, tetrarch};
use crate::support::load::{Load, Plan};
use crate::support::seed::seeded;
use crate::support::wait::wait_until;
use crate::support::write_log::{Content, Reading, WriteLog};

/// Small logs, so that some groups have a checkpoint and others only a log.
const SMALL: [&str; 4] = ["--segment-mib", "9", "--checkpoint-after-mib", "1"];

async fn run(args: &[&str]) -> ProgramOutput {
    let ran = tetrarch(args).await;
    assert!(ran.success, "{args:?}: {}{}", ran.stdout, ran.stderr);
    ran
}

async fn refused(args: &[&str], reason: &str) {
    let ran = tetrarch(args).await;
    assert!(!ran.success && ran.stderr.contains(reason), "{args:?}: {}{}", ran.stdout, ran.stderr);
}

fn text(path: &Path) -> String {
    path.display().to_string()
}

/// Returns the size and content of every file below a directory.
fn files(dir: &Path) -> BTreeMap<PathBuf, Content> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files(&path));
        } else {
            let bytes = std::fs::read(&path).unwrap();
            found.insert(path, Content::of(&bytes));
        }
    }
    found
}

/// Writes keys of the eventual namespace `notes` at a node; returns the receipts by key.
async fn write_notes(cluster: &Cluster, node: u64, round: u64) -> Vec<(String, String)> {
    let mut receipts = Vec::new();
    for n in 0..20 {
        let key = format!("{node}-{round}-{n}");
        let url = format!("{}/v1/ns/notes/keys/{key}", cluster.url(node));
        let put = cluster.api.request(Method::PUT, &url).body(key.clone());
        let answer = cluster.api.send(put).await.unwrap();
        assert!(answer.status < 300, "{key}: {}", answer.text());
        receipts.push((key, answer.header("kv-receipt").unwrap().to_owned()));
    }
    receipts
}

/// Checks every acknowledged write that the report calls certain; returns how many others are missing.
async fn check(cluster: &Cluster, write_log: &WriteLog, report: &Value) -> usize {
    let groups = report["groups"].as_array().unwrap();
    let complete_to: BTreeMap<u64, u64> = groups
        .iter()
        .map(|g| (g["group"].as_u64().unwrap(), g["complete_to"].as_u64().unwrap_or(0)))
        .collect();
    let (mut certain, mut missing) = (0, 0);
    for record in &write_log.records {
        let Some(acked) = &record.acked else { continue };
        let answer = cluster.api.get(&cluster.url(1), record.key.as_bytes()).await.unwrap();
        assert!(answer.status == 200 || answer.is_missing_key(), "{}", answer.text());
        let found = if answer.status == 200 { Content::of(&answer.body) } else { Content::Absent };
        let is_there = found == acked.content || Some(&found) == record.maybe.as_ref();
        if acked.index <= complete_to[&acked.group] {
            assert!(is_there, "{}: {acked:?} is missing: {found:?}; {report}", record.key);
            certain += 1;
        } else if !is_there {
            missing += 1;
        }
    }
    println!("  {certain} writes are there as promised, {missing} others are missing");
    assert!(certain > 0, "{report}");
    missing
}

/// Does the same for the eventual namespace.
async fn check_notes(cluster: &Cluster, notes: &[(String, String)], report: &Value) -> usize {
    let said = &report["namespaces"][0];
    assert_eq!(said["namespace"], "notes", "{report}");
    let number = |text: &str| text.parse::<u64>().unwrap();
    let complete = said["complete"].as_array().unwrap();
    let writers = said["writers"].as_array().unwrap();
    let mut missing = 0;
    for (key, receipt) in notes {
        let (actor, counter) = receipt.rsplit_once('.').unwrap();
        let node = number(actor.split_once('-').unwrap().0);
        let arrived = writers.iter().any(|writer| {
            let last = writer["last_receipt"].as_str().unwrap().rsplit_once('.').unwrap();
            last.0 == actor && number(counter) <= number(last.1)
        });
        let path = format!("/v1/ns/notes/keys/{key}");
        let answer = cluster.api.get_path(&cluster.url(1), &path).await.unwrap();
        let is_there = answer.status == 200 && answer.text() == *key;
        let is_certain = arrived || complete.contains(&node.into());
        assert!(is_there || !is_certain, "{key} {receipt}: {} {report}", answer.text());
        missing += usize::from(!is_there);
    }
    println!("  {missing} of {} notes are missing", notes.len());
    missing
}

/// Creates namespaces, a user and a token.
async fn prepare(cluster: &Cluster) {
    let at = cluster.url(1);
    run(&["ns", "create", "orders", "--ordered", "--endpoint", &at]).await;
    run(&["ns", "create", "notes", "--mode", "eventual", "--type", "lww", "--endpoint", &at]).await;
    run(&["kv", "put", "--ns", "orders", "first", "1", "--endpoint", &at]).await;
    run(&["auth", "set-role", "--rule", "default/eu/:read", "clerk", "--endpoint", &at]).await;
    run(&["auth", "set-user", "--role", "clerk", "ann", "--endpoint", &at]).await;
    run(&["auth", "create-token", "--label", "a test", "ann", "--endpoint", &at]).await;
}

/// Checks that nothing is written without consent, into an old directory, or over other files.
async fn refuses_wrong_paths(left: &Path, new: &Path) {
    let (from, to) = (text(left), text(new));
    refused(&["recover", "--from", &from, "--data-dir", &to], "give --yes").await;
    let inside = text(&left.join("new"));
    for within in [&from, &inside] {
        let args = ["recover", "--from", &from, "--data-dir", within, "--yes"];
        refused(&args, "must not be in an old one").await;
    }
    let other = text(left.parent().unwrap());
    refused(&["recover", "--from", &from, "--data-dir", &other, "--yes"], "not empty").await;
    refused(&["recover", "--from", &from, "--from", &from, "--data-dir", &to], "twice").await;
}

/// Lets two nodes join, which get replicas of everything and can do without the first one.
async fn grows(mut cluster: Cluster, notes: &[(String, String)], rng: &mut fastrand::Rng) {
    cluster.join(4, 1, &[]);
    cluster.join(5, 1, &[]);
    wait_rest(&cluster, &[1, 4, 5], 3).await;
    for node in [4, 5] {
        wait_until(&format!("node {node} has the notes"), async || {
            let path = format!("/v1/ns/notes/keys/{}", notes[0].0);
            let answer = cluster.api.get_path(&cluster.url(node), &path).await.unwrap();
            if answer.status == 200 { Ok(()) } else { Err(answer.text()) }
        })
        .await;
    }
    let prefixes = (0..8).map(|writer| format!("later{writer}/")).collect();
    let plan = Plan { prefixes, value_bytes: 0..200 };
    let load = Load::start(&cluster.api, &cluster.all_urls(), &plan, rng);
    load.progress(200).await;
    cluster.kill(1);
    load.progress(200).await;
    load.stop().await.check(&cluster.api, &cluster.urls(&[4, 5]), Reading::Linearizable).await;
    for (key, _) in notes.iter().take(20) {
        let path = format!("/v1/ns/notes/keys/{key}");
        assert_eq!(cluster.api.get_path(&cluster.url(5), &path).await.unwrap().text(), *key);
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: the recovery from two directories is a short test"]
async fn recovery_from_one_directory_names_its_losses() {
    let mut rng = seeded();
    let mut cluster = Cluster::start(&Shape { flags: SMALL.to_vec(), ..Shape::default() }).await;
    prepare(&cluster).await;
    let load = Load::start(&cluster.api, &cluster.all_urls(), &Plan::spread(16), &mut rng);
    load.slow_down();
    let mut notes = Vec::new();
    for node in 1..=3 {
        notes.extend(write_notes(&cluster, node, 1).await);
    }
    load.progress(1_500).await;
    load.slow_down();
    let path = "/v1/ns/default/keys?limit=1";
    let page = cluster.api.get_path(&cluster.url(1), path).await.unwrap();
    let session = page.header("kv-session").unwrap().to_owned();
    let cursor: Value = serde_json::from_slice(&page.body).unwrap();
    let cursor = cursor["next"].as_str().unwrap().to_owned();
    let left = cluster.node(1).data_dir.clone();
    let new = left.with_extension("new");
    let (from, to) = (text(&left), text(&new));
    refused(&["inspect", &from], "a running process uses this directory").await;
    refused(&["recover", "--from", &from, "--data-dir", &to, "--yes"], "a running process").await;

    // The others go on without node 1, and are lost then.
    load.progress(50).await;
    cluster.kill(1);
    load.progress(600).await;
    load.slow_down();
    notes.extend(write_notes(&cluster, 2, 2).await);
    cluster.kill_all();
    let write_log = load.stop().await;
    for node in [2, 3] {
        std::fs::remove_dir_all(&cluster.node(node).data_dir).unwrap();
    }
    let before = files(&left);
    let seen: Value =
        serde_json::from_str(&run(&["inspect", "--json", &from]).await.stdout).unwrap();
    refuses_wrong_paths(&left, &new).await;
    let ran = run(&["recover", "--from", &from, "--data-dir", &to, "--yes", "--json"]).await;
    let report: Value = serde_json::from_str(&ran.stdout).unwrap();
    assert_eq!(files(&left), before, "the old directory is only read");
    for (group, kept) in
        seen["groups"].as_array().unwrap().iter().zip(report["groups"].as_array().unwrap())
    {
        assert_eq!((&group["group"], &group["last"]["index"]), (&kept["group"], &kept["kept_to"]));
        assert_eq!((&group["keys"], &kept["missing"]), (&kept["keys"], &"later".into()));
    }

    cluster.continue_with(1, &new);
    cluster.wait_ready(1).await;
    let missing = check(&cluster, &write_log, &report).await;
    assert!(missing > 0, "node 1 was away for 600 writes");
    assert!(check_notes(&cluster, &notes, &report).await >= 20, "node 1 was away for 20 notes");
    let url = cluster.url(1);
    let first = run(&["kv", "get", "--ns", "orders", "first", "--endpoint", &url]).await;
    assert_eq!(first.stdout, "1");
    let shown = run(&["auth", "show", "--json", "--endpoint", &url]).await.stdout;
    assert!(shown.contains("\"clerk\"") && shown.contains("\"a test\""), "{shown}");
    let old = cluster.api.request(Method::GET, &format!("{url}/v1/ns/default/keys/a"));
    let old = cluster.api.send(old.header("kv-session", session)).await.unwrap();
    assert!(old.status == 400 && old.text().contains("was recovered"), "{}", old.text());
    let old = cluster.api.get_path(&url, &format!("{path}&cursor={cursor}")).await.unwrap();
    assert!(old.status == 400 && old.text().contains("another cluster"), "{}", old.text());

    grows(cluster, &notes, &mut rng).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn recovery_from_two_directories_loses_nothing() {
    let mut rng = seeded();
    let mut cluster = Cluster::start(&Shape { flags: SMALL.to_vec(), ..Shape::default() }).await;
    prepare(&cluster).await;
    let load = Load::start(&cluster.api, &cluster.all_urls(), &Plan::spread(16), &mut rng);
    load.progress(800).await;
    cluster.kill(1);
    load.slow_down();
    let old_copy = cluster.node(1).data_dir.with_extension("copy");
    copy(&cluster.node(1).data_dir, &old_copy);
    load.progress(400).await;
    load.slow_down();
    let mut notes = write_notes(&cluster, 2, 1).await;
    cluster.restart(1);
    cluster.wait_ready(1).await;
    load.progress(2_000).await;
    load.slow_down();
    // Each of these writes has a batch of its own, and node 2 notes the log of node 1 every 256 batches.
    for round in 2..17 {
        notes.extend(write_notes(&cluster, 1, round).await);
    }
    load.progress(50).await;
    cluster.kill_all();
    let write_log = load.stop().await;
    std::fs::remove_dir_all(&cluster.node(3).data_dir).unwrap();
    let (one, two) = (text(&cluster.node(1).data_dir), text(&cluster.node(2).data_dir));
    let new = cluster.node(1).data_dir.with_extension("new");
    let to = text(&new);
    let args = ["recover", "--from", &two, "--from", &one, "--data-dir", &to, "--yes", "--json"];

    // Interrupted at any moment, it can be repeated, and no node takes a part for the whole.
    for _ in 0..4 {
        let mut running = crate::support::node::binary();
        let mut running = running.args(args).stdout(std::process::Stdio::null()).spawn().unwrap();
        // Not a wait for a condition: the kill happens at a random moment.
        tokio::time::sleep(std::time::Duration::from_millis(rng.u64(20..1_500))).await;
        running.kill().unwrap();
        running.wait().unwrap();
    }
    let ran = tetrarch(&args).await;
    let ran = if ran.stderr.contains("not empty") {
        std::fs::remove_dir_all(&new).unwrap();
        run(&args).await
    } else {
        ran
    };
    let report: Value = serde_json::from_str(&ran.stdout).unwrap();
    for group in report["groups"].as_array().unwrap() {
        assert_eq!(group["missing"], "nothing", "{report}");
    }
    let with_copy = text(&new.with_extension("other"));
    let args = ["recover", "--from", &two, "--from", &text(&old_copy), "--data-dir", &with_copy];
    let ran = run(&[&args[..], &["--yes", "--json"]].concat()).await;
    let doubtful: Value = serde_json::from_str(&ran.stdout).unwrap();
    assert!(doubtful["from"][1].to_string().contains("is an old copy"), "{doubtful}");
    for group in doubtful["groups"].as_array().unwrap() {
        assert_eq!(group["missing"], "later", "{doubtful}");
    }

    cluster.continue_with(2, &new);
    cluster.wait_ready(2).await;
    write_log.check(&cluster.api, &cluster.urls(&[2]), Reading::Linearizable).await;
    for (key, _) in &notes {
        let path = format!("/v1/ns/notes/keys/{key}");
        assert_eq!(cluster.api.get_path(&cluster.url(2), &path).await.unwrap().text(), *key);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_directory_is_recovered_in_part() {
    let shape = Shape { groups: Some(2), ..Shape::one_node() };
    let mut cluster = Cluster::start(&shape).await;
    for n in 0..400 {
        let key = format!("k{n:03}");
        let put = cluster.api.put(&cluster.url(1), key.as_bytes(), vec![b'x'; 500].into()).await;
        assert_eq!(put.unwrap().status, 201);
    }
    cluster.kill_all();
    let left = cluster.node(1).data_dir.clone();
    let (from, new) = (text(&left), left.with_extension("new"));
    let described = async |args: &[&str]| -> Value {
        let ran = tetrarch(&[&["inspect", "--json"], args, &[&from]].concat()).await;
        serde_json::from_str(ran.stdout.lines().last().unwrap()).unwrap()
    };
    let whole = described(&[]).await;
    assert_eq!((&whole["damage"], &whole["namespaces"][0]["keys"]), (&json!([]), &json!(400)));

    let segment = left.join("log/segment-0000000001.log");
    let mut bytes = std::fs::read(&segment).unwrap();
    let used = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    // Between batches there is padding, which nothing reads.
    let in_a_value = (used / 2..used).find(|at| bytes[*at] == b'x').unwrap();
    bytes[in_a_value] ^= 1;
    std::fs::write(&segment, bytes).unwrap();
    let damaged = described(&[]).await;
    let reason = damaged["damage"][0]["reason"].as_str().unwrap();
    assert!(reason.contains("segment-0000000001.log: corrupt at offset"), "{damaged}");
    let keys = damaged["namespaces"][0]["keys"].as_u64().unwrap();
    assert!((100..300).contains(&keys), "about half of the keys are readable: {keys}");
    refused(&["inspect", &from], "is damaged: 1 parts").await;
    assert_eq!(described(&["--ns", "default", "--prefix", "k00"]).await["value"], "x".repeat(500));

    // The only replica would have everything if it were whole.
    let args = ["recover", "--from", &from, "--data-dir", &text(&new), "--yes", "--json"];
    let report: Value = serde_json::from_str(&run(&args).await.stdout).unwrap();
    assert!(report["groups"].as_array().unwrap().iter().all(|group| group["missing"] == "later"));
    cluster.continue_with(1, &new);
    cluster.wait_ready(1).await;
    let counted = run(&["kv", "count", "--endpoint", &cluster.url(1)]).await.stdout;
    assert_eq!(counted.trim(), keys.to_string());
}
