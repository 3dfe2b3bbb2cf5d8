//! Tests of requests that are repeated across a mode switch.

use std::sync::Arc;

use serde_json::{Value, json};

use crate::HttpOptions;
use crate::tests::{Answer, TestApi, complete_node};
use tetrarch_jobs::mode_switch::driver;
use tetrarch_model::eventual::Context;
use tetrarch_placement::NamespaceEntry;
use tetrarch_service::Service;
use tetrarch_service::testing::World;

const TO_EVENTUAL: &str = r#"{"to":"eventual","type":"counter"}"#;
const TO_LINEARIZABLE: &str = r#"{"to":"linearizable"}"#;

async fn switch(api: &TestApi, to: &'static str) {
    assert_eq!(api.request("POST", "/v1/namespaces/n/switch", to).await.status, 202);
    let mut catalog = api.world.catalog.subscribe();
    let ended = catalog.wait_for(|catalog| {
        let entry = catalog.as_ref().and_then(|catalog| catalog.namespace("n"));
        entry.and_then(NamespaceEntry::active_switch).is_none()
    });
    tokio::select! {
        () = driver::run(api.router.state().unwrap().jobs.clone()) => unreachable!("the driver never ends"),
        ended = ended => drop(ended.unwrap()),
    }
}

async fn add(api: &TestApi, key: &str) -> Answer {
    let headers = [("idempotency-key", key), ("content-type", "application/kv-op+json")];
    api.with("PATCH", "/v1/ns/n/keys/a", &headers, r#"{"add":1}"#).await
}

/// Adds each number to a key, in a batch; returns code, outcome and `replayed` of each line.
async fn add_all(api: &TestApi, key: &str, numbers: &[u64]) -> Vec<Value> {
    let body: String =
        numbers.iter().map(|n| json!({"patch": "b", "add": n}).to_string() + "\n").collect();
    let answer = api.with("POST", "/v1/ns/n/batch", &[("idempotency-key", key)], body).await;
    let lines = serde_json::Deserializer::from_slice(&answer.body).into_iter::<Value>();
    let summary = |line: Value| json!([line["code"], line["outcome"], line["replayed"] == true]);
    lines.take(numbers.len()).map(Result::unwrap).map(summary).collect()
}

#[tokio::test(start_paused = true)]
async fn additions_and_batch_lines_count_once_across_mode_switches() {
    let (world, network) = (World::new(), tetrarch_peer::MemoryNetwork::new(1));
    let service = first_of_three(&world, &network);
    let api = TestApi::of(service, world, HttpOptions::default());
    assert_eq!(api.request("POST", "/v1/namespaces", r#"{"name":"n"}"#).await.status, 201);
    let executed = json!(["result_not_kept", "applied", true]);
    let mismatch = json!(["idempotency_mismatch", "not_applied", false]);
    let new = json!([null, "applied", false]);
    for (key, to) in [("x", TO_EVENTUAL), ("y", TO_LINEARIZABLE)] {
        assert!(add(&api, key).await.status < 300);
        assert_eq!(add_all(&api, key, &[1, 10]).await, [new.clone(), new.clone()]);
        switch(&api, to).await;
        let again = add(&api, key).await;
        assert_eq!((again.status, again.header("kv-replayed")), (409, "?1"));
        let again = add_all(&api, key, &[1, 20, 100]).await;
        assert_eq!(again, [executed.clone(), mismatch.clone(), new.clone()]);
    }
    assert_eq!(add_all(&api, "x", &[1, 10, 100]).await, vec![executed; 3]);
    assert_eq!(api.request("GET", "/v1/ns/n/keys/a", "").await.body, "2");
    assert_eq!(api.request("GET", "/v1/ns/n/keys/b", "").await.body, "222");
}

#[tokio::test(start_paused = true)]
async fn conditional_write_keeps_its_outcome_where_the_new_mode_refuses_it() {
    let (world, network) = (World::new(), tetrarch_peer::MemoryNetwork::new(1));
    let service = first_of_three(&world, &network);
    let api = TestApi::of(service, world, HttpOptions::default());
    assert_eq!(api.request("POST", "/v1/namespaces", r#"{"name":"n"}"#).await.status, 201);
    let create = async |key| {
        let headers = [("idempotency-key", key), ("if-none-match", "*")];
        let answer = api.with("PUT", "/v1/ns/n/keys/a", &headers, "1").await;
        let problem: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
        json!([answer.status, problem["outcome"]])
    };
    let create_in_batch = async || {
        let line = json!({"put": "b", "value": "1", "if_none_match": "*"}).to_string();
        let answer = api.with("POST", "/v1/ns/n/batch", &[("idempotency-key", "z")], line).await;
        let mut lines = serde_json::Deserializer::from_slice(&answer.body).into_iter::<Value>();
        lines.next().unwrap().unwrap()["outcome"].clone()
    };
    assert_eq!(create("old").await[0], 201);
    assert_eq!(create_in_batch().await, "applied");
    switch(&api, TO_EVENTUAL).await;
    assert_eq!(create("old").await, json!([409, "applied"]));
    assert_eq!(create_in_batch().await, "applied");
    assert_eq!(create("new").await, json!([422, "not_applied"]));
}

#[tokio::test(start_paused = true)]
async fn write_keeps_its_outcome_where_the_new_mode_cannot_parse_it() {
    let (world, network) = (World::new(), tetrarch_peer::MemoryNetwork::new(1));
    let service = first_of_three(&world, &network);
    let api = TestApi::of(service, world, HttpOptions::default());
    assert_eq!(api.request("POST", "/v1/namespaces", r#"{"name":"n"}"#).await.status, 201);
    let linearizable = [("PATCH", "a", r#"{"append":"[\"x\"]"}"#), ("PUT", "b?prev=1", r#"["x"]"#)];
    let eventual = [
        ("PATCH", "c", r#"{"set_add":["y"]}"#),
        ("PUT", "d?ack=1", r#"["x"]"#),
        ("DELETE", "a?ack=1", ""),
    ];
    let send = async |&(method, target, body): &(&'static str, &str, &'static str)| {
        let headers = [("idempotency-key", target), ("content-type", "application/kv-op+json")];
        api.with(method, &format!("/v1/ns/n/keys/{target}"), &headers, body).await
    };
    let to_sets = r#"{"to":"eventual","type":"set"}"#;
    for (writes, to) in [(&linearizable[..], to_sets), (&eventual[..], TO_LINEARIZABLE)] {
        for write in writes {
            let first = send(write).await;
            assert!([200, 201, 204].contains(&first.status), "{write:?}");
        }
        switch(&api, to).await;
        for write in writes {
            let problem = send(write).await.problem();
            let expected = ("result_not_kept", tetrarch_wire::Outcome::Applied);
            assert_eq!((problem.code.as_str(), problem.outcome), expected, "{write:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn context_from_before_a_switch_overwrites_nothing() {
    let (world, network) = (World::new(), tetrarch_peer::MemoryNetwork::new(1));
    let service = first_of_three(&world, &network);
    let api = TestApi::of(service, world, HttpOptions::default());
    let (key, create) = ("/v1/ns/n/keys/a", r#"{"name":"n","mode":"eventual","type":"mv"}"#);
    assert_eq!(api.request("POST", "/v1/namespaces", create).await.status, 201);
    let first = api.request("PUT", key, "1").await;
    let headers =
        [("kv-context", first.header("kv-context")), ("content-type", "application/kv-op+json")];
    assert_eq!(api.with("PUT", "/v1/ns/default/keys/a", &headers, "1").await.status, 201);
    switch(&api, TO_LINEARIZABLE).await;
    assert_eq!(api.with("PUT", key, &[("kv-context", "")], "2").await.status, 204);
    for (method, body) in [("PUT", "3"), ("PATCH", r#"{"add":1}"#), ("DELETE", "")] {
        assert_eq!(api.with(method, key, &headers, body).await.problem().code, "mode_unsupported");
    }
    assert_eq!(api.request("GET", key, "").await.body, "2");
}

#[tokio::test(start_paused = true)]
async fn context_of_another_cluster_with_the_same_id_overwrites_nothing() {
    let (world, network) = (World::new(), tetrarch_peer::MemoryNetwork::new(1));
    let service = first_of_three(&world, &network);
    let api = TestApi::of(service, world, HttpOptions::default());
    assert_eq!(api.request("POST", "/v1/namespaces", r#"{"name":"n"}"#).await.status, 201);
    assert_eq!(api.request("PUT", "/v1/ns/n/keys/copied", "1").await.status, 201);
    switch(&api, r#"{"to":"eventual","type":"mv"}"#).await;
    assert!(api.request("PUT", "/v1/ns/n/keys/written", "1").await.status < 300);
    for key in ["copied", "written"] {
        let read = api.request("GET", &format!("/v1/ns/n/keys/{key}"), "").await;
        let (own, path) = (read.header("kv-context"), format!("/v1/ns/default/keys/{key}"));
        assert_eq!(api.with("PUT", &path, &[("kv-context", own)], "1").await.status, 201);
        let mut foreign: Context = own.parse().unwrap();
        foreign.dots[0].actor.short_incarnation ^= 1;
        let refused = api.with("PUT", &path, &[("kv-context", &foreign.to_string())], "2").await;
        assert_eq!(refused.problem().code, "mode_unsupported");
        assert_eq!(api.request("GET", &path, "").await.body, "1");
    }
}

#[tokio::test(start_paused = true)]
async fn context_without_versions_overwrites_nothing() {
    let (api, path) = (TestApi::of_both(), "/v1/ns/default/keys/a");
    let create = r#"{"name":"n","mode":"eventual","type":"counter"}"#;
    assert_eq!(api.request("POST", "/v1/namespaces", create).await.status, 201);
    let operation = [("content-type", "application/kv-op+json")];
    assert!(api.with("PATCH", "/v1/ns/n/keys/a", &operation, r#"{"add":1}"#).await.status < 300);
    assert_eq!(api.request("PUT", path, "1").await.status, 201);
    // The scan of a counter has the same context in every cluster where a namespace has this id.
    let page: Value =
        serde_json::from_slice(&api.request("GET", "/v1/ns/n/keys", "").await.body).unwrap();
    let context = page["items"][0]["context"].as_str().unwrap();
    assert!(context.parse::<Context>().unwrap().dots.is_empty());
    let refused = api.with("PUT", path, &[("kv-context", context)], "2").await.problem();
    assert_eq!(refused.code, "mode_unsupported");
    assert!(refused.detail.contains("another cluster"), "{}", refused.detail);
    assert_eq!(api.request("GET", path, "").await.body, "1");
}

/// Starts three nodes, and returns the service of the first.
fn first_of_three(world: &Arc<World>, network: &tetrarch_peer::MemoryNetwork) -> Service {
    let [first, others @ ..] = [1, 2, 3].map(|node| world.service_of_both(node, network));
    others.into_iter().for_each(|service| drop(complete_node(world, service)));
    first
}
