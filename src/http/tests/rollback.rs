//! Tests of the checks of a rollback.

use super::TestApi;
use super::access::{ask, secure};

#[tokio::test(start_paused = true)]
async fn rollback_checks_permissions_and_its_request() {
    let api = TestApi::new(8);
    secure(&api.world);
    let (write, dry) = (r#"{"at":"1m"}"#, r#"{"at":"1m","dry_run":true}"#);
    for (user, query, body, code) in [
        ("reader", "prefix=", dry, ""),
        ("other", "prefix=other/", write, ""),
        ("other", "key=other/a", write, ""),
        ("reader", "prefix=a", write, "forbidden"),
        ("other", "prefix=other", dry, "forbidden"),
        ("admin", "prefix=", write, "confirmation_missing"),
        ("admin", "key=a&prefix=a", write, "invalid"),
        ("admin", "key=a", r#"{"at":"1m","version":1}"#, "invalid"),
        ("admin", "key=a", r#"{"at":"1m","dryrun":true}"#, "invalid"),
        ("admin", "key=a", r#"{"cursor":"x"}"#, "invalid_cursor"),
        ("admin", "prefix=a", r#"{"at":"1h"}"#, "history_trimmed"),
    ] {
        let path = format!("/v1/ns/default/rollback?{query}");
        let answer = ask(&api, user, ("POST", &path), body).await;
        let found = if answer.status == 200 { String::new() } else { answer.problem().code };
        assert_eq!(found, code, "{user}: {query} {body}");
    }
    for user in ["reader", "other"] {
        let answer = ask(&api, user, ("POST", "/v1/ns/default/rollback?key=a"), write).await;
        assert!(answer.problem().detail.contains(r#"for key "a""#), "{user}");
    }
}
