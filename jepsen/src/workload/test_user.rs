//! A user that a run creates for its clients, in a secure cluster.

use reqwest::Method;
use serde_json::{Value as Json, json};

use super::test_namespace::repeat_until_ok;
use crate::api::{Api, ApiError, Request};
use crate::http_client::{Credentials, Token};

/// Creates a user with a role of the same name that has these rules, and waits until every node
/// knows the user. `api` sends the administrator's token.
pub(crate) async fn create(
    api: &Api,
    admin: &Credentials,
    name: &str,
    rules: &Json,
) -> Result<Token, ApiError> {
    let token = Token::random();
    let (role_path, user_path) =
        (format!("/v1/auth/roles/{name}"), format!("/v1/auth/users/{name}"));
    let user = json!({ "user": name, "token": token.text() });
    let steps = [
        Request::new(Method::PUT, role_path).body(json!({ "rules": rules }).to_string()),
        Request::new(Method::PUT, user_path).body(json!({ "roles": [name] }).to_string()),
        Request::new(Method::POST, "/v1/auth/tokens").body(user.to_string()),
    ];
    let nodes = api.nodes();
    for step in steps {
        repeat_until_ok(api, "creating a user of the workload", |turn| {
            (nodes.get(turn % nodes.len().max(1)).copied().unwrap_or(1), step.clone())
        })
        .await?;
    }
    let own = api.same()?.with_credentials(Some(&admin.with_token(Some(token.clone()))));
    for node in nodes {
        repeat_until_ok(&own, "using a token of the workload", |_| {
            (node, Request::new(Method::GET, "/v1/auth/self"))
        })
        .await?;
    }
    Ok(token)
}
