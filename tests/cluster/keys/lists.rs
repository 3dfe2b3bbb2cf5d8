//! The lists of leases and locks have each item once, also across a resharding, and only what their user may see.

use reqwest::Method;
use serde_json::{Value, json};

use crate::keys::transactions::run;
use crate::membership::resharding::reshard;
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::tetrarch_with;

async fn ask(cluster: &Cluster, method: Method, path: &str, body: &Value) -> Value {
    let request = cluster.api.request(method, &format!("{}{path}", cluster.url(1))).json(body);
    serde_json::from_slice(&cluster.api.send(request).await.unwrap().body).unwrap_or_default()
}

/// Reads pages from a cursor on, and returns one member of their items, and the next cursor.
async fn pages(
    cluster: &Cluster,
    path: &str,
    member: &str,
    mut cursor: Value,
    count: usize,
) -> (Vec<String>, Value) {
    let mut found = Vec::new();
    for _ in 0..count {
        let query = cursor.as_str().map(|it| format!("&cursor={it}")).unwrap_or_default();
        let text =
            cluster.api.get_path(&cluster.url(1), &format!("{path}{query}")).await.unwrap().text();
        let page: Value = serde_json::from_str(&text).unwrap();
        let items =
            ["leases", "locks", "keys"].iter().find_map(|list| page[list].as_array()).expect(&text);
        assert!(items.len() <= 7, "{text}");
        found.extend(items.iter().map(|it| it[member].as_str().unwrap().to_owned()));
        cursor = page["next"].clone();
        if cursor.is_null() {
            break;
        }
    }
    (found, cursor)
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_have_each_lease_and_lock_once_across_a_resharding() {
    let cluster = Cluster::start(&Shape::one_node()).await;
    let (mut ids, mut names) = (Vec::new(), Vec::new());
    for number in 0..30 {
        let lease =
            ask(&cluster, Method::POST, "/v1/leases", &json!({"ttl": "1h"})).await["id"].clone();
        ids.push(lease.as_str().unwrap().to_owned());
        names.push(format!("jobs/{number:02}"));
        // Most of these leases get a row in another group too.
        for name in [format!("jobs/{number:02}"), format!("other{number}")] {
            let held = ask(
                &cluster,
                Method::POST,
                &format!("/v1/ns/default/locks/{name}"),
                &json!({"lease": lease}),
            )
            .await;
            assert!(held["token"].is_u64(), "{held}");
        }
        ask(&cluster, Method::PUT, &format!("/v1/ns/default/keys/{number}?ttl=1h"), &json!(1))
            .await;
    }
    ids.sort();
    let all = cluster.api.get_path(&cluster.url(1), "/v1/leases").await.unwrap().text();
    let page: Value = serde_json::from_str(&all).unwrap();
    let leases = page["leases"].as_array().unwrap();
    assert!(!leases.is_empty() && leases.iter().all(|lease| lease["keys"] == 2), "{all}");
    let lists = [
        ("/v1/leases?limit=7", "id", ids),
        ("/v1/ns/default/locks?prefix=jobs/&limit=7", "name", names),
    ];
    let mut begun = Vec::new();
    for (path, member, _) in &lists {
        begun.push(pages(&cluster, path, member, Value::Null, 2).await);
    }
    reshard(&cluster, 2).await;
    for ((path, member, expected), (first, cursor)) in lists.into_iter().zip(begun) {
        assert!(cursor.is_string(), "the list has ended before the resharding");
        let (rest, end) = pages(&cluster, path, member, cursor, 100).await;
        assert_eq!(([first, rest].concat(), end), (expected, Value::Null));
    }
    // A cursor must not lead out of the prefix for which the rights were checked.
    for path in ["/v1/ns/default/locks?prefix=other&cursor=YQ", "/v1/leases?cursor=x"] {
        assert!(
            cluster
                .api
                .get_path(&cluster.url(1), path)
                .await
                .unwrap()
                .text()
                .contains("invalid_cursor")
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lease_lists_and_counts_its_keys_in_all_groups() {
    let cluster = Cluster::start(&Shape::one_node()).await;
    let id = ask(&cluster, Method::POST, "/v1/leases", &json!({"ttl": "1h"})).await["id"].clone();
    let keys: Vec<String> = (10..30).map(|number| number.to_string()).collect();
    let puts: Vec<_> =
        keys.iter().map(|key| json!({"put": key, "value": "v", "lease": id})).collect();
    ask(&cluster, Method::POST, "/v1/ns/default/txn", &json!({"then": puts})).await;
    let path = format!("/v1/leases/{}", id.as_str().unwrap());
    assert_eq!(
        pages(&cluster, &format!("{path}/keys?limit=7"), "key", Value::Null, 3).await,
        (keys, Value::Null)
    );
    for _ in 0..2 {
        let request = cluster.api.request(Method::DELETE, &format!("{}{path}", cluster.url(1)));
        let ended = cluster.api.send(request.header("idempotency-key", "end")).await.unwrap();
        assert_eq!(ended.text().trim(), r#"{"keys":20}"#);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_lists_its_own_leases_and_the_locks_of_its_prefix() {
    let cluster = Cluster::start(&Shape::one_node()).await;
    let at = cluster.url(1);
    for name in ["own/a", "other"] {
        ask(
            &cluster,
            Method::POST,
            &format!("/v1/ns/default/locks/{name}"),
            &json!({"ttl": "1h", "owner": "me"}),
        )
        .await;
    }
    run(&["auth", "set-role", "--rule", "default/own/:all", "--endpoint", &at, "clerk"]).await;
    let mut tokens = Vec::new();
    for (user, role) in [("ann", "clerk"), ("root", "admin")] {
        run(&["auth", "set-user", "--role", role, "--endpoint", &at, user]).await;
        tokens
            .push(run(&["auth", "create-token", "--endpoint", &at, user]).await.trim().to_owned());
    }
    run(&["auth", "require", "--endpoint", &at]).await;
    let by = async |user: usize, args: &[&str]| {
        tetrarch_with(
            &[("TETRARCH_TOKEN", tokens[user].clone()), ("TETRARCH_ENDPOINTS", at.clone())],
            args,
        )
        .await
    };
    let id = by(0, &["lease", "grant", "--ttl", "1h"]).await.stdout;
    let own: Value =
        serde_json::from_str(&by(0, &["lease", "list", "--json"]).await.stdout).unwrap();
    assert_eq!(
        (&own["id"], &own["user"], &own["ttl_ms"]),
        (&json!(id.trim()), &json!("ann"), &json!(3_600_000))
    );
    let all = by(1, &["lease", "list"]).await.stdout;
    assert_eq!((all.lines().count(), all.matches(" ann").count()), (1 + 3, 1), "{all}");
    for key in ["own/key", "secret"] {
        assert!(by(1, &["kv", "put", key, "v", "--lease", id.trim()]).await.success);
    }
    let keys = by(0, &["lease", "keys", id.trim()]).await;
    assert_eq!(keys.stdout, "default\tkey\town/key\n");
    assert!(keys.stderr.contains("1 more"), "{}", keys.stderr);
    assert!(by(0, &["locks"]).await.stderr.contains("lacks the permission `lock`"));
    let locks = by(0, &["locks", "--prefix", "own/"]).await.stdout;
    assert!(
        locks.starts_with("own/a: held by me, token ") && locks.lines().count() == 1,
        "{locks}"
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: more leases and locks in one group than one read returns"]
async fn lists_go_on_after_a_full_read_of_a_group() {
    let cluster = Cluster::start(&Shape { groups: Some(1), ..Shape::one_node() }).await;
    let (at, count) = (cluster.url(1), tetrarch::service::limits::LIST_ITEMS_MAX + 200);
    let names: Vec<String> = (0..count).map(|number| format!("{number:04}")).collect();
    let take = async |name: &String| {
        ask(&cluster, Method::PUT, &format!("/v1/ns/default/keys/{name}?ttl=1h"), &json!(1)).await;
        let path = format!("/v1/ns/default/locks/{name}");
        ask(&cluster, Method::POST, &path, &json!({"ttl": "1h"})).await["lease"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    let mut ids = Vec::new();
    for some in names.chunks(50) {
        ids.extend(futures_util::future::join_all(some.iter().map(take)).await);
    }
    ids.sort();
    let first_words = |text: String| -> Vec<String> {
        text.lines().map(|line| line.split([' ', ':']).next().unwrap().to_owned()).collect()
    };
    assert_eq!(first_words(run(&["lease", "list", "--endpoint", &at]).await)[1..], ids);
    assert_eq!(first_words(run(&["locks", "--endpoint", &at]).await), names);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: the nodes are 200 ms apart"]
async fn leases_are_listed_over_slow_links() {
    let flags = vec!["--lab-seed", "1", "--heartbeat-ms", "3000"];
    let cluster = Cluster::start(&Shape { flags, ..Shape::default() }).await;
    let ttl = json!({"ttl": "1h"});
    for _ in 0..24 {
        futures_util::future::join_all(
            (0..50).map(|_| ask(&cluster, Method::POST, "/v1/leases", &ttl)),
        )
        .await;
    }
    for url in cluster.all_urls() {
        let lab = cluster.api.request(Method::PUT, &format!("{url}/internal/lab"));
        assert!(cluster.api.send(lab.json(&json!({"delay_ms": 100}))).await.unwrap().status < 300);
    }
    let listed = run(&["lease", "list", "--json", "--endpoint", &cluster.url(1)]).await;
    assert_eq!(listed.lines().count(), 24 * 50);
}
