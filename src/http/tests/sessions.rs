//! Tests of the sessions, ETags, revisions and fencing tokens that clients bring to a restored namespace.

use serde_json::{Value, json};

use super::{Answer, TestApi};
use tetrarch_model::{ClusterId, GroupId};
use tetrarch_service::Session;

const FLOOR: u64 = 1_800_000_000_000_000;
const KEY: &str = "/v1/ns/default/keys/k";

/// Gives a namespace a floor, as the start of a restore does.
fn set_floor(api: &TestApi, name: &str) {
    api.world.edit_catalog(|catalog| {
        catalog.set_floor(catalog.namespaces[name].id, FLOOR);
        catalog.epoch += 1;
    });
}

async fn read(api: &TestApi, uri: &str, session: &str) -> Answer {
    api.with("GET", uri, &[("kv-session", session)], "").await
}

fn body(answer: &Answer) -> Value {
    serde_json::from_slice(&answer.body).unwrap()
}

#[tokio::test(start_paused = true)]
async fn old_sessions_are_refused_in_both_modes() {
    let eventual = json!({"name": "n", "mode": "eventual", "type": "lww"});
    for settings in [json!({"name": "n"}), eventual] {
        let (api, uri) = (TestApi::of_both(), "/v1/ns/n/keys/k");
        assert_eq!(api.request("POST", "/v1/namespaces", settings.to_string()).await.status, 201);
        api.request("PUT", KEY, "v").await;
        let old = api.request("PUT", uri, "v").await.header("kv-session").to_owned();
        assert_eq!(read(&api, uri, &old).await.status, 200);
        set_floor(&api, "n");
        // Another namespace takes the session, and does not make a new one of it.
        let other = read(&api, KEY, &old).await;
        assert_eq!(other.status, 200);
        for session in [&old, other.header("kv-session")] {
            let refused = read(&api, uri, session).await.problem();
            assert!(refused.status == 400 && refused.detail.contains("restored"), "{refused:?}");
        }
        let page = api.request("GET", "/v1/ns/n/keys", "").await;
        let view = body(&page)["view"].as_str().unwrap().to_owned();
        for session in [&view, page.header("kv-session")] {
            assert_eq!(read(&api, uri, session).await.status, 200);
        }
        api.world.edit_catalog(|catalog| catalog.cluster = ClusterId(catalog.cluster.0 + 1));
        assert_eq!(read(&api, KEY, &view).await.status, 400);
    }
}

#[tokio::test(start_paused = true)]
async fn a_session_of_release_0_2_works_until_a_restore() {
    let api = TestApi::new(8);
    let written = api.request("PUT", KEY, "v").await;
    let number = |name| written.header(name).parse().unwrap();
    let old = Session::from_iter([(GroupId(number("kv-group")), number("kv-index"))]).to_string();
    let continued = read(&api, KEY, &old).await;
    assert_eq!(read(&api, KEY, continued.header("kv-session")).await.status, 200);
    set_floor(&api, "default");
    for session in [&old, continued.header("kv-session")] {
        assert_eq!(read(&api, KEY, session).await.status, 400);
    }
}

#[tokio::test(start_paused = true)]
async fn all_routes_count_above_the_floor() {
    let api = TestApi::new(8);
    set_floor(&api, "default");
    let post = async |route: &str, sent: Value| {
        let answer =
            api.request("POST", &format!("/v1/ns/default/{route}"), sent.to_string()).await;
        let mut values = serde_json::Deserializer::from_slice(&answer.body).into_iter::<Value>();
        values.next().unwrap().unwrap()
    };
    let is_above = |number: &Value| (FLOOR + 1..FLOOR + 100).contains(&number.as_u64().unwrap());
    assert!(is_above(&post("locks/job", json!({"ttl": "30s"})).await["token"]));
    assert!(is_above(&post("batch", json!({"put": "k", "value": "1"})).await["revision"]));
    let txn = post("txn", json!({"then": [{"put": "k", "value": "2"}]})).await;
    assert!(is_above(&txn["revision"]));
    assert_eq!(txn["results"][0]["etag"], api.request("GET", KEY, "").await.header("etag"));
    let written = api.request("PUT", KEY, "3").await;
    assert!(is_above(&written.header("kv-revision").parse().unwrap()));
    // The ETag that the same write had in the old cluster.
    let old = format!("\"{}-{}\"", written.header("kv-group"), written.header("kv-index"));
    assert_eq!(api.with("GET", KEY, &[("if-none-match", &old)], "").await.status, 200);
    let refused = api.with("PUT", KEY, &[("if-match", &old)], "4").await;
    assert_eq!((refused.status, refused.header("etag")), (412, written.header("etag")));
    assert_eq!(
        api.with("PUT", KEY, &[("if-match", written.header("etag"))], "4").await.status,
        204
    );
}
