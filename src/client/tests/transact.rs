//! Tests of `Client::transact`.

use serde_json::{Value, json};

use super::*;

const READ: Step = Step::Answer(
    200,
    r#"{"succeeded":true,"results":[{"row":{"key":"a","value":"1","etag":"e"}},{}]}"#,
);
const CONFLICT: Step =
    Step::Answer(200, r#"{"succeeded":false,"results":[],"revision":1,"group":1,"index":1}"#);
const COMMIT: Step =
    Step::Answer(200, r#"{"succeeded":true,"results":[],"revision":1,"group":1,"index":1}"#);
const REVOKED: Step = Step::Problem(401, "unauthenticated", "not_applied");

/// Copies `a` to `b`, and returns the number of runs.
async fn copy(client: &Client) -> Result<u32, ClientError> {
    let mut runs = 0;
    let function = |txn: &mut Transaction| {
        let value = txn.get(b"a").unwrap().value.clone().unwrap();
        txn.delete(b"b");
        txn.put(b"b", &value);
        runs += 1;
        Ok(runs)
    };
    client.transact("n", &[b"b", b"a", b"b"], function).await
}

#[tokio::test]
async fn conflict_runs_the_function_again_under_a_new_key() {
    let (url, script) = serve(vec![READ, CONFLICT, READ, Step::Lose, COMMIT]).await;
    assert_eq!(copy(&client(&[&url], 60_000)).await.unwrap(), 2);
    let commit: Value = serde_json::from_str(&script.bodies.lock()[4]).unwrap();
    assert_eq!(commit["if"], json!([{"key": "a", "etag": "e"}, {"key": "b", "exists": false}]));
    assert_eq!(commit["then"], json!([{"put": "b", "value": "1"}]));
    let keys = script.keys.lock();
    assert!(keys[0].is_none() && keys[1] != keys[3] && keys[3] == keys[4], "{keys:?}");
}

#[tokio::test]
async fn only_a_lost_commit_is_unknown() {
    for (steps, outcome) in [
        (vec![Step::Lose, REVOKED], Outcome::NotApplied),
        (vec![READ, Step::Lose, REVOKED], Outcome::Unknown),
    ] {
        let (url, _) = serve(steps).await;
        let error = copy(&client(&[&url], 60_000)).await.unwrap_err();
        assert_eq!((error.outcome(), error.code()), (outcome, Some("unauthenticated")));
    }
}

#[tokio::test]
async fn conflicts_end_at_the_timeout() {
    let (url, _) = serve(vec![READ, CONFLICT]).await;
    let (client, clock) = client_with_clock(&[&url]);
    let slow = |txn: &mut Transaction| {
        clock.advance(TIMEOUT);
        txn.delete(b"a");
        Ok::<_, ClientError>(())
    };
    let error = client.transact("n", &[b"a", b"b"], slow).await.unwrap_err();
    assert!(error.is_precondition_failed(), "{error}");
}

#[tokio::test]
async fn function_that_fails_or_only_reads_commits_nothing() {
    let (url, script) = serve(vec![READ, READ]).await;
    let client = client(&[&url], 60_000);
    let failing = |txn: &mut Transaction| {
        txn.delete(b"a");
        Err::<(), _>(ClientError::Key)
    };
    client.transact("n", &[b"a", b"b"], failing).await.unwrap_err();
    client.transact("n", &[b"a", b"b"], |_| Ok::<_, ClientError>(())).await.unwrap();
    assert_eq!(script.seen.lock().len(), 2);
}
