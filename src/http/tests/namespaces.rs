//! Tests of namespaces, leases, locks and limits through the whole router.

use serde_json::{Value, json};

use super::TestApi;

fn body(answer: &super::Answer) -> Value {
    serde_json::from_slice(&answer.body).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_namespace_is_made_changed_and_deleted() {
    let api = TestApi::new(8);
    let wanted = json!({"name": "orders", "layout": "ordered", "quota": 1000, "history": "90s"});
    let made = api.request("POST", "/v1/namespaces", wanted.to_string()).await;
    assert_eq!((made.status, made.header("location")), (201, "/v1/namespaces/orders"));
    assert_eq!((&body(&made)["quota"], &body(&made)["history"]), (&json!(1000), &json!("90s")));
    assert_eq!(api.request("POST", "/v1/namespaces", wanted.to_string()).await.status, 200);
    let other = json!({"name": "orders", "layout": "spread"}).to_string();
    let refused = api.request("POST", "/v1/namespaces", other).await;
    assert_eq!((refused.status, refused.problem().code.as_str()), (409, "namespace_exists"));
    let uri = "/v1/namespaces/orders";
    let changed = api.request("PATCH", uri, r#"{"quota":null,"limits":{"value_bytes":10}}"#).await;
    assert_eq!((changed.status, &body(&changed)["quota"]), (200, &Value::Null));
    assert_eq!(body(&changed)["limits"], json!({"key_bytes": 4096, "value_bytes": 10}));
    assert_eq!(body(&api.request("GET", uri, "").await)["layout"], "ordered");
    let all = body(&api.request("GET", "/v1/namespaces", "").await);
    assert_eq!(all["namespaces"].as_array().unwrap().len(), 2);
    assert_eq!(api.request("DELETE", uri, "").await.status, 202);
    assert_eq!(api.request("GET", uri, "").await.status, 404);
}

#[tokio::test(start_paused = true)]
async fn invalid_namespaces_are_refused() {
    let api = TestApi::new(8);
    for (wanted, status) in [
        (json!({}), 400),
        (json!({"name": "UPPER"}), 400),
        (json!({"name": "a", "mode": "best"}), 400),
        (json!({"name": "a", "mode": "eventual"}), 400),
        (json!({"name": "a", "mode": "eventual", "type": "text"}), 400),
        (json!({"name": "a", "type": "lww"}), 400),
        (json!({"name": "a", "mode": "eventual", "type": "lww", "topology": {"hub": 99}}), 400),
        (json!(["a"]), 400),
        (json!({"name": "a", "layout": "heap"}), 400),
        (json!({"name": "a", "history": "long"}), 400),
        (json!({"name": "a", "history": "7"}), 400),
        (json!({"name": "a", "limits": {"bytes": 1}}), 400),
        (json!({"name": "a", "colour": "red"}), 400),
    ] {
        let answer = api.request("POST", "/v1/namespaces", wanted.to_string()).await;
        assert_eq!(answer.status, status, "{wanted}");
    }
    let plain = [("content-type", "text/plain")];
    assert_eq!(api.with("POST", "/v1/namespaces", &plain, "{}").await.status, 415);
    assert_eq!(api.request("GET", "/v1/namespaces/%ff", "").await.status, 400);
    assert_eq!(api.request("DELETE", "/v1/namespaces/never", "").await.status, 404);
}

#[tokio::test(start_paused = true)]
async fn refusals_of_a_home_say_why() {
    let api = TestApi::new(8);
    let eventual = json!({"name": "a", "mode": "eventual", "type": "lww", "home": "eu"});
    for (wanted, reason) in [
        (json!({"name": "a", "read_zones": ["us"]}), "read_zones needs a home"),
        (json!({"name": "a", "layout": "home"}), "need a home"),
        (json!({"name": "a", "layout": "home-etcd"}), "need a home"),
        (json!({"name": "a", "layout": "spread", "home": "eu"}), "spread cannot have a home"),
        (eventual, "eventual namespace cannot have a home"),
        (json!({"name": "a", "home": ""}), "zone is empty"),
        (json!({"name": "a", "home": "eu", "read_zones": "us"}), "expected a sequence"),
        (json!({"name": "a", "zone": "eu"}), "`home`, `read_zones`"),
    ] {
        let answer = api.request("POST", "/v1/namespaces", wanted.to_string()).await;
        assert_eq!(answer.status, 400, "{wanted}");
        assert!(answer.problem().detail.contains(reason), "{}", answer.problem().detail);
    }
    for (change, reason) in [
        (json!({"home": "eu"}), "has no home"),
        (json!({"read_zones": ["us"]}), "has no home"),
        (json!({"zone": "eu"}), "`home`, `read_zones`"),
    ] {
        let answer = api.request("PATCH", "/v1/namespaces/default", change.to_string()).await;
        assert_eq!(answer.status, 400, "{change}");
        assert!(answer.problem().detail.contains(reason), "{}", answer.problem().detail);
    }
}

#[tokio::test(start_paused = true)]
async fn near_needs_only_a_namespace() {
    let api = TestApi::new(8);
    for (ns, status) in [("default", 201), ("never", 404)] {
        let grant = json!({"ttl": "9s", "near": {"ns": ns}});
        assert_eq!(api.request("POST", "/v1/leases", grant.to_string()).await.status, status);
    }
}

#[tokio::test(start_paused = true)]
async fn repeated_deletion_spares_a_newer_namespace() {
    let api = TestApi::new(8);
    let uri = "/v1/namespaces/orders";
    let make = || api.with("POST", "/v1/namespaces", &[], r#"{"name":"orders"}"#);
    assert_eq!(make().await.status, 201);
    let key_header = [("idempotency-key", "gone-1")];
    assert_eq!(api.with("DELETE", uri, &key_header, "").await.status, 202);
    assert_eq!(make().await.status, 201);
    let late = api.with("DELETE", uri, &key_header, "").await;
    assert_eq!((late.status, late.header("kv-replayed")), (202, "?1"));
    assert_eq!(api.request("GET", uri, "").await.status, 200);
    let patch = |quota: u64, key: &'static str| {
        let (api, body) = (&api, json!({"quota": quota}).to_string());
        async move { api.with("PATCH", uri, &[("idempotency-key", key)], body).await }
    };
    assert_eq!(patch(1_000, "p1").await.status, 200);
    assert_eq!(patch(2_000, "p2").await.status, 200);
    let late = patch(1_000, "p1").await;
    assert_eq!((late.status, late.header("kv-replayed")), (200, "?1"));
    assert_eq!(body(&api.request("GET", uri, "").await)["quota"], 2_000);
    assert_eq!(patch(9, "p1").await.problem().code, "idempotency_mismatch");
}

#[tokio::test(start_paused = true)]
async fn a_lease_lives_until_it_is_ended() {
    let api = TestApi::new(8);
    let granted = api.request("POST", "/v1/leases", r#"{"ttl":"30s"}"#).await;
    assert_eq!(granted.status, 201);
    let id = body(&granted)["id"].as_str().unwrap().to_owned();
    let uri = format!("/v1/leases/{id}");
    assert_eq!(granted.header("location"), uri);
    assert_eq!(body(&api.request("GET", &uri, "").await)["ttl_ms"], 30_000);
    assert_eq!(api.request("POST", &format!("{uri}/renew"), "").await.status, 200);
    assert_eq!(api.request("DELETE", &uri, "").await.status, 200);
    assert_eq!(api.request("GET", &uri, "").await.problem().code, "lease_not_found");
    for wanted in [r"{}", r#"{"ttl":"1ms"}"#, r#"{"ttl":30}"#, r#"{"ttl":"30s","near":{}}"#] {
        assert_eq!(api.request("POST", "/v1/leases", wanted).await.status, 400, "{wanted}");
    }
    assert_eq!(api.request("GET", "/v1/leases/xyz", "").await.status, 400);
}

#[tokio::test(start_paused = true)]
async fn a_lock_has_one_holder_and_is_released_by_its_token() {
    let api = TestApi::new(8);
    let uri = "/v1/ns/default/locks/jobs/nightly";
    assert_eq!(body(&api.request("GET", uri, "").await)["holder"], Value::Null);
    let held = api.request("POST", uri, r#"{"ttl":"10s","owner":"me"}"#).await;
    assert_eq!((held.status, &body(&held)["owner"]), (200, &json!("me")));
    let busy = api.request("POST", uri, r#"{"ttl":"10s"}"#).await;
    assert_eq!((busy.status, busy.problem().code.as_str()), (409, "lock_held"));
    let token = body(&held)["token"].as_u64().unwrap();
    assert_eq!(body(&api.request("GET", uri, "").await)["holder"]["token"], token);
    for (query, status) in [("", 400), ("?token=x", 400), ("?token=1", 409)] {
        assert_eq!(api.request("DELETE", &format!("{uri}{query}"), "").await.status, status);
    }
    assert_eq!(api.request("DELETE", &format!("{uri}?token={token}"), "").await.status, 200);
    for wanted in [r"{}", r#"{"ttl":"10s","lease":"00000000000000aa"}"#, r#"{"ttl":"1x"}"#] {
        assert_eq!(api.request("POST", uri, wanted).await.status, 400, "{wanted}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_limits_and_the_description_can_be_read() {
    let api = TestApi::new(8);
    let limits = body(&api.request("GET", "/v1/limits", "").await);
    assert_eq!(limits["limits"]["key_bytes"]["value"], 4096);
    let description = body(&api.request("GET", "/openapi.json", "").await);
    assert!(description["openapi"].as_str().unwrap().starts_with("3.1"));
}

#[tokio::test(start_paused = true)]
async fn a_node_returns_digests_of_its_own_replicas() {
    let api = TestApi::new(8);
    let made = body(&api.request("GET", "/v1/cluster/digest", "").await);
    assert_eq!(made["node"], 1);
    assert_eq!(made["groups"].as_array().unwrap().len(), 9, "every group with a replica here");
    assert_eq!(
        made["groups"][8],
        json!({"group": 8, "applied": 1, "rows": 1, "digest": "0000000000000008"})
    );
    assert_eq!(api.request("GET", "/v1/cluster/digest?x=1", "").await.status, 400);
    let late = api.with("GET", "/v1/cluster/digest", &[("request-timeout", "1ms")], "").await;
    assert!(late.status == 200 || late.problem().code == "unavailable");
}

#[tokio::test(start_paused = true)]
async fn a_switch_is_checked_begun_watched_and_cancelled() {
    let api = TestApi::new(8);
    let uri = "/v1/namespaces/default/switch";
    let none = api.request("GET", uri, "").await;
    assert_eq!((none.status, none.problem().code.as_str()), (404, "no_switch"));
    assert_eq!(api.request("PUT", "/v1/ns/default/keys/k", "text").await.status, 201);
    let counter = r#"{"to":"eventual","type":"counter"}"#;
    let survey = body(&api.request("POST", &format!("{uri}/check"), counter).await);
    assert_eq!((&survey["obstacles"], &survey["named"][0]["key"]), (&json!(1), &json!("k")));
    let refused = api.request("POST", uri, counter).await;
    assert_eq!((refused.status, refused.problem().code.as_str()), (409, "switch_blocked"));
    let begun = api.request("POST", uri, r#"{"to":"eventual","type":"lww"}"#).await;
    assert_eq!((begun.status, &body(&begun)["phase"]), (202, &json!("freezing")));
    let write = api.request("PUT", "/v1/ns/default/keys/k", "more").await;
    assert_eq!((write.status, write.problem().code.as_str()), (503, "switching"));
    assert_eq!(write.header("retry-after"), "1");
    assert_eq!(api.request("GET", "/v1/ns/default/keys/k", "").await.status, 200);
    let change = api.request("PATCH", "/v1/namespaces/default", r#"{"quota":5}"#).await;
    assert_eq!((change.status, change.problem().code.as_str()), (409, "refused"));
    let view = body(&api.request("GET", uri, "").await);
    assert_eq!((&view["to"], &view["type"]), (&json!("eventual"), &json!("lww")));
    assert_eq!(body(&api.request("DELETE", uri, "").await)["phase"], "stopped");
    assert_eq!(api.request("PUT", "/v1/ns/default/keys/k", "more").await.status, 204);
    for wrong in [r#"{"to":"best"}"#, r#"{"to":"linearizable"}"#, r#"{"to":"eventual"}"#, "{}"] {
        assert_eq!(api.request("POST", uri, wrong).await.status, 400, "{wrong}");
    }
    assert_eq!(api.request("GET", "/v1/namespaces/never/switch", "").await.status, 404);
}
