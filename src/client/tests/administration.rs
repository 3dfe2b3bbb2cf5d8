//! Tests of changes whose late execution would undo a newer change.

use super::retries::losses;
use super::*;

const CHANGES: [&str; 11] = [
    "remove", "cancel", "drain", "undrain", "settings", "groups", "name", "require", "token",
    "revoke", "open",
];

/// A response that each of the calls can read.
const DONE: Step =
    Step::Answer(200, r#"{"epoch":2,"nodes":[],"id":"i","user":"u","token":"t","deleted":1}"#);

async fn change(client: &Client, name: &str) -> Result<(), Outcome> {
    let token = TokenRequest { token: Some("t".repeat(32)), ..TokenRequest::default() };
    let settings = wire::SettingsChange::default();
    let result = match name {
        "remove" => client.remove_node(&wire::RemoveRequest::new(2, true)).await.map(drop),
        "cancel" => client.cancel_removal(2).await.map(drop),
        "drain" => client.drain_node(2).await.map(drop),
        "undrain" => client.undrain_node(2).await.map(drop),
        "settings" => client.change_cluster_settings(&settings).await.map(drop),
        "groups" => client.set_groups(Some(4)).await.map(drop),
        "name" => client.set_cluster_name(None).await.map(drop),
        "require" => client.require_auth(&token).await.map(drop),
        "token" => client.create_token(&token).await.map(drop),
        "revoke" => client.revoke_token("i").await.map(drop),
        "open" => client.open_auth().await.map(drop),
        "prefix" => client.delete_prefix("default", b"a/").await.map(drop),
        _ => panic!("there is no change {name}"),
    };
    result.map_err(|error| error.outcome())
}

#[tokio::test]
async fn request_for_a_generated_token_is_repeated_only_if_it_had_no_effect() {
    for loss in losses() {
        let refusal = Step::Problem(503, "no_leader", "not_applied");
        let (url, script) = serve(vec![refusal, loss, DONE]).await;
        let created = client(&[&url], 60_000).create_token(&TokenRequest::default()).await;
        assert_eq!(created.unwrap_err().outcome(), Outcome::Unknown);
        assert_eq!(script.seen.lock().len(), 2);
    }
}

#[tokio::test]
async fn change_is_retried_under_one_key() {
    for name in CHANGES.into_iter().chain(["prefix"]) {
        let (first, lost) = serve(vec![Step::Lose]).await;
        let (second, done) = serve(vec![DONE]).await;
        assert_eq!(change(&client(&[&first, &second], 60_000), name).await, Ok(()), "{name}");
        let key = lost.keys.lock()[0].clone();
        assert!(key.is_some(), "{name}");
        assert_eq!(*done.keys.lock(), [key], "{name}");
    }
}

#[tokio::test]
async fn change_is_retried_at_the_only_endpoint() {
    let (url, _) = serve(vec![Step::Lose, DONE]).await;
    assert_eq!(change(&client(&[&url], 60_000), "remove").await, Ok(()));
}

#[tokio::test]
async fn refusal_from_before_the_log_does_not_settle_an_earlier_try() {
    let (first, _) = serve(vec![Step::Lose]).await;
    let (second, refusing) = serve(vec![Step::Problem(409, "refused", "not_applied")]).await;
    assert_eq!(change(&client(&[&first, &second], 60_000), "remove").await, Err(Outcome::Unknown));
    assert_eq!(refusing.seen.lock().len(), 1);
}

#[tokio::test]
async fn eventual_namespace_can_refuse_the_retried_deletion_of_a_prefix() {
    let (first, lost) = serve(vec![Step::Lose]).await;
    let (second, refusing) = serve(vec![Step::Problem(504, "undetermined", "unknown")]).await;
    assert_eq!(change(&client(&[&first, &second], 60_000), "prefix").await, Err(Outcome::Unknown));
    assert_eq!(*lost.tried_elsewhere.lock(), [false]);
    assert_eq!(*refusing.tried_elsewhere.lock(), [true]);
}

#[tokio::test]
async fn finalizing_is_repeated() {
    let (url, _) = serve(vec![Step::Lose, DONE]).await;
    let request = wire::FinalizeRequest::default();
    client(&[&url], 60_000).finalize_upgrade(&request).await.unwrap();
}

/// Makes a change with a working endpoint, and one of [`serve_failure`].
async fn change_beside_a_failed_endpoint(name: &str, hangs: bool) {
    let (failed, methods) = serve_failure(hangs).await;
    let (working, script) = serve(vec![DONE]).await;
    assert_eq!(change(&client(&[&failed, &working], 15_000), name).await, Ok(()), "{name}");
    assert_eq!(*methods.lock(), ["GET"], "{name}");
    assert_eq!(script.seen.lock().len(), 1, "{name}");
}

#[tokio::test]
async fn failed_endpoint_gets_only_a_probe() {
    for name in CHANGES.into_iter().chain(["prefix"]) {
        change_beside_a_failed_endpoint(name, false).await;
    }
    change_beside_a_failed_endpoint("remove", true).await;
}
