//! Tests of the routes and leases of homes. No server here shows the cluster.

use super::*;
use crate::call::{Call, Target};

const HOME_LEASE: &str = r#"{"id":"0903f00000000001","ttl_ms":60000,"expires_in_ms":60000}"#;
const SHARED_LEASE: &str = r#"{"id":"0901f00000000001","ttl_ms":60000,"expires_in_ms":60000}"#;
/// A free lock, and also an empty page.
const FREE_LOCK: &str = r#"{"name":"job","holder":null,"waiting":0,"items":[]}"#;

/// Starts two servers that give the same response to every request, and name the second as the leader.
async fn follower_and_leader(body: &'static str) -> (Client, Script, Script) {
    let (follower, at_follower) = serve(Vec::new()).await;
    let (leader, at_leader) = serve(Vec::new()).await;
    for script in [&at_follower, &at_leader] {
        script.steps.lock().extend((0..10_000).map(|_| Step::LedBy(leader.clone(), body)));
    }
    (client(&[&follower, &leader], 60_000), at_follower, at_leader)
}

#[tokio::test]
async fn home_is_routed_without_the_view_of_the_cluster() {
    let (client, at_follower, at_leader) = follower_and_leader(FREE_LOCK).await;
    while !client.inner.selector.is_home("home") {
        client.get("home", b"k", ReadMode::Usual).await.unwrap();
    }
    at_follower.seen.lock().clear();
    for _ in 0..2 {
        client.get("home", b"k", ReadMode::Usual).await.unwrap();
        client.lock_state("home", "job").await.unwrap();
        client.scan_page("home", &ScanRequest::default(), None).await.unwrap();
    }
    assert_eq!(*at_follower.seen.lock(), [""; 0]);
    assert_eq!(*at_follower.view_requests.lock() + *at_leader.view_requests.lock(), 0);
    for _ in 0..2 {
        client.get("home", b"k", ReadMode::Stale).await.unwrap();
    }
    assert_eq!(at_follower.seen.lock().len(), 1, "weak reads go to the endpoints in turn");
    let stale = client.with_range_reads(ReadMode::Stale);
    for _ in 0..2 {
        stale.scan_page("home", &ScanRequest::default(), None).await.unwrap();
    }
    assert_eq!(at_follower.seen.lock().len(), 2, "weak scans do so too");
}

#[tokio::test]
async fn session_scans_and_counts_send_the_session() {
    let page = || Step::Answer(200, r#"{"items":[],"count":0}"#);
    let (url, script) = serve(vec![page(), page()]).await;
    let client = client(&[&url], 60_000).with_range_reads(ReadMode::Session);
    client.adopt_session("s");
    client.scan_page("n", &ScanRequest::default(), None).await.unwrap();
    client.count("n", &ScanRequest::default()).await.unwrap();
    assert_eq!(*script.in_session.lock(), [true, true]);
}

#[tokio::test]
async fn only_the_leases_of_a_home_go_to_their_leader() {
    for (lease, requests_at_follower) in [(HOME_LEASE, 1), (SHARED_LEASE, 3)] {
        let (client, at_follower, _) = follower_and_leader(lease).await;
        let id = client.grant_lease_in("n", TIMEOUT).await.unwrap().id;
        for _ in 0..2 {
            client.renew_lease(&id).await.unwrap();
        }
        for _ in 0..2 {
            client.grant_lease_in("n", TIMEOUT).await.unwrap();
        }
        assert_eq!(at_follower.seen.lock().len(), requests_at_follower, "{lease}");
    }
}

#[tokio::test]
async fn lease_for_a_namespace_names_a_key_of_one_byte() {
    let (url, script) = serve(vec![Step::Answer(201, SHARED_LEASE)]).await;
    let _keeper = client(&[&url], 60_000).keep_lease_in("n", TIMEOUT).await.unwrap();
    let grant: wire::LeaseGrant = serde_json::from_str(&script.bodies.lock()[0]).unwrap();
    let near = grant.near.unwrap();
    assert_eq!((near.ns.as_str(), near.key.len()), ("n", 1));
}

#[tokio::test]
async fn home_is_read_again_after_another_group_has_answered() {
    let (client, _clock) = client_with_clock(&["a:1"]);
    let selector = &client.inner.selector;
    let now = client.inner.env.clock.now();
    selector.note_lease("n", "0903f00000000001", 7);
    selector.update_leader(Target::Namespace("n"), 7, None, false);
    assert!(!selector.needs_namespace("n", now));
    selector.update_leader(Target::Namespace("n"), 8, None, false);
    assert!(selector.needs_namespace("n", now));
    let spread = serde_json::from_str(r#"{"id":10,"layout":"spread"}"#).unwrap();
    selector.update_namespace("n", &spread, now);
    assert!(!selector.is_home("n"));
}

#[tokio::test]
async fn failures_of_other_namespaces_leave_a_home_at_the_endpoints() {
    let (client, _clock) = client_with_clock(&["a:1"]);
    let selector = &client.inner.selector;
    let now = client.inner.env.clock.now();
    let (endpoint, member) = ("http://a:1", "http://far:1");
    let members = r#"{"cluster":"c","epoch":1,"addresses":["a:1","far:1"]}"#;
    selector.update_members(&serde_json::from_str(members).unwrap());
    selector.checked(member, Some("c"), now);
    selector.note_lease("home", "0903f00000000001", 7);
    selector.set_working(endpoint, false);
    let chosen = |path: &str| client.choose(&Call::read(path.to_owned()), now, None);

    assert_eq!(chosen("/v1/ns/shared/keys"), member);
    for path in ["/v1/ns/home/keys", "/v1/ns/home/watch", "/v1/leases/0903f00000000001"] {
        assert_eq!(chosen(path), endpoint, "{path}");
    }
    selector.note_home_failure(Target::Namespace("home"), endpoint);
    assert_eq!(chosen("/v1/ns/home/keys"), member);
}
