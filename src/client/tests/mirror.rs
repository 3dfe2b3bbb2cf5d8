//! Tests of `Client::mirror`.

use serde_json::json;

use super::*;

/// Returns a stream of lines, each given by its type and its key or cursor.
fn stream(lines: &[(&str, &str)]) -> Step {
    let line = |at: usize| {
        let (kind, name) = lines[at];
        json!({"type": kind, "key": name, "value": "v", "cursor": name, "index": at}).to_string()
    };
    Step::Lines((0..lines.len()).map(line).collect(), false)
}

fn loaded() -> Step {
    stream(&[("put", "a"), ("synced", "s")])
}

fn no_units() -> Step {
    Step::Problem(422, "mode_unsupported", "not_applied")
}

fn keys(mirror: &Mirror) -> Vec<Bytes> {
    mirror.snapshot().unwrap().keys().cloned().collect()
}

async fn mirror_of(steps: Vec<Step>) -> (Mirror, Script) {
    let (url, script) = serve(steps).await;
    (client(&[&url], 60_000).mirror("n", b"").await.unwrap(), script)
}

#[tokio::test]
async fn mirror_shows_only_whole_units() {
    let (half, rest) =
        (stream(&[("delete", "a")]), stream(&[("put", "b"), ("commit", "c"), ("put", "d")]));
    let (mut mirror, _) = mirror_of(vec![loaded(), half, rest, Step::Hang]).await;
    let before = mirror.snapshot().unwrap();
    mirror.changed().await.unwrap();
    assert_eq!(keys(&mirror), ["b"]);
    assert!(before.contains_key(b"a".as_slice()));
}

#[tokio::test]
async fn mirror_loads_a_new_copy_when_its_cursor_is_useless() {
    for (status, code) in [(410, "history_trimmed"), (400, "invalid_cursor")] {
        let (refusal, new) =
            (Step::Problem(status, code, "not_applied"), stream(&[("put", "b"), ("synced", "t")]));
        let (mut mirror, _) = mirror_of(vec![loaded(), refusal, new, Step::Hang]).await;
        mirror.changed().await.unwrap();
        assert_eq!(keys(&mirror), ["b"]);
    }
}

#[tokio::test]
async fn every_read_returns_the_final_error() {
    let (mut mirror, _) =
        mirror_of(vec![loaded(), Step::Problem(403, "forbidden", "not_applied")]).await;
    for _ in 0..2 {
        assert_eq!(mirror.changed().await.unwrap_err().code(), Some("forbidden"));
        assert_eq!(mirror.snapshot().unwrap_err().code(), Some("forbidden"));
    }
}

#[tokio::test]
async fn eventual_namespace_is_mirrored_without_units_and_without_its_settings() {
    let steps = vec![no_units(), loaded(), stream(&[("put", "b")]), Step::Hang];
    let (mut mirror, script) = mirror_of(steps).await;
    mirror.changed().await.unwrap();
    assert_eq!(keys(&mirror), ["a", "b"]);
    assert_eq!(script.queries.lock()[2], "since=s");
    let (url, _) = serve(vec![no_units(), no_units(), no_units()]).await;
    let error = client(&[&url], 60_000).mirror("n", b"").await.unwrap_err();
    assert_eq!(error.code(), Some("mode_unsupported"));
}

#[tokio::test]
async fn mirror_asks_for_units_after_a_switch_during_its_load() {
    let half = json!({"type": "put", "key": "half", "value": "v", "revision": 1, "cursor": "c"})
        .to_string();
    let synced = json!({"type": "synced", "cursor": "s"}).to_string();
    let rows = |lines: &[&String]| Step::Lines(lines.iter().copied().cloned().collect(), false);
    for switch in [vec![rows(&[&half, &synced])], vec![rows(&[&synced]), rows(&[&half])]] {
        let reload = switch.len() + 1;
        let steps = [no_units()].into_iter().chain(switch).chain([loaded(), Step::Hang]);
        let (mut mirror, script) = mirror_of(steps.collect()).await;
        if keys(&mirror).is_empty() {
            mirror.changed().await.unwrap();
        }
        assert_eq!(keys(&mirror), ["a"]);
        assert_eq!(script.queries.lock()[reload], "since=now&initial=1&units=1");
    }
}

#[tokio::test]
async fn load_that_keeps_breaking_backs_off_and_fails() {
    let (url, script) = serve((0..100).map(|_| stream(&[("put", "a")])).collect()).await;
    let error = client(&[&url], 2_000).mirror("n", b"").await.unwrap_err();
    assert!(error.to_string().contains("each connection broke"), "{error}");
    assert!(script.queries.lock().len() < 50);
}

#[tokio::test]
async fn dropped_mirror_ends_its_task() {
    let (url, _) = serve(vec![loaded(), Step::Hang]).await;
    let client = client(&[&url], 60_000);
    drop(client.mirror("n", b"").await.unwrap());
    while Arc::strong_count(&client.inner) > 1 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn missing_namespace_ends_a_mirror_only_after_its_first_load() {
    let missing = || Step::Problem(404, "namespace_not_found", "not_applied");
    let gone = Step::Problem(410, "history_trimmed", "not_applied");
    let (url, _) = serve(vec![missing(), Step::Answer(404, ""), loaded(), gone, missing()]).await;
    let mut mirror = client(&[&url], 60_000).mirror_in_background("n", b"");
    assert_eq!(mirror.snapshot().unwrap_err().code(), Some("not_loaded"));
    assert!(mirror.is_stale());
    mirror.changed().await.unwrap();
    assert_eq!(keys(&mirror), ["a"]);
    assert_eq!(mirror.changed().await.unwrap_err().code(), Some("namespace_not_found"));
    assert!(mirror.is_stale() && mirror.error().is_some());
}

#[tokio::test]
async fn mirror_of_a_stale_view_has_no_age_until_a_node_reports_one() {
    let synced = json!({"type": "synced", "cursor": "s", "stale": true});
    let (url, _script) =
        serve(vec![Step::Lines(vec![synced.to_string()], false), Step::Hang]).await;
    let client = client(&[&url], 60_000).with_range_reads(ReadMode::Stale);
    // It is dropped before its task can send a request.
    assert_eq!(client.mirror_in_background("n", b"").age(), Duration::MAX);
    let mirror = client.mirror("n", b"").await.unwrap();
    assert_eq!((mirror.is_stale(), mirror.age()), (true, Duration::MAX));
    assert_eq!(mirror.status().stale_view(), Some(StaleView { age: None }));
}
