//! The nodes record events and load while nobody looks, and keep them across a crash.

use std::time::Duration;

use tetrarch::wire::{RESHARDING_PATH, TIMELINE_PATH, TimelineView};
use tokio::time::sleep;

use super::call::{Call, key_path};
use super::cluster::Failure;
use super::run;

/// Long enough to observe, save and show a change.
const RECORDED: Duration = Duration::from_secs(4);

#[test]
fn timeline_has_each_event_once_and_survives_a_crash() {
    run(async |cluster| {
        let timeline = async |node| -> TimelineView {
            sleep(RECORDED).await;
            let response = cluster.decide_at(node, &Call::get(TIMELINE_PATH)).await;
            serde_json::from_value(response.json()).unwrap()
        };
        let has_writes = |view: &TimelineView| view.load.iter().any(|it| it.writes_per_s > 0.0);
        let count = |view: &TimelineView, text: &str| {
            view.events.iter().filter(|event| event.text.contains(text)).count()
        };
        let node = cluster.world.leader(1).unwrap();
        cluster.decide_at(node, &Call::put(&key_path("k"), "v")).await;
        sleep(RECORDED).await;

        let outage = cluster.fail_leader(1, Failure::Crash).await;
        let during = timeline(cluster.next_node(node)).await;
        assert_eq!((&during.missing_nodes[..], has_writes(&during)), (&[node][..], false));
        assert_eq!(count(&during, &format!("leads group 1 (was node {node})")), 1, "{during:?}");

        cluster.recover(outage).await;
        cluster.decide_at(node, &Call::put(RESHARDING_PATH, r#"{"groups":2}"#)).await;
        let is_done = || cluster.world.catalog().is_some_and(|it| it.data_groups() == 2);
        cluster.wait_until("the groups are merged", is_done).await;
        let after = timeline(cluster.next_node(node)).await;
        assert!(after.missing_nodes.is_empty() && has_writes(&after), "{after:?}");
        assert_eq!(count(&after, &format!("node {node} started")), 2, "{after:?}");
        assert_eq!(count(&after, "resharding to 2 groups finished"), 1, "{after:?}");
        assert!(after.events.is_sorted_by(|newer, older| newer.at_ms >= older.at_ms));
    });
}
