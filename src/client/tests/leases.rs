//! Tests of leases and locks: holding them, and the reports of their loss.

use futures_util::FutureExt;

use super::*;

const HELD: &str =
    r#"{"name":"l","token":41,"lease":"00000000000000aa","ttl_ms":60000,"owner":""}"#;

fn lease(ttl_ms: u64) -> String {
    format!(r#"{{"id":"00000000000000aa","ttl_ms":{ttl_ms},"expires_in_ms":{ttl_ms}}}"#)
}

fn granted(ttl_ms: u64) -> Step {
    Step::Answer(201, lease(ttl_ms).leak())
}

/// Advances the clock to the next renewal of a lease of one hour.
async fn advance_to_renewal(clock: &ManualClock) {
    // The task of a new keeper must read the clock first.
    tokio::task::yield_now().await;
    clock.advance(Duration::from_secs(1_200));
}

#[tokio::test]
async fn a_guard_reports_the_loss_of_its_lease() {
    let gone = Step::Problem(404, "lease_not_found", "not_applied");
    let (url, script) = serve(vec![granted(3_600_000), Step::Answer(200, HELD), gone]).await;
    let (client, clock) = client_with_clock(&[&url]);
    let guard = client.lock("default", "l", &LockOptions::default()).await.unwrap();
    assert_eq!(guard.token(), 41);
    advance_to_renewal(&clock).await;
    let lost = guard.lost().await;
    assert!(!guard.is_held());
    assert!(matches!(lost, ClientError::LeaseLost { .. }), "{lost}");
    assert!(lost.to_string().contains("the server ended it"), "{lost}");
    assert_eq!(script.seen.lock()[0], "POST /v1/leases");
}

#[tokio::test]
async fn a_guard_reports_the_loss_of_its_lock_while_the_lease_lives() {
    let holder = |lease: &str, token: u64| {
        let holder = format!(r#"{{"lease":"00000000000000{lease}","token":{token},"owner":""}}"#);
        Step::Answer(200, format!(r#"{{"name":"l","holder":{holder},"waiting":0}}"#).leak())
    };
    let renewed = || Step::Answer(200, lease(3_600_000).leak());
    for (found, reason) in [
        (Step::Answer(200, r#"{"name":"l","holder":null,"waiting":0}"#), "it was released"),
        (holder("bb", 41), "another client holds it"),
        (holder("aa", 42), "another client holds it"),
        (Step::Problem(404, "namespace_not_found", "not_applied"), "was deleted"),
        (Step::Problem(422, "mode_unsupported", "not_applied"), "has become eventual"),
    ] {
        let steps = vec![granted(3_600_000), Step::Answer(200, HELD), renewed(), found];
        let (url, script) = serve(steps).await;
        let (client, clock) = client_with_clock(&[&url]);
        let guard = client.lock("default", "l", &LockOptions::default()).await.unwrap();
        advance_to_renewal(&clock).await;
        let lost = tokio::time::timeout(HUNG_AFTER, guard.lost()).await.unwrap();
        assert!(lost.to_string().contains(reason) && !guard.is_held(), "{lost}");
        assert_eq!(script.seen.lock()[3], "GET /v1/ns/default/locks/l");
    }
}

#[tokio::test]
async fn unrenewed_lease_is_lost_by_the_local_clock() {
    let (url, _script) = serve(vec![granted(40), Step::Hang, Step::Hang, Step::Hang]).await;
    let keeper = client(&[&url], 60_000).keep_lease(Duration::from_millis(40), None).await.unwrap();
    let lost = keeper.lost().await;
    assert!(lost.to_string().contains("not be renewed in time"), "{lost}");
    assert!(!keeper.is_live());
}

/// The time after which a test counts as hung.
const HUNG_AFTER: Duration = Duration::from_secs(60);

#[tokio::test]
async fn lease_expired_during_suspension_is_lost_at_once() {
    let (url, _script) = serve(vec![granted(3_600_000)]).await;
    let (client, clock) = client_with_clock(&[&url]);
    let keeper = client.keep_lease(Duration::from_secs(3600), None).await.unwrap();
    assert!(keeper.is_live() && keeper.over_for().is_zero());
    // Timers stopped meanwhile.
    clock.advance(Duration::from_secs(3601));
    let lost = tokio::time::timeout(HUNG_AFTER, keeper.lost()).await;
    assert!(lost.unwrap().to_string().contains("not be renewed in time"));
    assert_eq!(keeper.over_for(), Duration::from_secs(1));
}

#[tokio::test]
async fn a_keeper_reports_before_its_lease_expires() {
    let hangs = (0..9).map(|_| Step::Hang);
    let (url, _script) = serve([granted(3_600_000)].into_iter().chain(hangs).collect()).await;
    let (client, clock) = client_with_clock(&[&url]);
    let keeper = client.keep_lease(Duration::from_secs(3600), None).await.unwrap();
    clock.advance(Duration::from_secs(3000));
    let report = keeper.runs_out(Duration::from_secs(700));
    tokio::time::timeout(HUNG_AFTER, report).await.unwrap();
    assert!(keeper.is_live());
    assert!(keeper.runs_out(Duration::from_secs(500)).now_or_never().is_none());
}

#[tokio::test]
async fn cancelled_lock_wait_leaves_the_queue() {
    let (url, script) =
        serve(vec![granted(60_000), Step::Hang, Step::Answer(200, r#"{"keys":0}"#)]).await;
    let client = client(&[&url], 60_000);
    let seen = Arc::clone(&script.seen);
    let given_up = async move {
        while seen.lock().len() < 2 {
            tokio::task::yield_now().await;
        }
    };
    let options = LockOptions { wait: Duration::from_secs(60), ..LockOptions::default() };
    let error = client.lock_unless("default", "l", &options, given_up).await.unwrap_err();
    assert!(matches!(error, ClientError::TimeUp), "{error}");
    assert_eq!(script.seen.lock()[2], "DELETE /v1/leases/00000000000000aa");
}

#[tokio::test]
async fn a_keeper_renews_until_the_lease_does_not_exist() {
    let renewed = || Step::Answer(200, lease(3_600_000).leak());
    let gone = Step::Problem(404, "lease_not_found", "not_applied");
    let (url, script) = serve(vec![granted(3_600_000), renewed(), renewed(), gone]).await;
    let (client, clock) = client_with_clock(&[&url]);
    let given = client.grant_lease(Duration::from_secs(3_600), None).await.unwrap();
    let keeper = client.keep_lease_of(&given.id).await.unwrap();
    let mut states = keeper.states();
    advance_to_renewal(&clock).await;
    states.changed().await.unwrap();
    assert!(keeper.is_live());
    advance_to_renewal(&clock).await;
    let lost = keeper.lost().await;
    assert!(matches!(lost, ClientError::LeaseLost { .. }), "{lost}");
    let seen = script.seen.lock().clone();
    assert!(seen.len() == 4 && seen[1..].iter().all(|s| s.ends_with("00000000000000aa/renew")));
    assert!(script.keys.lock()[1..].iter().all(Option::is_none), "a renewal has no key");
}

#[tokio::test]
async fn lock_is_acquired_by_lease_and_released_by_it() {
    let (url, script) = serve(vec![
        granted(60_000),
        Step::Lose,
        Step::Answer(200, HELD),
        Step::Answer(200, r#"{"name":"l","released":true}"#),
        Step::Answer(200, r#"{"keys":0}"#),
    ])
    .await;
    let client = client(&[&url], 20_000);
    let guard = client.lock("default", "l", &LockOptions::default()).await.unwrap();
    assert!(guard.is_held());
    guard.release().await.unwrap();
    assert_eq!(script.bodies.lock()[1], r#"{"lease":"00000000000000aa"}"#);
    let keys = script.keys.lock().clone();
    assert_eq!(keys[1], keys[2]);
    assert_eq!(script.queries.lock()[3], "lease=00000000000000aa");
    assert_eq!(script.seen.lock()[4], "DELETE /v1/leases/00000000000000aa");
}

#[tokio::test]
async fn a_refused_lock_request_ends_its_lease() {
    let (url, script) = serve(vec![
        granted(60_000),
        Step::Problem(409, "lock_held", "not_applied"),
        Step::Answer(200, r#"{"keys":0}"#),
    ])
    .await;
    let client = client(&[&url], 60_000);
    let error = client.lock("default", "l", &LockOptions::default()).await.unwrap_err();
    assert!(error.is_lock_held(), "{error}");
    assert_eq!(script.seen.lock()[2], "DELETE /v1/leases/00000000000000aa");
}

#[tokio::test]
async fn lock_wait_continues_after_removal_from_queue() {
    let steps = vec![
        granted(3_600_000),
        Step::Problem(409, "lock_not_held", "not_applied"),
        Step::Problem(409, "lock_held", "not_applied"),
        Step::Answer(200, HELD),
    ];
    let (url, script) = serve(steps).await;
    let options = LockOptions { wait: Duration::from_secs(60), ..LockOptions::default() };
    let guard = client(&[&url], 60_000).lock("default", "l", &options).await.unwrap();
    assert_eq!(guard.token(), 41);
    let keys = script.keys.lock();
    assert!(keys[1] != keys[2] && keys[2] != keys[3], "each is a new request: {keys:?}");
}

#[tokio::test]
async fn replayed_acquisition_counts_only_while_held() {
    let free = r#"{"name":"l","holder":null,"waiting":0}"#;
    let steps = vec![
        granted(3_600_000),
        Step::Replayed(HELD),
        Step::Answer(200, free),
        Step::Answer(
            200,
            r#"{"name":"l","token":57,"lease":"00000000000000aa","ttl_ms":60000,"owner":""}"#,
        ),
    ];
    let (url, _) = serve(steps).await;
    let options = LockOptions::default();
    let guard = client(&[&url], 60_000).lock("default", "l", &options).await.unwrap();
    assert_eq!(guard.token(), 57);
}

#[tokio::test]
async fn lock_wait_outlasts_the_responses_of_a_proxy() {
    let steps = vec![
        granted(3_600_000),
        Step::Answer(404, "not found"),
        Step::Answer(200, "<html>"),
        Step::Answer(200, HELD),
    ];
    let (url, _) = serve(steps).await;
    let options = LockOptions { wait: Duration::from_secs(60), ..LockOptions::default() };
    let guard = client(&[&url], 60_000).lock("default", "l", &options).await.unwrap();
    assert_eq!(guard.token(), 41);
}
