//! Power failures: all nodes lose power at once, and unsynced data is lost.
//!
//! Each node's data is on a separate ext4 file system on a loop device. A power failure consists
//! of: kill -9, the file system's shutdown ioctl without flushing its journal, unmount, mount. A
//! file that was written and not synced must be lost each time, or the test fails: a run without
//! the fault proves nothing. It needs root, loop devices and gcc; without them it is left out.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use reqwest::Method;
use tempfile::TempDir;
use tetrarch_testkit::disk::Disk;
use tokio::time::Instant;

use crate::support::cluster::{Cluster, Shape};
use crate::support::load::{Load, Plan};
use crate::support::seed::seeded;
use crate::support::wait::wait_until;
use crate::support::write_log::Reading;

/// Small logs, so that segments are reused and checkpoints are being written when the power fails.
const SMALL: [&str; 4] = ["--segment-mib", "9", "--checkpoint-after-mib", "1"];

const WRITERS: usize = 32;
const WRITES: u64 = 400;

/// Creates a disk for each node.
async fn disks(dir: &Path, ids: std::ops::RangeInclusive<u64>) -> Option<BTreeMap<u64, Disk>> {
    Disk::require_support()?;
    let mut disks = BTreeMap::new();
    for id in ids {
        disks.insert(id, Disk::make(dir, id).await.unwrap());
    }
    Some(disks)
}

fn shape(disks: &BTreeMap<u64, Disk>) -> Shape {
    let data_dirs = disks.iter().map(|(id, disk)| (*id, disk.at.join("data"))).collect();
    Shape { flags: SMALL.to_vec(), data_dirs, ..Shape::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_writes_survive_a_power_cut() {
    let mut rng = seeded();
    let rounds = tetrarch_testkit::number("TETRARCH_POWER_ROUNDS", 2);
    let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
    let Some(mut disks) = disks(dir.path(), 1..=3).await else { return };
    let mut cluster = Cluster::start(&shape(&disks)).await;
    let plan = Plan { value_bytes: 0..20_000, ..Plan::spread(WRITERS) };
    let load = Load::start(&cluster.api, &cluster.all_urls(), &plan, &mut rng);
    let mut cuts = 0;
    for round in 1..=rounds {
        load.progress(WRITES).await;
        // Not a wait for a condition: the power fails at a random moment of the load.
        tokio::time::sleep(Duration::from_millis(rng.u64(..200))).await;
        cluster.kill_all();
        let acked = load.acked();
        for disk in disks.values() {
            disk.cut_power().await.unwrap();
        }
        for disk in disks.values_mut() {
            disk.power_returns().await.unwrap();
            cuts += 1;
        }
        let dark = Instant::now();
        cluster.restart_all();
        cluster.wait_all_ready().await;
        println!(
            "  round {round}/{rounds}: {acked} acknowledged when the power failed; ready after {:?}",
            dark.elapsed()
        );
        load.progress(1).await;
    }
    load.progress(WRITES).await;
    let write_log = load.stop().await;
    let files = std::fs::read_dir(cluster.node(1).data_dir.join("checkpoints/g1")).unwrap();
    let kinds: Vec<_> =
        files.filter_map(|file| Some(file.ok()?.path().extension()?.to_owned())).collect();
    assert!(
        kinds.contains(&"rows".into()) && kinds.contains(&"history".into()),
        "no incremental checkpoint was written: {kinds:?}"
    );
    assert_eq!(cuts, rounds * 3, "every disk lost its power in every round");
    write_log.check(&cluster.api, &cluster.all_urls(), Reading::Linearizable).await;
    drop(cluster);
    drop(disks);
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_fsync_stops_one_node_without_loss() {
    let mut rng = seeded();
    let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
    let Some(mut disks) = disks(dir.path(), 2..=2).await else { return };
    let mut cluster = Cluster::start(&shape(&disks)).await;
    cluster.wait_leaders_home(1).await;
    let load = Load::start(&cluster.api, &cluster.all_urls(), &Plan::spread(WRITERS), &mut rng);
    load.progress(WRITES).await;
    let disk = disks.get_mut(&2).expect("node 2 has a disk of its own");
    // The node continues to run on a file system on which every operation fails from now on.
    disk.cut_power().await.unwrap();
    let node = cluster.node_mut(2);
    let status = node.wait_exit().await;
    assert!(!status.success() && status.code().is_some(), "{status}:\n{}", node.tail());
    let log = node.log();
    assert!(log.contains("the log failed"), "the cause is not logged:\n{}", node.tail());
    load.progress(WRITES).await;
    disk.power_returns().await.unwrap();
    cluster.restart(2);
    cluster.wait_ready(2).await;
    cluster.wait_leaders_home(1).await;
    load.progress(WRITES).await;
    let write_log = load.stop().await;
    write_log.check(&cluster.api, &cluster.all_urls(), Reading::Linearizable).await;
    write_log.check(&cluster.api, &cluster.urls(&[2]), Reading::OwnCopy).await;
    drop(cluster);
    drop(disks);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: fills several segments of the log"]
async fn history_in_purged_segments_outlasts_a_power_cut() {
    let mut rng = seeded();
    let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
    let Some(mut disks) = disks(dir.path(), 1..=1).await else { return };
    let Shape { flags, data_dirs, .. } = shape(&disks);
    let mut cluster =
        Cluster::start(&Shape { groups: Some(1), flags, data_dirs, ..Shape::one_node() }).await;
    let (data, url) = (cluster.node(1).data_dir.clone(), cluster.url(1));
    let is_purged_link = |name: &str| {
        let number = name.strip_suffix(".segment").and_then(|name| name.split_once('.'));
        number.is_some_and(|(_, at)| !data.join(format!("log/segment-{at:0>10}.log")).exists())
    };
    let mut values = Vec::new();
    wait_until("only the history has a segment", async || {
        let value = format!("{} ", rng.u64(..)).repeat(20_000);
        cluster.api.put_surely(&url, b"key", value.clone().into()).await;
        values.push(value);
        let mut files = std::fs::read_dir(data.join("checkpoints/g1")).into_iter().flatten();
        let found = files.any(|file| is_purged_link(file.unwrap().file_name().to_str().unwrap()));
        if found { Ok(()) } else { Err(format!("none after {} values", values.len())) }
    })
    .await;
    cluster.kill_all();
    let disk = disks.get_mut(&1).unwrap();
    disk.cut_power().await.unwrap();
    disk.power_returns().await.unwrap();
    cluster.restart_all();
    cluster.wait_all_ready().await;
    let (mut since, mut seen) = ("start".to_owned(), Vec::new());
    while seen.len() < values.len() {
        let watch = format!("{url}/v1/ns/default/watch?key=key&since={since}");
        let request = cluster.api.request(Method::GET, &watch).header("prefer", "wait=5");
        let text = cluster.api.send(request).await.unwrap().text();
        let page: serde_json::Value = serde_json::from_str(&text).unwrap();
        let events = page["events"].as_array().filter(|events| !events.is_empty()).expect(&text);
        seen.extend(events.iter().map(|event| event["value"].as_str().unwrap().to_owned()));
        since = page["cursor"].as_str().unwrap().to_owned();
    }
    assert!(seen == values, "the watch has other values than were written");
    drop(cluster);
    drop(disks);
}
