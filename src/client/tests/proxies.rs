//! Tests of what the client does behind a proxy.

use futures_util::{TryStreamExt, stream};

use super::*;

const TOO_LARGE: Step = Step::Answer(413, "<html>Request Entity Too Large</html>");

fn puts(count: u8) -> Vec<BatchOp> {
    (0..count).map(|n| BatchOp { op: ops::put(&[b'a' + n], b"v"), ..BatchOp::default() }).collect()
}

fn applied(numbers: &[u64]) -> Step {
    let line = |n: &u64| format!(r#"{{"n":{n},"status":201,"outcome":"applied"}}"#);
    Step::Lines(numbers.iter().map(line).collect(), false)
}

/// Returns the numbers of the lines that each request had operations in.
fn sent_lines(script: &Script) -> Vec<Vec<u64>> {
    let numbers = |body: &String| {
        (1..).zip(body.lines()).filter(|(_, line)| !line.is_empty()).map(|(n, _)| n).collect()
    };
    script.bodies.lock().iter().map(numbers).collect()
}

#[tokio::test]
async fn a_batch_is_split_after_413_and_keeps_key_and_line_numbers() {
    let mut steps = vec![TOO_LARGE];
    steps.extend([applied(&[1, 2]), applied(&[3, 4]), applied(&[1, 2]), applied(&[3, 4])]);
    let (url, script) = serve(steps).await;
    let client = client(&[&url], 60_000);
    for _run in 0..2 {
        let key = Idempotency::Key("job".to_owned());
        let results = client.batch_with("default", stream::iter(puts(4)), key);
        let results: Vec<BatchResult> = results.try_collect().await.unwrap();
        let statuses: Vec<_> = results.iter().map(|result| (result.n, result.status)).collect();
        assert_eq!(statuses, [(1, 201), (2, 201), (3, 201), (4, 201)]);
    }
    // The second run knows the limit.
    assert_eq!(sent_lines(&script), [&[1, 2, 3, 4][..], &[1, 2], &[3, 4], &[1, 2], &[3, 4]]);
    assert!(script.keys.lock().iter().all(|key| key.as_deref() == Some("job.1")));
}

#[tokio::test]
async fn an_operation_that_is_too_large_alone_fails_alone() {
    let (url, _) = serve(vec![TOO_LARGE, TOO_LARGE, applied(&[2])]).await;
    let results = client(&[&url], 60_000).batch_once("default", &puts(2)).await.unwrap();
    let found: Vec<_> = results.iter().map(|result| (result.status, result.outcome)).collect();
    assert_eq!(found, [(413, Outcome::NotApplied), (201, Outcome::Applied)]);
    assert_eq!(results[0].code.as_deref(), Some("too_large"));
}

#[tokio::test]
async fn a_413_after_a_lost_response_does_not_prove_failure() {
    let (url, _) = serve(vec![Step::Lose, TOO_LARGE, applied(&[1]), TOO_LARGE]).await;
    let results = client(&[&url], 60_000).batch_once("default", &puts(2)).await.unwrap();
    let outcomes: Vec<_> = results.iter().map(|result| result.outcome).collect();
    assert_eq!(outcomes, [Outcome::Applied, Outcome::Unknown]);
}

#[tokio::test]
async fn keyless_lines_are_not_repeated_after_a_response_that_is_cut() {
    let (url, script) = serve(vec![applied(&[1]), applied(&[2])]).await;
    let client = client(&[&url], 60_000);
    let results = client.batch_with("default", stream::iter(puts(2)), Idempotency::Off);
    let outcomes: Vec<_> = results.map_ok(|result| result.outcome).try_collect().await.unwrap();
    assert_eq!(outcomes, [Outcome::Applied, Outcome::Unknown]);
    assert_eq!(sent_lines(&script), [[1, 2]]);
}

#[tokio::test]
async fn a_failed_part_leaves_the_results_of_earlier_parts() {
    let refused = Step::Problem(403, "forbidden", "not_applied");
    let (url, script) = serve(vec![TOO_LARGE, TOO_LARGE, applied(&[1]), refused]).await;
    let results = client(&[&url], 60_000).batch_once("default", &puts(4)).await.unwrap();
    let statuses: Vec<_> = results.iter().map(|result| result.status).collect();
    assert_eq!(statuses, [201, 403, 403, 403]);
    assert_eq!(script.seen.lock().len(), 4);
}

#[tokio::test]
async fn lock_name_that_a_proxy_would_change_goes_into_the_query() {
    let (url, script) = serve(vec![Step::Answer(200, r#"{"name":"/a","released":true}"#)]).await;
    client(&[&url], 60_000).release_lock("default", "/a", 7).await.unwrap();
    assert_eq!(*script.seen.lock(), ["DELETE /v1/ns/default/lock"]);
    assert_eq!(*script.queries.lock(), ["name64=L2E&token=7"]);
}

#[tokio::test]
async fn a_redirect_is_no_success() {
    let (url, _) = serve(vec![Step::Answer(302, "moved"), Step::Answer(308, "moved")]).await;
    let client = client(&[&url], 60_000);
    let error = client.put("default", b"a", "v".into()).await.unwrap_err();
    assert!(error.to_string().contains("redirects") && !error.is_applied(), "{error}");
    client.get("default", b"a", ReadMode::Usual).await.unwrap_err();
}

#[tokio::test]
async fn first_connection_of_a_watch_fails_at_a_proxy() {
    let page = Step::WithHeader(200, ("content-type", "text/html"), "<html>");
    for step in [Step::Answer(404, "not found"), page] {
        let (url, _) = serve(vec![step]).await;
        let mut watch = client(&[&url], 60_000).watch("default", WatchRequest::default());
        assert!(matches!(watch.try_next().await, Err(ClientError::Strange { .. })));
        assert!(watch.is_stale() && watch.error().is_some());
    }
}

#[tokio::test]
async fn open_watch_is_stale_until_a_node_answers_again() {
    let bookmark = || Step::Lines(vec![r#"{"type":"bookmark","cursor":"c"}"#.to_owned()], false);
    let steps = vec![bookmark(), Step::Answer(200, "<html>\n"), Step::Answer(403, ""), bookmark()];
    let (url, _) = serve(steps).await;
    let mut watch = client(&[&url], 60_000).watch("default", WatchRequest::default());
    watch.try_next().await.unwrap();
    let mut status = watch.status();
    assert!(!status.is_stale());
    let mut statuses = Vec::new();
    let observe = async {
        while status.changed().await {
            if let Some(ClientError::Strange { status: found, .. }) = status.error() {
                statuses.push((found, status.is_stale()));
            }
        }
    };
    tokio::select! {
        biased;
        () = observe => panic!("the watch has ended"),
        event = watch.try_next() => assert!(event.unwrap().is_some()),
    }
    assert_eq!(statuses, [(200, true), (403, true)]);
    assert!(!watch.is_stale() && watch.error().is_none());
}

#[tokio::test]
async fn idle_watch_is_current_before_its_first_event() {
    let (url, _) = serve(vec![Step::IdleStream]).await;
    let mut watch = client(&[&url], 60_000).watch("default", WatchRequest::default());
    let mut status = watch.status();
    tokio::select! {
        biased;
        _ = status.changed() => {}
        _ = watch.try_next() => panic!("an idle watch has no item"),
    }
    assert!(!status.is_stale(), "{:?}", status.error());
}

#[tokio::test]
async fn refused_token_is_read_again_from_its_file() {
    let refused = Step::Problem(401, "unauthenticated", "not_applied");
    let (url, _) = serve(vec![refused, Step::Answer(200, "v")]).await;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "old").unwrap();
    let client = client(&[&url], 60_000).with_token_file(file.path()).unwrap();
    std::fs::write(file.path(), "new").unwrap();
    client.get("default", b"k", ReadMode::Usual).await.unwrap();
    assert_eq!(client.authorization_header().unwrap(), "Bearer new");
}

#[tokio::test]
async fn patience_ends_a_watch_that_gets_only_pages() {
    let (url, _) = serve(vec![Step::Answer(200, "<html>\n")]).await;
    let request = WatchRequest { patience: Some(Duration::ZERO), ..WatchRequest::default() };
    client(&[&url], 60_000).watch("default", request).try_next().await.unwrap_err();
}

#[tokio::test]
async fn each_cause_is_logged_at_once_and_then_once_a_minute() {
    let (client, clock) = client_with_clock(&[&free_address().await]);
    let log = failure_log::FailureLog::new(&client, String::new());
    let warns = |status| log.warn(&ClientError::Strange { endpoint: String::new(), status });
    assert_eq!([404, 502, 404].map(warns), [true, true, false]);
    clock.advance(limits::CLIENT_WARN_EVERY);
    assert_eq!([404, 404].map(warns), [true, false]);
}

#[tokio::test]
async fn success_of_a_proxy_is_no_answer() {
    let steps = vec![Step::MaintenancePage, Step::Answer(200, "v")];
    let (url, script) = serve(steps).await;
    let found = client(&[&url], 60_000).get("default", b"k", ReadMode::Linearizable).await;
    assert_eq!(found.unwrap().unwrap().value, "v");
    assert_eq!(script.seen.lock().len(), 2);
}
