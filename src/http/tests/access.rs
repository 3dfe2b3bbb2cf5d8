//! Tests of who may do what: every operation of the description with every kind of token.

use std::collections::BTreeMap;

use bytes::Bytes as Key;
use serde_json::json;

use super::*;
use crate::connection::openapi::document;
use tetrarch_placement::{AccessState, PlacementState, Right, Rule, TokenEntry};
use tetrarch_service::token_hash;

/// Requires authentication, with a user for each kind of rights. The name of a user is the token.
pub(super) fn secure(world: &World) {
    let rule = |prefix: &'static str, rights: &[Right]| {
        let rights = rights.iter().copied().collect();
        vec![Rule { namespace: "default".to_owned(), prefix: Key::from(prefix), rights }]
    };
    let mut access = AccessState { is_required: true, ..AccessState::default() };
    access.roles.insert("reader".to_owned(), rule("", &[Right::Read]));
    access.roles.insert("other".to_owned(), rule("other/", &Right::ALL));
    let users = ["admin", "reader", "other", "backup", "monitor"];
    access.users.extend(users.map(|user| (user.to_owned(), [user.to_owned()].into())));
    for (token, user) in users.map(|user| (user, user)).into_iter().chain([("late", "admin")]) {
        let (user, label) = (user.to_owned(), String::new());
        let expires_ms = (token == "late").then_some(1);
        let entry = TokenEntry { user, label, created_ms: 0, expires_ms };
        access.tokens.insert(token_hash(token.as_bytes()), entry);
    }
    world.edit_catalog(|catalog| {
        catalog.placement = Some(PlacementState::default());
        catalog.access = access;
        catalog.epoch += 1;
    });
}

/// Who may make a request, besides an administrator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Who {
    /// Anybody, without a token.
    Anybody,
    /// Every user.
    Users,
    /// The users with a right for some keys of the namespace.
    Known,
    /// The user that may read all keys.
    Reader,
    /// The user that may write some keys.
    Writer,
    /// The user with the role `backup`.
    Backup,
    /// Nobody else.
    Nobody,
    /// The users with the rights for the keys of the body, which other tests check.
    ByBody,
}

/// The decision for each operation.
const DECISIONS: [(Who, &[&str]); 8] = [
    (Who::Anybody, &["livez", "readyz", "openapi", "root", "ui", "ui_with_slash"]),
    (
        Who::Users,
        &[
            "get_limits",
            "get_time",
            "metrics",
            "get_cluster",
            "get_members",
            "get_overview",
            "get_timeline",
            "get_settings",
            "get_name",
            "list_ceilings",
            "list_leases",
            "get_resharding",
            "explain_group",
            "list_namespaces",
            "list_restores",
            "get_auth_self",
        ],
    ),
    (
        Who::Known,
        &[
            "get_namespace",
            "get_switch",
            "get_convergence",
            "get_vector",
            "get_route",
            "get_lease",
            "list_lease_keys",
        ],
    ),
    (
        Who::Reader,
        &[
            "get_key",
            "head_key",
            "scan",
            "get_history",
            "rollback",
            "get_receipt",
            "list_conflicts",
            "get_conflict_totals",
            "list_duplicates",
            "export_copy",
        ],
    ),
    (
        Who::Backup,
        &[
            "get_group_rows",
            "get_group_changes",
            "cut",
            "hold_history",
            "record_backup",
            "get_lineage",
            "mark_lineage",
            "get_auth",
        ],
    ),
    (Who::Writer, &["grant_lease", "renew_lease", "end_lease"]),
    (
        Who::Nobody,
        &[
            "put_key",
            "patch_key",
            "delete_key",
            "delete_prefix",
            "watch",
            "trace",
            "restore_conflict",
            "ask_pass",
            "import_copy",
            "acquire_lock",
            "get_lock",
            "list_locks",
            "release_lock",
            "change_namespace",
            "delete_namespace",
            "begin_switch",
            "cancel_switch",
            "check_switch",
            "begin_restore",
            "advance_restore",
            "restore_keys",
            "restore_block",
            "finish_restore",
            "abort_restore",
            "get_digest",
            "verify_replicas",
            "add_node",
            "replace_node",
            "remove_node",
            "cancel_removal",
            "drain_node",
            "undrain_node",
            "finalize_upgrade",
            "move_replica",
            "change_settings",
            "set_groups",
            "set_name",
            "set_ceiling",
            "require_auth",
            "open_auth",
            "put_user",
            "delete_user",
            "put_role",
            "delete_role",
            "create_token",
            "revoke_token",
        ],
    ),
    (Who::ByBody, &["txn", "batch", "create_namespace"]),
];

fn decision(operation: &str) -> Who {
    let found = DECISIONS.iter().find(|(_, operations)| operations.contains(&operation));
    found.unwrap_or_else(|| panic!("nobody has decided who may use {operation}")).0
}

/// Returns the status of a request, without waiting for the end of its response.
async fn status(api: &TestApi, method: &str, uri: &str, token: Option<&str>, timeout: &str) -> u16 {
    let mut request = Request::builder().method(method).uri(uri).header("request-timeout", timeout);
    if let Some(token) = token {
        request = request.header("authorization", format!("Bearer {token}"));
    }
    let response = api.answer(request.body(Body::from("{}")).unwrap()).await;
    let status = response.status().as_u16();
    let challenge = response.headers().contains_key("www-authenticate");
    assert_eq!(challenge, status == 401, "{method} {uri}");
    status
}

#[tokio::test(start_paused = true)]
async fn every_operation_is_decided_for_every_kind_of_token() {
    let api = TestApi::new(8);
    secure(&api.world);
    let document = document();
    let mut seen = BTreeMap::new();
    for (path, item) in document["paths"].as_object().unwrap() {
        for (method, operation) in item.as_object().unwrap() {
            let operation = operation["operationId"].as_str().unwrap();
            let who = decision(operation.trim_suffix("64"));
            let mut uri = path.replace("{ns}", "default").replace(['{', '}'], "");
            match operation {
                "get_route" => uri += "?ns=default&key=k",
                _ if path.ends_with("/key") => uri += "?key64=aw",
                _ if path.ends_with("/lock") => uri += "?name64=aw",
                _ if path.contains("{receipt}") => uri += "?key=k",
                _ => {}
            }
            let method = method.to_ascii_uppercase();
            // An operation that an administrator made may have changed it.
            secure(&api.world);
            // A request that is allowed may wait for the whole time; a refusal never does.
            let ask = |token, may: bool| {
                status(&api, &method, &uri, token, if may { "1s" } else { "30s" })
            };
            for token in [None, Some("wrong"), Some("late"), Some("")] {
                let found = ask(token, who == Who::Anybody).await;
                assert_eq!(
                    found == 401,
                    who != Who::Anybody,
                    "{operation} with {token:?}: {found}"
                );
            }
            let is_reader = matches!(who, Who::Anybody | Who::Users | Who::Known | Who::Reader);
            let is_other = matches!(who, Who::Anybody | Who::Users | Who::Known | Who::Writer);
            if who != Who::ByBody {
                let is_monitor =
                    is_reader && is_other && !["get_lease", "list_lease_keys"].contains(&operation);
                let built_in =
                    [("backup", is_reader || who == Who::Backup), ("monitor", is_monitor)];
                for (token, may) in
                    [[("reader", is_reader), ("other", is_other)], built_in].concat()
                {
                    let found = ask(Some(token), may).await;
                    assert_eq!(found != 403, may, "{operation} with {token}: {found}");
                }
            }
            let found = ask(Some("admin"), true).await;
            assert!(![401, 403].contains(&found), "{operation} with admin: {found}");
            if method == "GET" {
                for token in [None, Some("late"), Some("reader"), Some("other")] {
                    let (get, head) =
                        (ask(token, true).await, status(&api, "HEAD", &uri, token, "1s").await);
                    let refusal = |status: u16| [401, 403].contains(&status).then_some(status);
                    assert_eq!(refusal(head), refusal(get), "HEAD of {operation} with {token:?}");
                }
            }
            seen.insert(operation.to_owned(), ());
        }
    }
    let decided = DECISIONS.iter().flat_map(|(_, operations)| operations.iter());
    for operation in decided {
        assert!(seen.contains_key(*operation), "there is no operation {operation}");
    }
}

pub(super) async fn ask(api: &TestApi, token: &str, request: (&str, &str), body: &str) -> Answer {
    let token = format!("bearer {token}");
    let headers = [("authorization", &*token), ("content-type", "application/json")];
    api.with(request.0, request.1, &headers, body.to_owned()).await
}

#[tokio::test(start_paused = true)]
async fn a_refusal_does_not_show_whether_a_key_exists() {
    let api = TestApi::new(8);
    secure(&api.world);
    let put = ask(&api, "admin", ("PUT", "/v1/ns/default/keys/there"), "{}").await;
    assert_eq!(put.status, 201);
    let refusal = async |token, key: &str| {
        let path = format!("/v1/ns/default/keys/{key}");
        let problem = ask(&api, token, ("GET", &path), "").await.problem();
        (problem.status, problem.code, problem.detail.replace(key, "K"))
    };
    for token in ["other", "wrong"] {
        assert_eq!(refusal(token, "there").await, refusal(token, "gone!").await);
    }
}

#[tokio::test(start_paused = true)]
async fn body_operations_need_rights_for_their_keys() {
    let api = TestApi::new(8);
    secure(&api.world);
    let txn = async |token, body: serde_json::Value| {
        ask(&api, token, ("POST", "/v1/ns/default/txn"), &body.to_string()).await.status
    };
    let then = |op: serde_json::Value| json!({ "then": [op] });
    assert_eq!(txn("other", then(json!({"put": "other/a", "value": "1"}))).await, 200);
    assert_eq!(txn("other", then(json!({"get": "other/a"}))).await, 200);
    for op in [json!({"put": "k", "value": "1"}), json!({"get": "k"}), json!({"delete": "k"})] {
        assert_eq!(txn("other", then(op.clone())).await, 403, "{op}");
        assert_eq!(txn("other", json!({ "else": [op] })).await, 403);
    }
    assert_eq!(txn("reader", then(json!({"get": "k"}))).await, 200);
    for (user, lock, is_refused) in
        [("reader", "l", true), ("other", "l", true), ("other", "other/l", false)]
    {
        let condition = json!({"lock": lock, "lease": "80c0a403e08a1571", "token": 1});
        let status = txn(user, json!({"if": [condition]})).await;
        assert_eq!(status == 403, is_refused, "{user}, {lock}");
    }
    for namespace in ["default2", "missing"] {
        let path = format!("/v1/ns/{namespace}/txn");
        // It is refused before its namespace is looked up.
        assert_eq!(ask(&api, "other", ("POST", &path), "{}").await.status, 403);
        let near = json!({"ttl": "9s", "near": {"ns": namespace, "key": "k"}}).to_string();
        assert_eq!(ask(&api, "other", ("POST", "/v1/leases"), &near).await.status, 403);
    }
    assert_eq!(txn("reader", then(json!({"patch": "k", "add": 1}))).await, 403);

    let lines = "{\"put\":\"other/b\",\"value\":\"1\"}\n{\"put\":\"b\",\"value\":\"1\"}\n";
    let headers = [("authorization", "Bearer other")];
    let answer = api.with("POST", "/v1/ns/default/batch", &headers, lines).await;
    let text = String::from_utf8(answer.body.to_vec()).unwrap();
    let lines: Vec<serde_json::Value> =
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(
        (&lines[0]["status"], &lines[1]["code"]),
        (&json!(201), &json!("forbidden")),
        "{text}"
    );

    let space = r#"{"name":"mine"}"#;
    assert_eq!(ask(&api, "other", ("POST", "/v1/namespaces"), space).await.status, 403);
    assert_eq!(ask(&api, "admin", ("POST", "/v1/namespaces"), space).await.status, 201);
    let listed = ask(&api, "reader", ("GET", "/v1/namespaces"), "").await;
    let listed: serde_json::Value = serde_json::from_slice(&listed.body).unwrap();
    assert_eq!(listed["namespaces"].as_array().unwrap().len(), 1, "it knows one of two");
}

#[tokio::test(start_paused = true)]
async fn ranges_and_previous_values_need_rights() {
    let api = TestApi::new(8);
    secure(&api.world);
    for (path, may) in [
        ("keys?prefix=other/", true),
        ("keys?prefix=other/a&fields=count", true),
        ("keys?start=other/a&end=other/b", true),
        ("keys?start=other/a", false),
        ("keys?prefix=othe", false),
        ("keys", false),
        ("watch?key=other/a", true),
        ("watch?prefix=other/", true),
        ("watch?key=k", false),
        ("watch", false),
    ] {
        let found =
            status(&api, "GET", &format!("/v1/ns/default/{path}"), Some("other"), "1s").await;
        assert_eq!(found != 403, may, "{path}: {found}");
    }
    api.world.edit_catalog(|catalog| {
        let rules = catalog.access.roles.get_mut("other").unwrap();
        rules[0].rights = [Right::Write].into();
        catalog.epoch += 1;
    });
    let put = async |query| {
        let path = format!("/v1/ns/default/keys/other/a{query}");
        status(&api, "PUT", &path, Some("other"), "1s").await
    };
    assert_eq!((put("").await, put("?prev=1").await), (201, 403));
}

#[tokio::test(start_paused = true)]
async fn eventual_write_result_needs_read_right() {
    let api = TestApi::of_both();
    let made = r#"{"name":"e","mode":"eventual","type":"counter"}"#;
    assert_eq!(api.request("POST", "/v1/namespaces", made).await.status, 201);
    let made = r#"{"name":"f","mode":"eventual","type":"lww"}"#;
    assert_eq!(api.request("POST", "/v1/namespaces", made).await.status, 201);
    secure(&api.world);
    let allow = |rights: &[Right]| {
        let rights = rights.iter().copied().collect();
        let rule = Rule { namespace: "*".to_owned(), prefix: Key::new(), rights };
        api.world.edit_catalog(|catalog| {
            catalog.access.roles.insert("other".to_owned(), vec![rule]);
            catalog.epoch += 1;
        });
    };
    let requests = async || {
        let token = ("authorization", "Bearer other");
        let (show, minimal) = (("prefer", "return=representation"), ("prefer", "return=minimal"));
        let uri = "/v1/ns/f/keys/k";
        let put = api.with("PUT", uri, &[token], "1").await.status;
        let shown = api.with("PUT", uri, &[token, show], "1").await.status;
        let line = "{\"patch\":\"k\",\"add\":1}\n";
        let batch = api.with("POST", "/v1/ns/e/batch", &[token, minimal], line).await;
        let text = String::from_utf8(batch.body.to_vec()).unwrap();
        let first: serde_json::Value = serde_json::from_str(text.lines().next().unwrap()).unwrap();
        (put < 300, shown < 300, first["status"].as_u64().unwrap() < 300)
    };
    allow(&[Right::Write]);
    assert_eq!(requests().await, (true, false, false));
    allow(&[Right::Read]);
    assert_eq!(requests().await, (false, false, false));
    allow(&[Right::Read, Right::Write]);
    assert_eq!(requests().await, (true, true, true));
}

#[tokio::test(start_paused = true)]
async fn the_role_backup_cannot_read_the_hashes_of_tokens() {
    let api = TestApi::new(8);
    secure(&api.world);
    for part in ["rows", "changes"] {
        let path = format!("/v1/cluster/groups/0/{part}");
        assert_eq!(status(&api, "GET", &path, Some("backup"), "30s").await, 403);
    }
}
