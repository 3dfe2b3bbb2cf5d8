//! Tests of deleting a prefix in steps.

use super::*;

#[tokio::test]
async fn prefix_deletion_goes_on_in_steps_and_never_ends_as_not_applied() {
    let first = || Step::Answer(200, r#"{"deleted":7,"next":"c"}"#);
    let refusal = Step::Problem(403, "forbidden", "not_applied");
    let steps = vec![first(), Step::Answer(200, r#"{"deleted":9}"#), first(), refusal];
    let (url, script) = serve(steps).await;
    let (client, mut shown) = (client(&[&url], 20_000), Vec::new());
    let deleted =
        client.delete_prefix_with_progress("default", b"a/", None, |keys| shown.push(keys));
    let deleted = deleted.await.unwrap();
    assert_eq!((deleted.keys, deleted.is_exact, shown), (9, true, vec![7]));
    let keys = script.keys.lock().clone();
    assert!(keys[0].is_some() && keys[0] == keys[1], "{keys:?}");
    let error = client.delete_prefix("default", b"a/").await.unwrap_err();
    assert_eq!((error.outcome(), error.code()), (Outcome::Unknown, Some("forbidden")));
}

#[tokio::test]
async fn number_of_deleted_keys_is_not_exact_after_a_lost_response() {
    let first = Step::Answer(200, r#"{"deleted":0,"next":"c"}"#);
    let (url, _) = serve(vec![Step::Lose, first, Step::Answer(200, r#"{"deleted":2}"#)]).await;
    let client = client(&[&url], 20_000);
    let deleted = client.delete_prefix_with_progress("default", b"a/", None, |_| {}).await.unwrap();
    assert_eq!((deleted.keys, deleted.is_exact), (2, false));
}

#[tokio::test]
async fn unreadable_first_step_of_a_deletion_is_not_a_whole_deletion() {
    let (url, _) = serve(vec![Step::Answer(200, "{}")]).await;
    let error = client(&[&url], 20_000).delete_prefix("default", b"a/").await.unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown);
}
