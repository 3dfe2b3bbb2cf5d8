//! Tests of the routes of namespaces other than `default`.

use serde_json::json;

use super::retries::led_by;
use super::*;

#[tokio::test]
async fn namespace_is_routed_while_groups_answer_for_it() {
    let of_group = || Step::WithHeader(200, (KV_GROUP, "1"), "v");
    let (leader, at_leader) = serve(vec![of_group(), Step::Answer(200, "v")]).await;
    let (other, at_other) = serve((0..10_000).map(|_| of_group()).collect()).await;
    for script in [&at_leader, &at_other] {
        *script.view.lock() = Some(led_by(&leader, "one"));
    }
    let client = client(&[&other], 60_000);
    while at_leader.seen.lock().is_empty() {
        client.get("routed", b"k", ReadMode::Usual).await.unwrap();
    }
    // The leader's second response has no group, as after a switch of the mode.
    for (mode, requests) in [(ReadMode::Stale, 1), (ReadMode::Usual, 2), (ReadMode::Usual, 2)] {
        client.get("routed", b"k", mode).await.unwrap();
        assert_eq!(at_leader.seen.lock().len(), requests, "{mode:?}");
    }
}

#[tokio::test]
async fn namespace_is_read_again_after_another_group_has_answered() {
    let (client, _clock) = client_with_clock(&["a:1"]);
    let (selector, now) = (&client.inner.selector, client.inner.env.clock.now());
    let answer_of =
        |group| selector.update_leader(call::Target::Key("n", b"k"), group, None, false);
    assert!(!selector.needs_namespace("n", now));
    answer_of(1);
    assert!(selector.needs_namespace("n", now));
    assert!(!selector.needs_namespace("n", now));
    selector.update(&serde_json::from_value(json!(led_by("a:1", "one"))).unwrap());
    selector.update_namespace(
        "n",
        &serde_json::from_str(r#"{"id":1,"layout":"spread"}"#).unwrap(),
        now,
    );
    assert_eq!(selector.slot("n", b"a/b"), Some(442));
    answer_of(1);
    assert!(!selector.needs_namespace("n", now + TIMEOUT));
    answer_of(2);
    assert!(!selector.needs_namespace("n", now));
    assert!(selector.needs_namespace("n", now + TIMEOUT) && selector.is_outdated());
}

/// A case that the Python and TypeScript clients run too. Its nodes have the ids from 1 on.
#[derive(serde::Deserialize)]
struct NearCase {
    name: String,
    zones: Vec<String>,
    voters: Vec<u64>,
    learners: Vec<u64>,
    endpoints: Vec<u64>,
    answered_by: u64,
    far: Vec<u64>,
}

impl NearCase {
    fn status(&self, leader: u64) -> wire::ClusterStatus {
        let mut view = led_by("unused:1", "one");
        let (pattern, mut placement) = (view.nodes.remove(0), wire::PlacementView::default());
        for (id, zone) in (1..).zip(&self.zones) {
            let mut node = pattern.clone();
            (node.id, node.address) = (id, format!("n{id}:1"));
            view.nodes.push(node);
            placement.nodes.push(wire::NodePlacement { id, zone: zone.clone(), reader: false });
        }
        view.answered_by = self.answered_by;
        view.groups[0].leader = Some(leader);
        view.groups[0].voters.clone_from(&self.voters);
        view.groups[0].learners.clone_from(&self.learners);
        let mut status: wire::ClusterStatus = serde_json::from_value(json!(view)).unwrap();
        status.placement = Some(placement);
        status
    }
}

#[tokio::test]
async fn only_writes_go_to_a_far_leader() {
    let cases = include_str!("../../clients/typescript/test/near_leaders.json");
    for case in serde_json::from_str::<Vec<NearCase>>(cases).unwrap() {
        let nodes: Vec<String> = case.endpoints.iter().map(|node| format!("n{node}:1")).collect();
        let mut endpoints: Vec<&str> = nodes.iter().map(String::as_str).collect();
        if endpoints.is_empty() {
            endpoints.push("balancer:1");
        }
        let (client, _clock) = client_with_clock(&endpoints);
        let (selector, now) = (&client.inner.selector, client.inner.env.clock.now());
        for leader in &case.voters {
            selector.update(&case.status(*leader));
            let is_chosen = |is_read| {
                selector.leader_for(call::Target::Key("default", b"k"), is_read, now).is_some()
            };
            let expected = (true, !case.far.contains(leader));
            assert_eq!((is_chosen(false), is_chosen(true)), expected, "{}: {leader}", case.name);
        }
    }
}
