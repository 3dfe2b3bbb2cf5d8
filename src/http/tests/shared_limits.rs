//! Tests that one user cannot take all of a shared limit, and that the usage and the refusals are reported.

use futures_util::future::join_all;

use super::access::{ask, secure};
use super::*;
use crate::request::concurrency_limits::LimitClass;
use tetrarch_model::NamespaceId;
use tetrarch_placement::limits::NAMESPACES_MAX;
use tetrarch_placement::{NamespaceEntry, Right, Rule};
use tetrarch_service::{Access, Credentials};

const KEY: &str = "/v1/ns/default/keys/other/k";

fn secured(requests_max: usize) -> TestApi {
    let api = TestApi::new(requests_max);
    secure(&api.world);
    api
}

fn user(api: &TestApi, token: &str) -> Access {
    api.service.access(|| Credentials::Token(token.as_bytes())).unwrap().unwrap()
}

#[tokio::test(start_paused = true)]
async fn user_gets_a_whole_limit_and_leaves_a_reserve() {
    let api = secured(8);
    let permits = &api.router.state().unwrap().permits;
    for (name, take) in [
        ("watches", ConcurrencyLimits::watch as fn(&ConcurrencyLimits, &Access) -> _),
        ("batches", ConcurrencyLimits::batch),
        ("scan_streams", ConcurrencyLimits::scan),
        ("overviews", ConcurrencyLimits::overview),
        ("imports", ConcurrencyLimits::import),
        ("lock_waits", ConcurrencyLimits::lock_wait),
    ] {
        for first in [user(&api, "other"), Access::Open] {
            let held = Vec::from_iter(std::iter::from_fn(|| take(permits, &first).ok()));
            let usage = api.router.state().unwrap().admin.limit_usage()[name];
            assert_eq!([usage.used, usage.max], [held.len() as u64; 2], "{name}");
            assert!(take(permits, &user(&api, "reader")).is_ok(), "{name}");
        }
        assert_eq!(api.router.state().unwrap().admin.limit_usage()[name].used, 0, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn requests_of_one_user_do_not_stop_another() {
    let api = secured(16);
    let (permits, other) = (&api.router.state().unwrap().permits, user(&api, "other"));
    let held = Vec::from_iter(std::iter::from_fn(|| {
        let mut permit = permits.of(LimitClass::Request).ok()??;
        permit.confirm(&other).ok().map(|()| permit)
    }));
    assert_eq!(
        (held.len(), api.router.state().unwrap().admin.limit_usage()["requests"].used),
        (18, 18)
    );
    for (path, status) in [(KEY, 404), ("/v1/namespaces", 200)] {
        assert_eq!(ask(&api, "other", ("GET", path), "").await.problem().code, "overloaded");
        assert_eq!(ask(&api, "reader", ("GET", path), "").await.status, status);
    }
    drop(held);
    for token in ["other", "late", "reader"] {
        ask(&api, token, ("DELETE", KEY), "").await;
    }
    let metrics = ask(&api, "admin", ("GET", "/metrics"), "").await.body;
    let lines = std::str::from_utf8(&metrics).unwrap().lines();
    let refusals = lines.filter(|line| line.starts_with("tetrarch_http_refusals_total"));
    let mut reasons = Vec::from_iter(refusals.map(|line| line.split_once("reason=").unwrap().1));
    reasons.sort_unstable();
    assert_eq!(reasons.concat(), r#""forbidden"} 1"limit"} 1"limit"} 1"unauthenticated"} 1"#);
}

#[tokio::test(start_paused = true)]
async fn urgent_requests_pass_the_limit_and_refusals_are_counted() {
    let api = secured(16);
    let permits = &api.router.state().unwrap().permits;
    let _held = Vec::from_iter(std::iter::from_fn(|| permits.of(LimitClass::Request).ok()?));
    for (request, is_refused) in [
        (("PUT", KEY), true),
        (("POST", "/v1/leases"), true),
        (("POST", "/v1/leases/1/renew"), false),
        (("DELETE", "/v1/ns/default/locks/a?token=1"), false),
        (("GET", "/v1/limits"), false),
    ] {
        assert_eq!(ask(&api, "admin", request, "").await.status == 503, is_refused, "{request:?}");
    }
    let id = api.service.namespace_id("default").unwrap();
    assert_eq!(api.service.admission_control().refusals(id), 1);
}

#[tokio::test(start_paused = true)]
async fn namespaces_of_one_user_do_not_stop_another() {
    let api = secured(8);
    api.world.edit_catalog(|catalog| {
        for role in ["other", "reader"] {
            let (namespace, rights) = (format!("{role}*"), [Right::Admin].into());
            catalog
                .access
                .roles
                .insert(role.into(), vec![Rule { namespace, prefix: Bytes::new(), rights }]);
        }
        let default = catalog.namespaces["default"].clone();
        while catalog.namespaces.len() < NAMESPACES_MAX - 1 {
            let id = catalog.next_namespace;
            catalog
                .namespaces
                .insert(format!("other{id}"), NamespaceEntry { id, ..default.clone() });
            catalog.next_namespace = NamespaceId(id.0 + 1);
        }
        catalog.epoch += 1;
    });
    let create = async |token: &str, end: &str| {
        let body = format!(r#"{{"name":"{token}-{end}"}}"#);
        ask(&api, token, ("POST", "/v1/namespaces"), &body).await.status
    };
    assert_eq!(join_all(["a", "b", "a"].map(|end| create("other", end))).await, [201, 409, 200]);
    assert_eq!([create("reader", "a").await, create("admin", "a").await], [201, 201]);
}

#[tokio::test(start_paused = true)]
async fn records_count_by_namespace_and_memory_by_purpose() {
    let api = TestApi::new(8);
    for key in ["a", "b", "c"] {
        api.with("PUT", KEY, &[("idempotency-key", key)], "1").await;
    }
    assert_eq!(api.request("POST", "/v1/leases", r#"{"ttl":"1h"}"#).await.status, 201);
    let memory = api.service.memory();
    let _held = Vec::from_iter(std::iter::from_fn(|| memory.try_reserve(1 << 20).ok()));
    let usage = api.router.state().unwrap().admin.limit_usage();
    assert_eq!([usage["once_records"].used, usage["leases"].used], [3, 1]);
    assert!(usage["memory_budget"].max - usage["memory_budget"].used < 1 << 20);
}
