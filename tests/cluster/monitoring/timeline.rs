//! The events and the load that a node records: they survive its end, and the node survives their damage.

use std::fs;

use tetrarch::wire::{TIMELINE_PATH, TimelineView};

use crate::support::cluster::{Cluster, Shape};
use crate::support::wait::wait_until;

/// Starts the node again; returns how many starts and shutdowns it knows of.
async fn restart(cluster: &mut Cluster) -> [usize; 2] {
    cluster.restart(1);
    cluster.wait_ready(1).await;
    let events = timeline(cluster, "5m").await.events;
    ["node_started", "node_stopped"].map(|kind| events.iter().filter(|it| it.kind == kind).count())
}

async fn timeline(cluster: &Cluster, range: &str) -> TimelineView {
    let path = format!("{TIMELINE_PATH}?range={range}");
    let answer = cluster.api.get_path(&cluster.url(1), &path).await.unwrap();
    assert!(!answer.text().contains("default"), "it names a namespace: {}", answer.text());
    serde_json::from_slice(&answer.body).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn timeline_survives_restarts_and_its_damage_stops_no_node() {
    let mut cluster = Cluster::start(&Shape::one_node()).await;
    let dir = cluster.node(1).data_dir.join("timeline");
    cluster.api.put_surely(&cluster.url(1), b"key", "value".into()).await;
    cluster.terminate(1).await;
    assert_eq!(restart(&mut cluster).await, [2, 1]);

    // Each run saves into the other directory.
    wait_until("the second run has saved", async || {
        if dir.join("a").exists() { Err("the old files exist".to_owned()) } else { Ok(()) }
    })
    .await;
    cluster.kill(1);
    assert_eq!(restart(&mut cluster).await, [3, 1]);
    for range in ["5m", "1h", "6h", "24h"] {
        let load = timeline(&cluster, range).await.load;
        assert!(load.iter().any(|point| point.writes_per_s > 0.0), "{range}: {load:?}");
    }
    let path = format!("{TIMELINE_PATH}?range=2d");
    assert_eq!(cluster.api.get_path(&cluster.url(1), &path).await.unwrap().status, 400);

    cluster.terminate(1).await;
    fs::write(dir.join("a/db"), [0xa5; 9_000]).unwrap();
    assert_eq!(restart(&mut cluster).await, [1, 0]);

    cluster.kill(1);
    fs::remove_dir_all(&dir).unwrap();
    fs::write(&dir, "not a directory").unwrap();
    assert_eq!(restart(&mut cluster).await, [1, 0]);
    cluster.terminate(1).await;
    let log = cluster.node(1).log();
    assert!(log.contains("cannot save the last events"), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_cannot_check_tokens_serves_no_timeline() {
    let mut cluster = Cluster::start(&Shape::default()).await;
    cluster.kill_all();
    // Otherwise a checkpoint may have the catalog.
    fs::remove_dir_all(&cluster.node(1).data_dir).unwrap();
    cluster.restart(1);
    wait_until("the node says that it has no catalog", async || {
        let answer = cluster.api.get_path(&cluster.url(1), TIMELINE_PATH).await;
        let answer = answer.map_err(|no_response| format!("{no_response:?}"))?;
        assert_eq!(answer.status, 503, "{}", answer.text());
        if answer.text().contains("no catalog") { Ok(()) } else { Err(answer.text()) }
    })
    .await;
}
