//! Tests of eventual namespaces: retried patches, concurrent values, and the session of a batch.

use super::retries::led_by;
use super::*;

const UNDETERMINED: Step = Step::Problem(504, "undetermined", "unknown");

fn add(key: &[u8]) -> BatchOp {
    BatchOp { op: ops::add(key, 1), ..BatchOp::default() }
}

#[tokio::test]
async fn only_an_endpoint_that_is_one_node_may_execute_a_retried_patch() {
    for (members, is_one_node) in
        [(&["own", "b:1"][..], true), (&["a:1"][..], true), (&["a:1", "b:1"][..], false)]
    {
        let (url, script) = serve(vec![Step::Lose, UNDETERMINED, Step::Answer(200, "1")]).await;
        let nodes =
            members.iter().flat_map(|it| led_by(&it.replace("own", &url), "c").nodes).collect();
        *script.view.lock() = Some(ClusterView { nodes, ..ClusterView::default() });
        let pinned = ClientOptions { pinned: true, ..options(&[&url], TIMEOUT) };
        let client = Client::new(pinned, &Env::tokio()).unwrap();
        client.patch("e", b"k", &Patch::Add(1.into())).await.unwrap();
        assert_eq!(*script.tried_elsewhere.lock(), [false, true, !is_one_node], "{members:?}");
    }
}

#[tokio::test]
async fn halves_of_a_batch_tell_of_the_unanswered_try_of_the_whole() {
    let (url, script) = serve(vec![
        Step::Lose,
        Step::Answer(413, "a proxy's page"),
        Step::Answer(200, r#"{"n":1,"status":200,"outcome":"applied"}"#),
        Step::Answer(200, r#"{"n":2,"status":200,"outcome":"applied"}"#),
    ])
    .await;
    client(&[&url], 60_000).batch_once("e", &[add(b"a"), add(b"b")]).await.unwrap();
    assert_eq!(*script.tried_elsewhere.lock(), [false, true, true, true]);
}

#[tokio::test]
async fn batch_advances_the_session() {
    let lines = [
        r#"{"n":1,"status":200,"outcome":"applied"}"#,
        r#"{"end":true,"ops":1,"failed":0,"session":"s"}"#,
    ];
    let (url, _) = serve(vec![Step::Lines(lines.map(str::to_owned).into(), false)]).await;
    let client = client(&[&url], 60_000);
    client.batch_once("e", &[add(b"a")]).await.unwrap();
    assert_eq!(client.session().as_deref(), Some("s"));
}

#[tokio::test]
async fn resolve_writes_only_for_siblings_and_keeps_their_ttl() {
    let siblings = r#"{"key":"k","etag":"e","context":"c","siblings":[
        {"value":"a","receipt":"1","modified":"t"},{"value64":"Yg","receipt":"2","modified":"t"}]}"#;
    let read = Step::WithHeader(300, (wire::KV_EXPIRES_IN, "900"), siblings);
    let (url, script) = serve(vec![read, Step::Answer(204, ""), Step::Answer(200, "ab")]).await;
    let client = client(&[&url], 60_000);
    for _ in 0..2 {
        let merged = client.resolve("e", b"k", |values| Bytes::from(values.concat())).await;
        assert_eq!(merged.unwrap().unwrap(), "ab");
    }
    assert_eq!(*script.bodies.lock(), ["", "ab", ""]);
    assert_eq!(*script.queries.lock(), ["", "ttl=keep%2C1000ms", ""]);
}
