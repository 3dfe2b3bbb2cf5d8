//! Tests of scans over HTTP.

use serde_json::Value;

use crate::tests::TestApi;

async fn filled() -> TestApi {
    let api = TestApi::new(8);
    for key in ["a/1", "a/2", "b", "c/x/1", "c/y"] {
        api.request("PUT", &format!("/v1/ns/default/keys/{key}"), key).await;
    }
    api.request("PUT", "/v1/ns/default/keys/%ff", vec![0xfe]).await;
    api
}

async fn get(api: &TestApi, query: &str) -> Value {
    let answer = api.request("GET", &format!("/v1/ns/default/keys?{query}"), "").await;
    assert_eq!(answer.status, 200, "{query}: {:?}", answer.body);
    serde_json::from_slice(&answer.body).unwrap()
}

fn names(page: &Value) -> Vec<&str> {
    let items = page["items"].as_array().unwrap().iter();
    let name =
        |item: &'_ Value| ["key", "key64", "prefix"].into_iter().find(|n| !item[n].is_null());
    items.map(|item| item[name(item).unwrap()].as_str().unwrap()).collect()
}

#[tokio::test(start_paused = true)]
async fn keys_are_listed_in_order_with_the_requested_fields() {
    let api = filled().await;
    let page = get(&api, "").await;
    assert_eq!(names(&page), ["a/1", "a/2", "b", "c/x/1", "c/y", "_w"]);
    assert_eq!(
        (&page["items"][2]["value"], &page["items"][5]["value64"]),
        (&"b".into(), &"_g".into())
    );
    assert!(page["items"][0]["etag"].is_string() && page["next"].is_null());
    assert_eq!(names(&get(&api, "prefix=c/&reverse=1&fields=key").await), ["c/y", "c/x/1"]);
    assert_eq!(names(&get(&api, "start=a/2&end=c/y").await), ["a/2", "b", "c/x/1"]);
    let meta = get(&api, "prefix=b&fields=meta").await;
    assert_eq!((&meta["items"][0]["version"], &meta["items"][0]["value"]), (&1.into(), &"".into()));
    assert_eq!(names(&get(&api, "delimiter=/").await), ["a/", "b", "c/", "_w"]);
    assert_eq!(names(&get(&api, "prefix=c/&delimiter=/").await), ["c/x/", "c/y"]);
    assert_eq!(get(&api, "fields=count").await["count"], 6);
    assert_eq!(get(&api, "fields=count&delimiter=/").await["count"], 4);
}

#[tokio::test(start_paused = true)]
async fn pages_share_one_view_and_are_linked() {
    let api = filled().await;
    let mut uri = "/v1/ns/default/keys?limit=2&fields=key".to_owned();
    let mut found = Vec::new();
    loop {
        let answer = api.request("GET", &uri, "").await;
        let page: Value = serde_json::from_slice(&answer.body).unwrap();
        found.extend(names(&page).into_iter().map(str::to_owned));
        // These changes are not part of the view.
        api.request("PUT", "/v1/ns/default/keys/c/z", "new").await;
        api.request("DELETE", "/v1/ns/default/keys/c/y", "").await;
        let Some(next) = page["next"].as_str() else { break };
        let link = answer.header("link");
        assert!(link.contains(next) && link.ends_with("; rel=\"next\""), "{link}");
        uri = link[1..].split('>').next().unwrap().to_owned();
    }
    assert_eq!(found, ["a/1", "a/2", "b", "c/x/1", "c/y", "_w"]);
    api.world.trim(api.world.index());
    let gone = api.request("GET", &uri, "").await;
    assert_eq!((gone.status, gone.problem().code.as_str()), (410, "view_gone"));
}

#[tokio::test(start_paused = true)]
async fn stream_has_item_lines_and_an_end_line() {
    let api = filled().await;
    let ndjson = [("accept", "application/x-ndjson")];
    let answer = api.with("GET", "/v1/ns/default/keys?prefix=a/", &ndjson, "").await;
    assert_eq!(answer.header("content-type"), "application/x-ndjson");
    let text = String::from_utf8(answer.body.to_vec()).unwrap();
    let lines: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(lines.len(), 3);
    assert_eq!((&lines[0]["key"], &lines[1]["value"]), (&"a/1".into(), &"a/2".into()));
    assert_eq!(lines[2], serde_json::json!({"end": true, "count": 2}));
}

#[tokio::test(start_paused = true)]
async fn invalid_scans_are_refused() {
    let api = filled().await;
    let page = get(&api, "limit=1").await;
    let cursor = page["next"].as_str().unwrap();
    for (query, code) in [
        (format!("limit=1&reverse=1&cursor={cursor}"), "invalid_cursor"),
        (format!("prefix=a&cursor={cursor}"), "invalid_cursor"),
        (format!("cursor={}", &cursor[1..]), "invalid_cursor"),
        ("limit=0".into(), "invalid"),
        ("limit=10001".into(), "invalid"),
        ("fields=all".into(), "invalid"),
        ("prefix=a&prefix64=YQ".into(), "invalid"),
        ("read=bounded&max_staleness=1s".into(), "invalid"),
        ("fields=count&limit=3".into(), "invalid"),
    ] {
        let answer = api.request("GET", &format!("/v1/ns/default/keys?{query}"), "").await;
        assert_eq!((answer.status, answer.problem().code.as_str()), (400, code), "{query}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_prefix_is_deleted_only_with_a_confirmation() {
    let api = filled().await;
    let uri = "/v1/ns/default/keys?prefix=a/";
    for headers in [&[][..], &[("kv-confirm", "all")]] {
        let refused = api.with("DELETE", uri, headers, "").await;
        assert_eq!(
            (refused.status, refused.problem().code.as_str()),
            (428, "confirmation_missing")
        );
    }
    let answer = api.with("DELETE", uri, &[("kv-confirm", "prefix")], "").await;
    assert_eq!((answer.status, &answer.body[..]), (200, &br#"{"deleted":2}"#[..]));
    assert_eq!(get(&api, "fields=count").await["count"], 4);
}

#[tokio::test(start_paused = true)]
async fn items_have_the_text_of_envelopes() {
    let api = filled().await;
    api.request("PUT", "/v1/ns/default/keys/b?ttl=1h", "\"\0\n").await;
    let mut envelopes = Vec::new();
    let service = &api.service;
    let deadline = service.env().clock.now() + std::time::Duration::from_secs(1);
    let (request, context) =
        (super::ScanRequest::default(), tetrarch_service::Context::new(deadline, "test"));
    for item in service.scan("default", request, 10, None, context).await.unwrap().items {
        let tetrarch_service::Item::Key { key, group, row: Some(row), .. } = item else {
            panic!("{item:?}")
        };
        envelopes.push(crate::handlers::keys::envelope::envelope(&key, group, &row, true));
    }
    assert!(envelopes.iter().any(|envelope| envelope.lease.is_some()));
    let body = api.request("GET", "/v1/ns/default/keys", "").await.body;
    let mut page: super::ScanPage = serde_json::from_slice(&body).unwrap();
    page.items =
        Some(envelopes.into_iter().map(|it| tetrarch_wire::ScanItem::Row(Box::new(it))).collect());
    assert_eq!(body, serde_json::to_string(&page).unwrap());
}
