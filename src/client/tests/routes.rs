//! Tests of the routes of namespaces other than `default`.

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
    selector.update(&led_by("a:1", "one"));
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
