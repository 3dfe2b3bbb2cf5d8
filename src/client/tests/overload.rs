//! Tests of the retry budget, of `Retry-After`, and of the throttle.

use futures_util::{StreamExt, stream};

use super::*;
use crate::limits::{CLIENT_RETRY_BUDGET, CLIENT_SUCCESSES_PER_RETRY, CLIENT_THROTTLE_BYTES_MIN};

const BUSY: Step = Step::Problem(503, "overloaded", "not_applied");
const DONE: Step = Step::Answer(200, r#"{"id":"1","keys":0}"#);

#[tokio::test]
async fn empty_budget_ends_only_certain_refusals_for_overload() {
    let (url, script) = serve(Vec::new()).await;
    let client = client(&[&url], 60_000);
    let tokens = (0..2 * CLIENT_RETRY_BUDGET).filter(|_| client.inner.budget.withdraw());
    assert_eq!(tokens.count(), CLIENT_RETRY_BUDGET);
    let put = async |steps: Vec<Step>| {
        *script.steps.lock() = steps.into();
        client.put("default", b"k", Bytes::new()).await
    };
    assert!(put(vec![BUSY, DONE]).await.unwrap_err().is_overload());
    put(vec![Step::Problem(503, "unavailable", "not_applied"), DONE]).await.unwrap();
    put(vec![Step::Problem(504, "undetermined", "unknown"), BUSY, DONE]).await.unwrap();
    for _ in 2..CLIENT_SUCCESSES_PER_RETRY {
        put(vec![DONE]).await.unwrap();
    }
    put(vec![BUSY, DONE]).await.unwrap();
    put(vec![BUSY, DONE]).await.unwrap_err();

    *script.steps.lock() = [Step::Later(3_600), DONE].into();
    client.revoke_lease("1").await.unwrap();
}

#[tokio::test]
async fn jitter_only_lengthens_a_pause() {
    let client = client(&[&free_address().await], 1);
    let pauses = [TIMEOUT; 20].map(|pause| client.with_jitter(pause));
    assert!(pauses.iter().all(|pause| (TIMEOUT..TIMEOUT * 3 / 2).contains(pause)));
    assert!(pauses.iter().any(|pause| *pause != pauses[0]));
}

/// Returns a response in which the first lines are applied, and the others are refused.
fn results(applied: &[u64], refused: &[u64]) -> Step {
    let applied =
        applied.iter().map(|n| format!(r#"{{"n":{n},"status":201,"outcome":"applied"}}"#));
    let busy = r#""status":503,"outcome":"not_applied","code":"overloaded","detail":"busy""#;
    Step::Lines(
        applied.chain(refused.iter().map(|n| format!(r#"{{"n":{n},{busy}}}"#))).collect(),
        false,
    )
}

#[tokio::test]
async fn throttled_batch_shrinks_and_outlasts_its_timeout() {
    let steps = vec![
        results(&[2], &[1, 3, 4]),
        BUSY,
        results(&[1], &[]),
        results(&[3], &[]),
        results(&[4], &[]),
    ];
    let (url, script) = serve(steps).await;
    let (client, clock) = client_with_clock(&[&url]);
    let client = client.with_throttle();
    let put = |key| ops::put(&[key], &[b'v'; CLIENT_THROTTLE_BYTES_MIN]);
    let ops = b"abcd".map(|key| BatchOp { op: put(key), ..BatchOp::default() });
    let is_sent = || !script.seen.lock().is_empty();
    let done = with_deadline_when(&clock, is_sent, client.batch_once("e", &ops)).await.unwrap();
    assert_eq!(Vec::from_iter(done.iter().map(|result| result.status)), [201; 4]);
    let sizes = Vec::from_iter(script.bodies.lock().iter().map(|body| body.matches("put").count()));
    assert_eq!(sizes, [4, 2, 1, 1, 1]);
    assert!(script.keys.lock().windows(2).all(|pair| pair[0] == pair[1]));
    assert!(client.wait_for_turn().await.is_some());
    (0..30).for_each(|_| client.speed_up());
    assert!(client.wait_for_turn().await.is_none());
}

#[tokio::test]
async fn repeatable_batch_ends_before_it_overtakes_a_failed_operation() {
    let (url, script) = serve(vec![results(&[], &[1]), results(&[1], &[])]).await;
    let (client, clock) = client_with_clock(&[&url]);
    let ops = [b"1", b"2"].map(|value| BatchOp { op: ops::put(b"k", value), ..BatchOp::default() });
    let batch = client.batch_with("e", stream::iter(ops), Idempotency::Key("run".into()));
    let is_sent = || !script.seen.lock().is_empty();
    let done = with_deadline_when(&clock, is_sent, batch.collect::<Vec<_>>()).await;
    assert!(matches!(&done[..], [Ok(first), Err(_)] if first.status >= 503), "{done:?}");
    assert_eq!(script.bodies.lock().len(), 1);
}

#[test]
fn full_disk_is_no_overload() {
    let detail = "a disk of group 1 is full, and takes only deletions and renewals";
    assert!(!ClientError::not_applied(503, "overloaded", detail).is_overload());
}
