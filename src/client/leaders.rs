//! The leaders of the keys of one namespace, as one cluster view showed them.
//!
//! Why it exists: an application with its own connections, such as a load generator, can send requests
//! directly to leaders without the routing table of the client, which is shared and behind a lock.
//!
//! Promises: a wrong leader costs a hop, never a wrong answer. The table does not change; a caller
//! that finds it out of date reads the cluster view again.

use super::endpoint;
use super::endpoints::DEFAULT_NAMESPACE;
use tetrarch_types::{Layout, NamespaceId, slot_of};
use tetrarch_wire::{ClusterView, NamespaceView};

/// The leaders of the keys of one namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leaders {
    namespace: NamespaceId,
    layout: Layout,
    /// First slot, last slot, index of the endpoint; sorted by first slot.
    ranges: Vec<(u16, u16, usize)>,
}

impl Default for Leaders {
    /// Returns the table of the namespace `default` without leaders.
    fn default() -> Self {
        Self { namespace: DEFAULT_NAMESPACE, layout: Layout::Spread, ranges: Vec::new() }
    }
}

impl Leaders {
    /// Builds the table of the namespace `default` from a node's view of the cluster. A leader that
    /// is not among the endpoints counts as unknown.
    pub fn of(view: &ClusterView, endpoints: &[String]) -> Self {
        let number = |leader: u64| {
            let node = view.nodes.iter().find(|node| node.id == leader)?;
            endpoints.iter().position(|endpoint| endpoint::address(endpoint) == node.address)
        };
        let led = view.groups.iter().filter_map(|group| Some((group, number(group.leader?)?)));
        let mut ranges: Vec<_> = led
            .flat_map(|(group, at)| {
                group.slots.iter().map(move |[first, last]| (*first, *last, at))
            })
            .collect();
        ranges.sort_unstable();
        Self { ranges, ..Self::default() }
    }

    /// Builds the table of a linearizable namespace, as [`Self::of`] does for `default`.
    pub fn of_namespace(
        namespace: &NamespaceView,
        view: &ClusterView,
        endpoints: &[String],
    ) -> Self {
        let layout = Layout::named(&namespace.layout).unwrap_or(Layout::Spread);
        Self { namespace: NamespaceId(namespace.id), layout, ..Self::of(view, endpoints) }
    }

    /// The index of the endpoint that leads the group of this key.
    pub fn of_key(&self, key: &[u8]) -> Option<usize> {
        let slot = slot_of(self.namespace, self.layout, key).get();
        let after = self.ranges.partition_point(|(first, _, _)| *first <= slot);
        let (_, last, at) = self.ranges.get(after.checked_sub(1)?)?;
        (slot <= *last).then_some(*at)
    }

    /// Returns the same for a transaction. The leader of its last slot has two of its three entries.
    pub fn of_transaction(&self, keys: &[&[u8]]) -> Option<usize> {
        self.of_key(keys.iter().max_by_key(|key| slot_of(self.namespace, self.layout, key))?)
    }

    /// Whether the table has no leaders.
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    /// Returns a view in which node 2 leads the slots up to 9,999, node 3 more, and none the rest.
    fn view() -> ClusterView {
        let node = |id: u64| {
            json!({ "id": id, "address": format!("h:{id}"), "state": "active", "reachable": true,
                "incarnation": "0", "leads": 1, "replicas": 1, "moves_left": 0, "uptime_ms": null,
                "version": null })
        };
        let group = |id: u64, leader: Option<u64>, slots: [u16; 2]| {
            json!({ "id": id, "leader": leader, "preferred": 1, "term": 1, "committed": 1,
                "applied": 1, "last": 1, "voters": [], "learners": [], "slots": [slots],
                "replicas": [] })
        };
        ClusterView {
            nodes: [1, 2, 3].map(|id| from_value(node(id)).unwrap()).into(),
            groups: [
                (1, Some(2), [0, 9_999]),
                (2, Some(3), [10_000, 19_999]),
                (3, None, [20_000, 65_535]),
            ]
            .map(|(id, leader, slots)| from_value(group(id, leader, slots)).unwrap())
            .into(),
            ..ClusterView::default()
        }
    }

    /// The third node is not an endpoint, so the leaders of its keys are unknown.
    fn endpoints() -> [String; 2] {
        ["http://h:1".to_owned(), "http://h:2".to_owned()]
    }

    fn of_all(leaders: &Leaders) -> Vec<Option<usize>> {
        (0..200_u32).map(|key| leaders.of_key(&key.to_le_bytes())).collect()
    }

    #[test]
    fn the_leader_of_a_key_is_that_of_its_slot() {
        let leaders = Leaders::of(&view(), &endpoints());
        let all = of_all(&leaders);
        assert!(all.contains(&Some(1)) && all.contains(&None) && !all.contains(&Some(0)));
        for key in 0..200_u32 {
            let slot = slot_of(DEFAULT_NAMESPACE, Layout::Spread, &key.to_le_bytes()).get();
            assert_eq!(leaders.of_key(&key.to_le_bytes()) == Some(1), slot <= 9_999, "{slot}");
        }
        assert!(Leaders::default().is_empty() && Leaders::default().of_key(b"x").is_none());
    }

    #[test]
    fn slot_depends_on_namespace_and_layout() {
        let leaders = |id: u64, layout: &str| {
            let namespace = json!({ "name": "n", "id": id, "mode": "linearizable", "layout": layout,
                "limits": {}, "quota": null, "history": "1m", "keys": 0, "bytes": 0, "groups": 2 });
            Leaders::of_namespace(&from_value(namespace).unwrap(), &view(), &endpoints())
        };
        assert_eq!(leaders(1, "spread"), Leaders::of(&view(), &endpoints()));
        let seven = leaders(7, "spread");
        for key in 0..200_u32 {
            let slot = slot_of(NamespaceId(7), Layout::Spread, &key.to_le_bytes()).get();
            let leader = (slot <= 9_999).then_some(1);
            assert_eq!(seven.of_key(&key.to_le_bytes()), leader, "{slot}");
        }
        assert_ne!(of_all(&seven), of_all(&leaders(1, "spread")));
        let ordered = of_all(&leaders(7, "ordered"));
        assert!(ordered.iter().all(|leader| *leader == ordered[0]));
    }
}
