//! Tests of scans, watches and batches against a server that breaks off at critical points.

use futures_util::{StreamExt, TryStreamExt, stream};

use super::*;
use tetrarch_wire::OpResult;

fn put(key: &str, index: u64, seq: u64) -> String {
    format!(
        r#"{{"type":"put","key":"{key}","value":"v","group":1,"index":{index},"seq":{seq},"cursor":"c{index}"}}"#
    )
}

async fn take(client: &Client, request: WatchRequest, count: usize) -> Vec<Event> {
    let events = client.watch("default", request).take(count);
    events.try_collect().await.unwrap()
}

fn keys(events: &[Event]) -> Vec<String> {
    let key = |event: &Event| match event {
        Event::Change(change) => String::from_utf8_lossy(&change.row.key).into_owned(),
        Event::Synced { .. } => "synced".to_owned(),
        Event::Bookmark { .. } => "bookmark".to_owned(),
        Event::Restarted => "restarted".to_owned(),
    };
    events.iter().map(key).collect()
}

#[tokio::test]
async fn watch_resumes_without_loss_or_repetition() {
    // The stream ends within an entry of two changes: the cursor precedes a change that the other
    // node repeats.
    let first = vec![put("a", 5, 0), put("b", 6, 0)];
    let (one, at_one) = serve(vec![Step::Lines(first, true)]).await;
    let second = vec![put("b", 6, 0), put("c", 6, 1), put("d", 9, 0)];
    let (other, at_other) = serve(vec![Step::Lines(second, true)]).await;
    let events = take(&client(&[&one, &other], 60_000), WatchRequest::default(), 4).await;
    assert_eq!(keys(&events), ["a", "b", "c", "d"]);
    assert_eq!(*at_one.queries.lock(), ["since=now"]);
    assert_eq!(*at_other.queries.lock(), ["since=c6"]);
}

#[tokio::test]
async fn watch_broken_in_initial_rows_reports_a_restart() {
    let initial = put("a", 5, 0).replace(r#""seq""#, r#""initial":true,"seq""#);
    let synced = r#"{"type":"synced","cursor":"c7"}"#.to_owned();
    let (url, script) = serve(vec![
        Step::Lines(vec![initial.clone()], true),
        Step::Lines(vec![initial, synced], true),
        Step::Lines(vec![put("b", 8, 0)], true),
    ])
    .await;
    let request = WatchRequest { initial: true, ..WatchRequest::default() };
    let events = take(&client(&[&url], 60_000), request, 5).await;
    assert_eq!(keys(&events), ["a", "restarted", "a", "synced", "b"]);
    assert_eq!(*script.queries.lock(), ["since=now&initial=1", "since=now&initial=1", "since=c7"]);
}

#[tokio::test]
async fn unit_is_returned_whole_after_broken_connections() {
    let line = |kind: &str| format!(r#"{{"type":"{kind}","cursor":"{kind}"}}"#);
    let initial = put("a", 5, 0).replace(r#""seq""#, r#""initial":true,"seq""#);
    let (url, script) = serve(vec![
        Step::Lines(vec![line("bookmark"), initial.clone()], true),
        Step::Lines(vec![initial, line("synced"), put("b", 9, 0), line("bookmark")], true),
        Step::Lines(vec![put("c", 9, 1), line("commit"), put("d", 7, 0), line("commit")], true),
    ])
    .await;
    let client = client(&[&url], 60_000);
    let request = WatchRequest { initial: true, ..WatchRequest::default() };
    let units =
        client.watch_units("default", request).map_ok(|it| (it.changes.len(), it.is_initial));
    let units: Vec<_> = units.take(3).try_collect().await.unwrap();
    assert_eq!(units, [(1, true), (2, false), (1, false)]);
    assert_eq!(script.queries.lock()[2], "since=bookmark&units=1");
}

/// Its status ends a call at once, as the timeout does after many a 503.
const BEHIND: &str = r#"{"type":"t","title":"t","status":501,"detail":"d","code":"session_behind",
    "outcome":"not_applied","request_id":"r","restart":"c99"}"#;

#[tokio::test]
async fn watch_with_initial_rows_restarts_if_all_nodes_are_behind() {
    let synced = r#"{"type":"synced","cursor":"c0"}"#.to_owned();
    let (url, script) = serve(vec![
        Step::Lines(vec![synced.clone(), put("a", 1, 0)], true),
        Step::Answer(501, BEHIND),
        Step::Lines(vec![synced, put("b", 1, 0)], true),
    ])
    .await;
    let request = WatchRequest { initial: true, ..WatchRequest::default() };
    let events = take(&client(&[&url], 60_000), request, 5).await;
    assert_eq!(keys(&events), ["synced", "a", "restarted", "synced", "b"]);
    assert_eq!(*script.queries.lock(), ["since=now&initial=1", "since=c1", "since=now&initial=1"]);
}

#[tokio::test]
async fn watch_without_initial_rows_goes_on_if_all_nodes_are_behind() {
    let (url, script) = serve(vec![
        Step::Lines(vec![put("a", 1, 0)], true),
        Step::Answer(501, BEHIND),
        Step::Lines(vec![put("b", 2, 0)], true),
    ])
    .await;
    let events = take(&client(&[&url], 60_000), WatchRequest::default(), 3).await;
    assert_eq!(keys(&events), ["a", "restarted", "b"]);
    assert_eq!(*script.queries.lock(), ["since=now", "since=c1", "since=c99"]);
}

#[tokio::test]
async fn trimmed_watch_returns_a_restart_cursor() {
    let (url, _) = serve(vec![
        Step::Lines(vec![put("a", 5, 0)], true),
        Step::Problem(503, "unavailable", "not_applied"),
        Step::Answer(
            410,
            r#"{"type":"t","title":"t","status":410,"detail":"d","code":"history_trimmed",
                "outcome":"not_applied","request_id":"r","restart":"c99"}"#,
        ),
    ])
    .await;
    let client = client(&[&url], 60_000);
    let mut events = std::pin::pin!(client.watch("default", WatchRequest::default()));
    events.next().await.unwrap().unwrap();
    match events.next().await.unwrap() {
        Err(ClientError::Gone { restart, .. }) => assert_eq!(restart.unwrap(), "c99"),
        other => panic!("{other:?}"),
    }
    assert!(events.next().await.is_none(), "the error is final");
}

#[tokio::test]
async fn a_scan_requests_a_failed_page_again() {
    let (url, script) = serve(vec![
        Step::Answer(200, r#"{"items":[{"key":"a","value":"1"},{"prefix":"b/"}],"next":"p2"}"#),
        Step::Lose,
        Step::Answer(200, r#"{"items":[{"key64":"_w","value64":"_g"}]}"#),
    ])
    .await;
    let items: Vec<_> = client(&[&url], 20_000)
        .scan("default", ScanRequest::default())
        .try_collect()
        .await
        .unwrap();
    let Some(Item::Row(last)) = items.last() else { panic!("{items:?}") };
    assert_eq!(
        (items.len(), &last.key[..], last.value.as_deref()),
        (3, &b"\xff"[..], Some(&b"\xfe"[..]))
    );
    assert_eq!(script.queries.lock()[1..], ["fields=value&cursor=p2", "fields=value&cursor=p2"]);
}

#[tokio::test]
async fn stream_without_its_last_line_is_an_error() {
    let row = r#"{"key":"a","value":"1"}"#.to_owned();
    let end = r#"{"end":true,"count":1}"#.to_owned();
    let short = r#"{"end":true,"count":2}"#.to_owned();
    let cases = [
        (vec![row.clone()], false, false),
        (vec![row.clone()], true, false),
        (vec![row.clone(), short], false, false),
        (vec![row, end], false, true),
    ];
    for (lines, cut, good) in cases {
        let (url, _) = serve(vec![Step::Lines(lines.clone(), cut)]).await;
        let items = client(&[&url], 60_000).scan_stream("default", ScanRequest::default());
        let items: Result<Vec<_>, _> = items.try_collect().await;
        assert_eq!(items.is_ok(), good, "{lines:?} {items:?}");
    }
}

fn result(n: u64, status: u16) -> String {
    let outcome = if status < 400 { "applied" } else { "not_applied" };
    format!(r#"{{"n":{n},"status":{status},"outcome":"{outcome}"}}"#)
}

#[tokio::test]
async fn batch_retries_only_unsettled_operations() {
    let end = r#"{"end":true,"ops":3,"failed":1}"#.to_owned();
    let (url, script) = serve(vec![
        Step::Lose,
        Step::Lines(vec![result(1, 201), result(2, 503), result(3, 412), end.clone()], false),
        Step::Lines(vec![result(2, 200), end], false),
    ])
    .await;
    let ops = (0..3).map(|n: u8| BatchOp { op: ops::put(&[b'a' + n], b"v"), ..BatchOp::default() });
    let results = client(&[&url], 20_000).batch("default", stream::iter(ops.collect::<Vec<_>>()));
    let results: Vec<BatchResult> = results.try_collect().await.unwrap();
    let statuses: Vec<_> = results.iter().map(|result| (result.n, result.status)).collect();
    assert_eq!(statuses, [(1, 201), (2, 200), (3, 412)]);
    let keys = script.keys.lock().clone();
    assert!(keys.len() == 3 && keys.iter().all(|key| key.is_some() && *key == keys[0]), "{keys:?}");
    let bodies = script.bodies.lock();
    assert_eq!(bodies[0], bodies[1]);
    assert_eq!(bodies[2], "\n{\"put\":\"b\",\"value\":\"v\"}\n\n");
}

#[tokio::test]
async fn refused_line_after_a_lost_response_does_not_prove_failure() {
    let forbidden = r#"{"n":1,"status":403,"outcome":"not_applied","code":"forbidden"}"#;
    let lines = || Step::Lines(vec![forbidden.to_owned(), result(2, 412)], false);
    let (url, _) = serve(vec![Step::Lose, lines(), lines()]).await;
    let client = client(&[&url], 60_000);
    let op = |key: &[u8]| BatchOp { op: ops::put(key, b"v"), ..BatchOp::default() };
    for first in [Outcome::Unknown, Outcome::NotApplied] {
        let results = client.batch_once("default", &[op(b"a"), op(b"b")]).await.unwrap();
        let found: Vec<_> = results.iter().map(|result| (result.status, result.outcome)).collect();
        assert_eq!(found, [(403, first), (412, Outcome::NotApplied)]);
    }
}

#[tokio::test]
async fn operations_of_one_key_are_never_in_one_request() {
    let one = || Step::Lines(vec![result(1, 200)], false);
    let (url, script) = serve(vec![one(), one()]).await;
    let op = |value: &[u8]| BatchOp { op: ops::put(b"k", value), ..BatchOp::default() };
    let results = client(&[&url], 60_000).batch("default", stream::iter([op(b"1"), op(b"2")]));
    let results: Vec<BatchResult> = results.try_collect().await.unwrap();
    assert_eq!(results.iter().map(|result| result.n).collect::<Vec<_>>(), [1, 2]);
    let keys = script.keys.lock();
    assert!(keys.len() == 2 && keys[0] != keys[1], "each request has its own key: {keys:?}");
}

#[tokio::test]
async fn transaction_is_encoded_and_retried_with_one_key() {
    let done =
        r#"{"succeeded":true,"results":[{"op":"put","key":"k"}],"revision":4,"group":1,"index":9}"#;
    let (url, script) = serve(vec![Step::Lose, Step::Answer(200, done)]).await;
    let txn = Txn::new()
        .when(ops::version(b"k", ops::CompareOp::Eq, 0))
        .then(ops::put(b"k", b"v"))
        .or_else(ops::get(b"k"));
    let done = client(&[&url], 20_000).txn("default", &txn).await.unwrap();
    assert_eq!(
        done.results[0],
        OpResult { op: "put".into(), key: Some("k".into()), ..OpResult::default() }
    );
    assert_eq!(
        script.bodies.lock()[0],
        r#"{"if":[{"key":"k","version":0,"op":"eq"}],"then":[{"put":"k","value":"v"}],"else":[{"get":"k"}]}"#
    );
    let keys = script.keys.lock().clone();
    assert_eq!(keys[0], keys[1]);
}

/// The lines of a batch response: the statuses of its operations, and the end.
fn batch_lines(statuses: &[(u64, u16, &str)]) -> Step {
    let line = |(n, status, outcome): &(u64, u16, &str)| {
        format!(r#"{{"n":{n},"status":{status},"outcome":"{outcome}"}}"#)
    };
    let end = format!(r#"{{"end":true,"count":{}}}"#, statuses.len());
    Step::Lines(statuses.iter().map(line).chain([end]).collect(), false)
}

#[tokio::test]
async fn unanswered_retry_of_an_operation_is_unknown() {
    let first = batch_lines(&[(1, 201, "applied"), (2, 503, "not_applied")]);
    let (url, _) = serve(vec![first, Step::Lose]).await;
    let ops =
        ["a", "b"].map(|key| BatchOp { op: ops::put(key.as_bytes(), b"1"), ..BatchOp::default() });
    let (client, clock) = client_with_clock(&[&url]);
    let batch = client.batch_once("default", &ops);
    let results = with_deadline_when(&clock, || has_failed(&client, &url), batch).await.unwrap();
    let outcomes: Vec<_> = results.iter().map(|result| result.outcome).collect();
    assert_eq!(outcomes, [Outcome::Applied, Outcome::Unknown]);
}

#[tokio::test]
async fn only_a_stored_refusal_settles_a_lost_operation() {
    for (status, code, replayed, outcome) in [
        (412, "precondition_failed", false, Outcome::NotApplied),
        (413, "too_large", false, Outcome::Unknown),
        (404, "lease_not_found", false, Outcome::Unknown),
        (404, "lease_not_found", true, Outcome::NotApplied),
        (409, "patch_conflict", false, Outcome::Unknown),
        (409, "patch_conflict", true, Outcome::NotApplied),
    ] {
        let line = format!(
            r#"{{"n":1,"status":{status},"code":"{code}","outcome":"not_applied","replayed":{replayed}}}"#
        );
        let (url, _) = serve(vec![Step::Lose, Step::Lines(vec![line], false)]).await;
        let op = BatchOp { op: ops::add(b"a", 1), ..BatchOp::default() };
        let results = client(&[&url], 60_000).batch_once("default", &[op]).await.unwrap();
        assert_eq!((results[0].code.as_deref(), results[0].outcome), (Some(code), outcome));
    }
}

#[tokio::test]
async fn unknown_operation_without_key_is_not_retried() {
    let (url, script) = serve(vec![batch_lines(&[(1, 504, "unknown")])]).await;
    let op = BatchOp { op: ops::put(b"a", b"1"), ..BatchOp::default() };
    let client = client(&[&url], 60_000);
    let results = client.batch_with("default", stream::iter([op]), Idempotency::Off);
    let results: Vec<_> = results.try_collect().await.unwrap();
    assert_eq!((results.len(), results[0].outcome), (1, Outcome::Unknown));
    assert_eq!(script.seen.lock().len(), 1);
}

#[tokio::test]
async fn patches_and_batches_are_minimal_only_on_request() {
    for is_minimal in [false, true] {
        let (url, script) =
            serve(vec![Step::Answer(200, "1"), batch_lines(&[(1, 200, "applied")])]).await;
        let client = client(&[&url], 60_000).with_minimal_patches(is_minimal);
        let patched = client.patch("e", b"k", &Patch::Add(1.into())).await.unwrap();
        assert_eq!(patched.value.is_none(), is_minimal);
        client
            .batch_once("e", &[BatchOp { op: ops::add(b"k", 1), ..BatchOp::default() }])
            .await
            .unwrap();
        assert_eq!(*script.minimal.lock(), [is_minimal; 2]);
    }
}

#[tokio::test]
async fn refused_batch_says_why_it_waits_and_makes_no_hasty_last_try() {
    static NOTES: Mutex<Vec<String>> = Mutex::new(Vec::new());
    const FULL: &str =
        r#"{"n":1,"status":503,"outcome":"not_applied","code":"overloaded","detail":"full"}"#;
    for (remaining_ms, status, notes) in [(400, 503, 0), (30_000, 201, 1)] {
        let (url, _) =
            serve(vec![Step::Answer(200, FULL), batch_lines(&[(1, 201, "applied")])]).await;
        let (client, clock) = client_with_clock(&[&url]);
        let notify: fn(&ClientError) = |error| NOTES.lock().push(error.to_string());
        let client =
            client.with_retry_policy(RetryPolicy { refused_for: None, notify: Some(notify) });
        let client = client.with_http_version(HttpVersion::Http1);
        let ops = [BatchOp { op: ops::put(b"a", b"1"), ..BatchOp::default() }];
        let pass =
            async { clock.advance(TIMEOUT.saturating_sub(Duration::from_millis(remaining_ms))) };
        let (results, ()) = tokio::join!(biased; client.batch_once("e", &ops), pass);
        assert_eq!(results.unwrap()[0].status, status);
        assert_eq!(*NOTES.lock(), vec!["full (overloaded, HTTP 503)"; notes]);
    }
}

/// Returns the fields of rows that cannot be decoded.
fn malformed_rows() -> [&'static str; 3] {
    [r#""value":"v""#, r#""key64":"?","value":"v""#, r#""key":"b","value64":"?""#]
}

#[tokio::test]
async fn watch_never_passes_a_change_that_it_cannot_decode() {
    for fields in malformed_rows() {
        let malformed = put("b", 6, 0).replace(r#""key":"b","value":"v""#, fields);
        let first = vec![put("a", 5, 0), malformed, put("c", 7, 0)];
        let second = vec![put("b", 6, 0), put("c", 7, 0), put("d", 8, 0)];
        let (url, script) = serve(vec![Step::Lines(first, true), Step::Lines(second, true)]).await;
        let events = take(&client(&[&url], 60_000), WatchRequest::default(), 3).await;
        assert_eq!(keys(&events), ["a", "b", "c"], "{fields}");
        assert_eq!(*script.queries.lock(), ["since=now", "since=c5"], "{fields}");
    }
}

#[tokio::test]
async fn page_with_a_row_that_cannot_be_decoded_fails() {
    for fields in malformed_rows() {
        let body = format!(r#"{{"items":[{{"key":"a"}},{{{fields}}}]}}"#).leak();
        let (url, _script) = serve(vec![Step::Answer(200, body)]).await;
        let page =
            client(&[&url], 60_000).scan_page("default", &ScanRequest::default(), None).await;
        assert!(matches!(page, Err(ClientError::Strange { .. })), "{fields}: {page:?}");
    }
}

#[tokio::test]
async fn streamed_row_has_the_expiry_of_an_eventual_value() {
    let lines = [r#"{"key":"a","value":"v","expires_at_ms":7}"#, r#"{"end":true,"count":1}"#];
    let (url, _script) = serve(vec![Step::Lines(lines.map(str::to_owned).into(), false)]).await;
    let items = client(&[&url], 60_000).scan_stream("default", ScanRequest::default());
    let items: Vec<Item> = items.try_collect().await.unwrap();
    assert!(matches!(&items[..], [Item::Row(row)] if row.expires_at_ms == Some(7)), "{items:?}");
}

#[tokio::test]
async fn export_goes_on_from_its_cursor_after_a_broken_connection() {
    let first = r#"{"items":[{"key":"a","value":"1"}],"next":"after-a"}"#;
    let last = r#"{"items":[{"key":"b","value":"2","lease":"l","expires_at_ms":9,"ttl_ms":5}]}"#;
    let (url, script) =
        serve(vec![Step::Answer(200, first), Step::Lose, Step::Answer(200, last)]).await;
    let export = client(&[&url], 60_000).export("default", ScanRequest::default(), 1);
    let export: Vec<_> = export.try_collect().await.unwrap();
    let [Exported::Value(a, _), Exported::Value(b, expiry)] = &export[..] else {
        panic!("{export:?}")
    };
    assert_eq!([&a.key, &b.key], ["a", "b"]);
    assert_eq!((expiry.deadline_ms, expiry.ttl_ms), (Some(9), Some(5)));
    let queries = script.queries.lock().clone();
    assert!(queries[2].ends_with("cursor=after-a&deadlines=1"), "{queries:?}");
}
