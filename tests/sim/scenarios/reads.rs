//! A leader that is cut off returns no value that its successor has replaced.

use super::call::{Call, key_path};
use super::cluster::Failure;
use super::run;

#[test]
fn partitioned_leader_serves_no_stale_read() {
    run(async |cluster| {
        let path = key_path("k");
        cluster.expect(201, &Call::put(&path, "old")).await;
        let group = cluster.group_of("k").await;
        let outage = cluster.fail_leader(group, Failure::Partition).await;
        let successor = cluster.world.leader(group).unwrap();
        let written = cluster.decide_at(successor, &Call::put(&path, "new")).await;
        assert!(written.status < 300, "{}", written.text());
        let node = outage.node;
        let read = cluster.send(node, &Call::get(&path)).await;
        assert!(read.is_none(), "a stale read at node {node}: {read:?}");
        cluster.end(outage);
        assert_eq!(cluster.decide_at(node, &Call::get(&path)).await.text(), "new", "a stale read");
    });
}
