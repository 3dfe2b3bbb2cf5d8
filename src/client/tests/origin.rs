//! Tests that no call takes a proxy's own 200 for a success, and that all work without a node's headers.

use super::*;

const JSON: &str = "application/json";
const TEXT: &str = "text/plain";

/// Makes a call with two responses of a proxy, and then with that of a node whose headers a proxy has removed.
async fn assert_needs_node<T>(
    of_node: Step,
    call: impl AsyncFn(&Client) -> Result<T, ClientError>,
) {
    let steps = vec![Step::Bare(200, TEXT, "OK"), Step::Bare(200, JSON, r#"{"ok":true}"#), of_node];
    let (url, script) = serve(steps).await;
    let client = client(&[&url], 60_000);
    for _response_of_proxy in 0..2 {
        let Err(error) = call(&client).await else { panic!("accepted: {:?}", script.seen.lock()) };
        assert_eq!(error.outcome(), Outcome::Unknown, "{:?}: {error}", script.seen.lock());
        assert!(error.to_string().contains("a proxy may have sent it"), "{error}");
    }
    call(&client).await.unwrap();
}

fn json(body: &'static str) -> Step {
    Step::Bare(200, JSON, body)
}

fn no_content() -> Step {
    Step::Bare(204, TEXT, "")
}

#[tokio::test]
async fn release_of_a_lock_needs_a_node() {
    let released = json(r#"{"name":"l","released":true}"#);
    assert_needs_node(released, async |client| client.release_lock("default", "l", 7).await).await;
}

#[tokio::test]
async fn uncounted_revocation_needs_a_node() {
    for (response, is_revoked) in [(json(r#"{"ok":true}"#), false), (json(r#"{"keys":0}"#), true)] {
        let lease = Step::Answer(200, r#"{"id":"00000000000000aa","ttl_ms":3600000}"#);
        let (url, _) = serve(vec![lease, response]).await;
        let keeper = client(&[&url], 60_000).keep_lease_of("00000000000000aa").await.unwrap();
        assert_eq!(keeper.revoke_uncounted().await.is_ok(), is_revoked);
    }
}

#[tokio::test]
async fn unexpected_body_does_not_show_that_a_write_was_applied() {
    assert_needs_node(json(r#"{"keys":1}"#), async |client| client.revoke_lease("aa").await).await;
}

#[tokio::test]
async fn deletion_of_a_namespace_needs_a_node() {
    let deleting = Step::Bare(202, JSON, r#"{"state":"deleting"}"#);
    assert_needs_node(deleting, async |client| client.delete_namespace("n").await).await;
}

#[tokio::test]
async fn calls_without_a_result_need_a_node() {
    let advance = wire::RestoreAdvance::default();
    let finish = wire::RestoreFinish::default();
    let order = wire::LabOrder::default();
    let keys = wire::RestoreKeys::new("n", vec![wire::RestoredLease::new(1, 1_000)], Vec::new());
    let block = || Bytes::from("rows");
    assert_needs_node(no_content(), async |client| client.advance_restore(1, &advance).await).await;
    assert_needs_node(no_content(), async |client| client.restore_keys(1, &keys).await).await;
    assert_needs_node(no_content(), async |client| client.restore_block("n", block()).await).await;
    assert_needs_node(no_content(), async |client| client.finish_restore(1, finish).await).await;
    assert_needs_node(no_content(), async |client| client.abort_restore("n").await).await;
    assert_needs_node(no_content(), async |client| client.order_lab(&order).await).await;
}

#[tokio::test]
async fn response_of_a_proxy_is_no_empty_scan() {
    let all = ScanRequest::default();
    let empty = json(r#"{"items":[]}"#);
    assert_needs_node(empty, async |client| client.scan_page("default", &all, None).await).await;
    let none = json(r#"{"count":0}"#);
    assert_needs_node(none, async |client| client.count("default", &all).await).await;
}

#[tokio::test]
async fn downloads_need_a_node() {
    let of_type = |content_type| Step::Bare(200, content_type, "bytes");
    let copy = of_type(wire::COPY_TYPE);
    assert_needs_node(copy, async |client| client.export_copy("n", None, false).await).await;
    assert_needs_node(of_type(wire::ROWS_TYPE), async |client| client.group_rows(1).await).await;
    let changes = of_type(wire::CHANGES_TYPE);
    assert_needs_node(changes, async |client| client.group_changes(1, 0).await).await;
    let metrics = Step::Bare(200, TEXT, "tetrarch_groups 3\n");
    let read_metrics = async |client: &Client| {
        let endpoint = &client.inner.options.endpoints[0];
        client.metrics(endpoint).await
    };
    assert_needs_node(metrics, read_metrics).await;
}

#[tokio::test]
async fn proxy_is_not_a_ready_node() {
    for (body, is_ready) in [("OK", false), ("ready\n", true)] {
        let url = serve_text(body).await;
        assert_eq!(client(&[&url], 60_000).ready(&url).await, is_ready);
    }
}
