//! The user whose token the workload's clients send, in a secure cluster.
//!
//! Why it exists: with the administrator's token, no rule of a role would ever be applied. Promises:
//! the user can use only the namespaces of the run, and keys and locks of the namespace `default`.

use serde_json::json;

use crate::api::{Api, ApiError};
use crate::http_client::Credentials;
use crate::workload::test_user;

/// Creates the user, and waits until every node knows it. `api` sends the administrator's token.
pub(super) async fn create(api: &Api, admin: &Credentials) -> Result<Credentials, ApiError> {
    let keys = ["read", "write", "delete", "watch", "lock"];
    let own = [&keys[..], &["admin"]].concat();
    let rules = json!([
        { "namespace": format!("*{}*", api.unique_name("")), "rights": own },
        { "namespace": "default", "rights": keys },
    ]);
    Ok(admin.with_token(Some(test_user::create(api, admin, "workload", &rules).await?)))
}
