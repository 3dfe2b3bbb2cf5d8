//! Tests that only an administrator can use the name under which a restore writes into a namespace.

use serde_json::{Value, json};

use super::access::{ask, secure};
use super::*;
use crate::connection::openapi::document;
use tetrarch_placement::{Right, Rule};

/// Begins the restore of a namespace of each mode, and returns their aliases. The user `other` gets all
/// rights short of those of an administrator, and all rights in rules that name the aliases.
async fn begin(api: &TestApi) -> [String; 2] {
    let source = json!({"backup": "b", "namespace": "old", "steps": 1});
    let namespaces =
        [json!({"name": "n"}), json!({"name": "e", "mode": "eventual", "type": "lww"})];
    let targets = namespaces.map(|namespace| json!({"namespace": namespace, "source": source}));
    let begun =
        api.request("POST", "/v1/restores", json!({"namespaces": targets}).to_string()).await;
    assert_eq!(begun.status, 200, "{:?}", begun.body);
    let begun: Value = serde_json::from_slice(&begun.body).unwrap();
    let aliases = ["n", "e"].map(|name| format!("{}{name}", begun["prefix"].as_str().unwrap()));
    secure(&api.world);
    let rule = |namespace: &str| {
        let rights =
            Right::ALL.into_iter().filter(|right| *right != Right::Admin || namespace != "*");
        Rule { namespace: namespace.to_owned(), prefix: Bytes::new(), rights: rights.collect() }
    };
    api.world.edit_catalog(|catalog| {
        let rules = ["*", "n", "e", &aliases[0], &aliases[1]].map(rule);
        catalog.access.roles.insert("other".to_owned(), rules.into());
        catalog.epoch += 1;
    });
    aliases
}

/// Returns method, URI and body of each operation that names a namespace.
fn requests(namespace: &str, in_uri: &str) -> Vec<(String, String, String)> {
    let near = json!({"ttl": "9s", "near": {"ns": namespace, "key": "k"}});
    let mut all = vec![
        ("POST".to_owned(), "/v1/leases".to_owned(), near.to_string()),
        ("POST".to_owned(), "/v1/namespaces".to_owned(), json!({"name": namespace}).to_string()),
    ];
    for (path, item) in document()["paths"].as_object().unwrap() {
        for (method, operation) in item.as_object().unwrap() {
            let mut uri = path.replace("{ns}", in_uri).replace(['{', '}'], "");
            match operation["operationId"].as_str().unwrap() {
                "get_route" => uri = format!("{uri}?ns={in_uri}&key=k"),
                _ if !path.contains("{ns}") => continue,
                _ if path.ends_with("/key") => uri += "?key64=aw",
                _ if path.ends_with("/lock") => uri += "?name64=aw",
                _ if path.contains("{receipt}") => uri += "?key=k",
                _ => {}
            }
            all.push((method.to_ascii_uppercase(), uri, "{}".to_owned()));
        }
    }
    all
}

#[tokio::test(start_paused = true)]
async fn every_route_refuses_the_alias_to_a_user_who_is_not_admin() {
    let api = TestApi::of_both();
    for alias in begin(&api).await {
        let key = format!("/v1/ns/{alias}/keys/key");
        assert!(ask(&api, "admin", ("PUT", &key), "1").await.status < 300, "{alias}");
        for in_uri in [alias.clone(), alias.replace('~', "%7E")] {
            let requests = requests(&alias, &in_uri);
            assert!(requests.len() > 30, "{requests:?}");
            for (method, uri, body) in requests {
                let token = [("authorization", "Bearer other")];
                let answer = api.with(&method, &uri, &token, body).await;
                assert_eq!(answer.status, 403, "{method} {uri}: {:?}", answer.body);
            }
        }
        assert_eq!(ask(&api, "admin", ("GET", &key), "").await.body, "1");
    }
    // The rights of the user hold for other names.
    assert_eq!(ask(&api, "other", ("PUT", "/v1/ns/default/keys/k"), "1").await.status, 201);
    let closed = ask(&api, "other", ("GET", "/v1/ns/n/keys/key"), "").await;
    assert_eq!(closed.problem().code, "restoring");
}
