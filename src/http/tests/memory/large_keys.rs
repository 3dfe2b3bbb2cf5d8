//! Tests of the memory that large sets and maps of eventual namespaces take on each route.

use futures_util::future::join_all;

use super::*;

const ALL: &str = "/v1/ns/e/keys";
const SET: &str = "/v1/ns/e/keys/large";
const BATCH: &str = "/v1/ns/e/batch";
const OP: [(&str, &str); 1] = [("content-type", "application/kv-op+json")];

/// Returns a node with the set `large` of 2 MB between the small sets `a` and `z`, and its text.
async fn node_with_large_set() -> (TestApi, MemoryBudget, String) {
    let (api, budget) = small_node("set").await;
    let elements: Vec<String> = (0..2_000).map(|number| format!("{number:01000}")).collect();
    for part in elements.chunks(250) {
        let added = api.with("PATCH", SET, &OP, json!({"set_add": part}).to_string()).await;
        assert_eq!(added.status, 200);
    }
    for key in ["a", "z"] {
        api.with("PATCH", &format!("{ALL}/{key}"), &OP, r#"{"set_add":["x"]}"#).await;
    }
    (api, budget, json!(elements).to_string())
}

/// Returns a patch that leaves the elements of the large set as they are.
fn same_again() -> String {
    json!({"set_add": [format!("{:01000}", 0)]}).to_string()
}

/// Returns the items of all pages of a scan.
async fn items(api: &TestApi, query: &str) -> Vec<Value> {
    let (mut items, mut cursor) = (Vec::new(), String::new());
    loop {
        let page = api.request("GET", &format!("{ALL}?{query}{cursor}"), "").await;
        let page: Value = serde_json::from_slice(&page.body).unwrap();
        items.extend(page["items"].as_array().unwrap().iter().cloned());
        let Some(next) = page["next"].as_str() else { return items };
        cursor = format!("&cursor={next}");
    }
}

#[tokio::test(start_paused = true)]
async fn writes_that_return_a_large_set_stay_within_the_budget() {
    let (api, budget, _) = node_with_large_set().await;
    let patch = || Request::patch(SET).header(OP[0].0, OP[0].1).body(same_again().into()).unwrap();
    let unread = join_all((0..11).map(|_| api.answer(patch()))).await;
    assert!(budget.reserved() <= budget.limit(), "{}", budget.reserved());
    let statuses: Vec<u16> = unread.iter().map(|response| response.status().as_u16()).collect();
    assert!(statuses.contains(&200) && statuses.contains(&204), "{statuses:?}");
    assert!(unread.iter().all(|response| response.headers().contains_key("kv-receipt")));
    drop(unread);
    assert_eq!(budget.reserved(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_set_without_memory_is_not_read_but_listed_and_deleted() {
    let (api, budget, _) = node_with_large_set().await;
    budget.set_limit(3 * MIB);
    assert_overloaded(&api.request("GET", SET, "").await);
    assert_overloaded(&api.request("GET", &format!("{ALL}?prefix=l"), "").await);
    let batch = api.request("POST", BATCH, "{\"get\":\"large\"}\n{\"get\":\"a\"}").await;
    assert_eq!([&lines(&batch)[0]["status"], &lines(&batch)[1]["status"]], [503, 200]);
    assert_eq!(api.with("PATCH", SET, &OP, same_again()).await.status, 204);
    assert_eq!(items(&api, "fields=key").await[1], json!({"key": "large"}));
    assert_eq!(items(&api, "delimiter=r").await[1], json!({"prefix": "lar"}));
    let count = api.request("GET", &format!("{ALL}?fields=count"), "").await;
    assert_eq!(lines(&count)[0]["count"], 3);

    let (prefix, confirm) = (format!("{ALL}?prefix=l"), [("kv-confirm", "prefix")]);
    assert_eq!(lines(&api.with("DELETE", &prefix, &confirm, "").await)[0]["deleted"], 1);
    assert_eq!(api.request("GET", SET, "").await.status, 404);
}

#[tokio::test(start_paused = true)]
async fn a_minimal_patch_returns_its_receipt_and_no_value() {
    let (api, _) = small_node("set").await;
    let minimal = ("prefer", "return=minimal");
    let alone = api.with("PATCH", SET, &[OP[0], minimal], r#"{"set_add":["a"]}"#).await;
    assert_eq!(alone.status, 204);
    assert_eq!(alone.header("preference-applied"), "return=minimal");
    assert!(alone.body.is_empty() && !alone.header("kv-receipt").is_empty());
    let batch = "{\"patch\":\"large\",\"set_add\":[\"b\"]}\n{\"get\":\"large\"}";
    let results = lines(&api.with("POST", BATCH, &[minimal], batch).await);
    assert_eq!(results[0]["status"], 204);
    assert!(results[0]["value"].is_null() && results[0]["receipt"].is_string());
    assert_eq!(results[1]["value"], r#"["a","b"]"#);
    let other = api.with("PATCH", SET, &[OP[0], ("prefer", "wait=x")], r#"{"set_add":[]}"#).await;
    assert_eq!(other.status, 200);
}

#[tokio::test(start_paused = true)]
async fn a_large_set_is_the_same_on_every_route() {
    let (api, budget, text) = node_with_large_set().await;
    assert!(api.request("GET", SET, "").await.body == text);
    assert!(api.with("PATCH", SET, &OP, same_again()).await.body == text);
    for (query, keys) in [("limit=9", ["a", "large", "z"]), ("reverse=1", ["z", "large", "a"])] {
        let items = items(&api, query).await;
        assert_eq!(items.iter().map(|item| &item["key"]).collect::<Vec<_>>(), keys);
        assert!(items[1]["value"] == text, "{query}");
    }
    let get = "{\"get\":\"large\"}\n";
    let answer = api.request("POST", BATCH, get.repeat(3)).await;
    assert!(lines(&answer)[..3].iter().all(|line| line["value"] == text));
    let answer = api.request("POST", BATCH, format!("{get}{{\"delete\":\"large\"}}")).await;
    assert!(lines(&answer)[0]["value"] == text, "a read does not see a later write");
    assert_eq!(budget.reserved(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_set_beyond_the_default_budget_is_read_if_the_process_can() {
    let (api, budget, text) = node_with_large_set().await;
    budget.set_default_limit(Some(8 * MIB));
    budget.set_limit(MIB);
    assert!(api.request("GET", SET, "").await.body == text);
    assert_eq!(budget.reserved(), 0);
}
