//! Tests that leaders are balanced by load, and stay where they are while the loads vary.

use super::*;

impl Cluster {
    fn set_writes(&mut self, group: GroupId, per_second: u64) {
        let load = per_second * WRITE_COST_US;
        self.facts.groups.insert(group, GroupFacts { bytes: 0, load });
    }

    fn leaders(&self) -> Vec<NodeId> {
        self.catalog.groups.values().map(|entry| entry.preferred).collect()
    }

    /// Lets each group's writes vary by up to 12 % for some rounds; returns the leaderships moved.
    fn vary(&mut self, writes: impl Fn(GroupId) -> u64, rounds: std::ops::Range<u64>) -> usize {
        let mut moved = 0;
        for round in rounds {
            let before = self.leaders();
            for group in self.catalog.groups.keys().copied().collect::<Vec<_>>() {
                let random = xxhash_rust::xxh3::xxh3_64_with_seed(&group.0.to_le_bytes(), round);
                self.set_writes(group, writes(group) * (88 + random % 25) / 100);
            }
            self.settle();
            moved += before.iter().zip(self.leaders()).filter(|(old, new)| *old != new).count();
        }
        moved
    }
}

#[test]
fn three_hot_groups_get_three_leaders_and_keep_them() {
    let hot = [3, 6, 9].map(GroupId);
    // The other groups are idle, or near one of the thresholds.
    for (nodes, of_hot, of_others) in
        [(3, 5_900, 0), (3, 400, 20), (3, 5_900, 100), (3, 5_900, 300)]
    {
        let mut cluster = Cluster::new(nodes, 12, 3);
        let writes = |group| if hot.contains(&group) { of_hot } else { of_others };
        let leaders = |cluster: &Cluster| {
            hot.iter().map(|g| cluster.catalog.groups[g].preferred).collect::<BTreeSet<_>>().len()
        };
        assert_eq!(leaders(&cluster), 1);
        cluster.vary(writes, 0..1);
        assert_eq!(leaders(&cluster), 3, "beside {of_others} writes");
        cluster.vary(writes, 1..30);
        assert_eq!(cluster.vary(writes, 30..100), 0, "beside {of_others} writes");
        assert_eq!((leaders(&cluster), cluster.led()), (3, vec![4; 3]));
    }
}

#[test]
fn equally_busy_groups_keep_their_leaders() {
    for nodes in [3, 5, 7] {
        let mut cluster = Cluster::new(nodes, 12, 3);
        cluster.settle();
        assert_eq!(cluster.vary(|_| 2_000, 0..50), 0, "{nodes} nodes");
    }
}

#[test]
fn load_reaches_a_node_without_a_copy_of_the_hot_groups() {
    let mut cluster = Cluster::new(4, 4, 2);
    let placed = [[1, 2], [1, 2], [2, 3], [4, 3]];
    for (entry, replicas) in cluster.catalog.groups.values_mut().skip(1).zip(placed) {
        (entry.replicas, entry.preferred) = (replicas.map(NodeId).to_vec(), NodeId(replicas[0]));
    }
    cluster.vary(|_| 5_000, 0..1);
    assert_eq!(cluster.led(), [1; 4]);
}
