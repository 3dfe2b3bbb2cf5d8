//! A leader that is cut off returns no value that its successor has replaced.

use tetrarch::model::NodeId;

use super::call::{Call, key_path};
use super::cluster::Failure;
use super::{plan, run, run_with};
use crate::simulation::plan::Plan;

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
        let scan = cluster.send(node, &Call::get("/v1/ns/default/keys")).await;
        assert!(scan.is_none(), "a stale read at node {node}: {scan:?}");
        cluster.end(outage);
        assert_eq!(cluster.decide_at(node, &Call::get(&path)).await.text(), "new", "a stale read");
    });
}

#[test]
fn a_follower_in_a_minority_serves_no_stale_read() {
    run_with(Plan { nodes: 5, replicas: 5, groups: 1, ..plan() }, async |cluster| {
        let path = key_path("k");
        cluster.expect(201, &Call::put(&path, "old")).await;
        let leader = cluster.world.leader(1).unwrap();
        let minority = [leader, cluster.next_node(leader)];
        let majority: Vec<u64> = cluster.nodes().filter(|node| !minority.contains(node)).collect();
        for (from, to) in minority.iter().flat_map(|from| majority.iter().map(move |to| (from, to)))
        {
            cluster.world.network.cut(NodeId(*from), NodeId(*to));
            cluster.world.network.cut(NodeId(*to), NodeId(*from));
        }
        assert_eq!(cluster.decide_at(majority[0], &Call::put(&path, "new")).await.status, 204);
        let read = cluster.send(minority[1], &Call::get(&path)).await;
        assert!(read.is_none(), "a stale read: {read:?}");
        for node in minority {
            let scan = cluster.send(node, &Call::get("/v1/ns/default/keys")).await;
            assert!(scan.is_none(), "a stale read: {scan:?}");
        }
    });
}
