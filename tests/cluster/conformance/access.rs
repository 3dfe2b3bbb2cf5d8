//! Scenarios of TLS and tokens, which the clients take from the environment.

use serde_json::{Value, json};
use tempfile::{NamedTempFile, TempDir};
use tetrarch::wire::{RoleChange, TokenCreated, TokenRequest, UserChange};

use super::driver::{Driver, SHORT_TIMEOUT_MS, refused};
use super::leases::{SHORT_TTL_MS, expect_loss, try_lock};
use crate::security::tls;
use crate::support::cluster::Cluster;
use crate::support::wait::wait_until;

/// Returns a new token of a user who may use only the prefix `own/`.
pub(super) async fn create_token(driver: &Driver) -> TokenCreated {
    let (admin, name) = (&driver.admin, driver.name);
    let rule =
        json!({"namespace": name, "prefix": "own/", "rights": ["read", "write", "watch", "lock"]});
    let role = RoleChange { rules: vec![serde_json::from_value(rule).unwrap()] };
    admin.put_role(name, &role).await.unwrap();
    admin.put_user(name, &UserChange { roles: vec![name.to_owned()] }).await.unwrap();
    let request = TokenRequest { user: name.to_owned(), ..TokenRequest::default() };
    admin.create_token(&request).await.unwrap()
}

pub(super) async fn user_is_limited_to_a_prefix(_: &Cluster, driver: &Driver) {
    let entry = json!({"key": "own/limited", "value": "x"});
    driver.expect_error("put", entry.clone(), refused("unauthenticated")).await;
    let (file, created) = (NamedTempFile::new().unwrap(), create_token(driver).await);
    std::fs::write(file.path(), format!("{}\n", created.token)).unwrap();
    driver.connect(json!({"TETRARCH_TOKEN_FILE": file.path()})).await;
    driver.call("put", entry.clone()).await;
    driver.expect("get", json!({"key": "own/limited"}), entry).await;
    driver.expect_error("put", json!({"key": "other", "value": "x"}), refused("forbidden")).await;
    assert_eq!(driver.stored("other").await, Value::Null);
}

pub(super) async fn wrong_ca_sends_nothing(_: &Cluster, driver: &Driver) {
    let (files, token) = (TempDir::new().unwrap(), create_token(driver).await.token);
    let other = tls::authority(&files.path().join("certs"));
    let variables = json!({"TETRARCH_TOKEN": token, "TETRARCH_CA_FILE": other.authority()});
    driver.connect_with_timeout(variables, SHORT_TIMEOUT_MS).await;
    let put = json!({"key": "own/ca", "value": "x", "if_absent": true});
    driver.expect_unsent(&put).await;
    // Only the CA was wrong, and the key is still absent.
    driver.connect(json!({"TETRARCH_TOKEN": token})).await;
    driver.call("put", put).await;
}

pub(super) async fn refused_certificate_is_named(_: &Cluster, driver: &Driver) {
    let files = TempDir::new().unwrap();
    let other = tls::authority(&files.path().join("certs"));
    let stranger = other.create_client("stranger", tls::DAY).unwrap();
    let variables =
        json!({"TETRARCH_CERT_FILE": stranger.certificate, "TETRARCH_KEY_FILE": stranger.key});
    driver.connect_with_timeout(variables, SHORT_TIMEOUT_MS).await;
    let put = json!({"key": "own/stranger", "value": "x"});
    // On a busy machine the last attempt may fail by the timeout instead.
    wait_until("the error names the certificate", async || {
        let detail = driver.expect_unsent(&put).await["detail"].to_string();
        detail.contains("certificate").then_some(()).ok_or(detail)
    })
    .await;
}

/// The file gets the cluster's CA only after the client was created, as in a rotation.
pub(super) async fn rotated_ca_is_read_again(_: &Cluster, driver: &Driver) {
    let (files, token) = (TempDir::new().unwrap(), create_token(driver).await.token);
    let file = tls::authority(&files.path().join("certs")).authority();
    driver.connect(json!({"TETRARCH_TOKEN": token, "TETRARCH_CA_FILE": file})).await;
    let variables = json!({"TETRARCH_TOKEN": token, "TETRARCH_CA_FILE": file});
    driver.add_client("impatient", variables, SHORT_TIMEOUT_MS).await;
    driver.expect_unsent(&json!({"on": "impatient", "key": "own/rotated", "value": "x"})).await;
    let both = [file.as_path(), driver.variable("TETRARCH_CA_FILE").as_ref()].map(std::fs::read);
    std::fs::write(&file, both.map(Result::unwrap).concat()).unwrap();
    for client in ["client", "impatient"] {
        driver.call("put", json!({"on": client, "key": "own/rotated", "value": "x"})).await;
    }
}

pub(super) async fn revoked_token_ends_everything(_: &Cluster, driver: &Driver) {
    let created = create_token(driver).await;
    driver.connect(json!({"TETRARCH_TOKEN": created.token})).await;
    let add = json!({"key": "own/revoked", "amount": "1"});
    let next = json!({"on": "watch", "count": 1});
    let until = |value: &str| json!({"on": "mirror", "key": "own/revoked", "value": value});
    driver.call("watch", json!({"as": "watch", "prefix": "own/revoked"})).await;
    driver.call("mirror", json!({"as": "mirror", "prefix": "own/"})).await;
    driver.call("add", add.clone()).await;
    driver.expect("next", next.clone(), json!([{"value": "1"}])).await;
    driver.call("snapshots", until("1")).await;
    driver.call("lock", try_lock("own/lock", SHORT_TTL_MS)).await;
    driver.expect("alive", json!({"on": "lock"}), json!(true)).await;

    driver.admin.revoke_token(&created.id).await.unwrap();
    driver.expect_error("add", add, refused("unauthenticated")).await;
    driver.expect_error("next", next, json!({"code": "unauthenticated"})).await;
    driver.expect_error("snapshots", until("2"), json!({"code": "unauthenticated"})).await;
    expect_loss(driver, "lock").await;
    assert_eq!(driver.stored("own/revoked").await, "1");
}
