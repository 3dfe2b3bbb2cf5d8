//! An export of listed keys has each transaction whole or not at all.

use reqwest::Method;
use serde_json::{Value, json};

use super::{done, ndjson, run};
use crate::support::cluster::{Cluster, Shape};

const ACCOUNTS: usize = 130;
const EXPORTS: usize = 8;

#[tokio::test(flavor = "multi_thread")]
async fn listed_keys_keep_their_total_beside_transfers() {
    let mut cluster = Cluster::start(&Shape { groups: Some(3), ..Shape::one_node() }).await;
    cluster.wait_all_ready().await;
    let url = cluster.url(1);
    let keys: Vec<String> = (0..ACCOUNTS).map(|account| format!("a{account:03}")).collect();
    let puts: Vec<Value> = keys.iter().map(|key| json!({"put": key, "value": "0"})).collect();
    done(&url, "kv batch", &ndjson(&puts)).await;
    for unlisted in ["a0", "a0500", "b"] {
        done(&url, &format!("kv put {unlisted} 7"), b"").await;
    }
    let transfers = async {
        for from in (0..50).cycle() {
            let steps =
                json!([{"patch": keys[from], "add": -1}, {"patch": keys[from + 50], "add": 1}]);
            let request = cluster.api.request(Method::POST, &format!("{url}/v1/ns/default/txn"));
            let request = request.body(json!({"then": steps}).to_string());
            assert_eq!(cluster.api.send_surely(request).await.status, 200);
        }
    };
    let exports = async {
        // The first list fits into a transaction, and the second needs a scan.
        for listed in [&keys[..100], &keys[..]].into_iter().cycle().take(2 * EXPORTS) {
            let output =
                done(&url, "kv export --concurrency 1 --keys -", listed.join("\n").as_bytes())
                    .await;
            let records = serde_json::Deserializer::from_slice(&output).into_iter::<Value>();
            let amount = |record: Value| record["value"].as_str().unwrap().parse::<i64>().unwrap();
            let amounts: Vec<i64> = records.map(Result::unwrap).map(amount).collect();
            assert_eq!(
                (amounts.len(), amounts.iter().sum::<i64>()),
                (listed.len(), 0),
                "{amounts:?}"
            );
        }
    };
    tokio::select! {
        () = transfers => unreachable!("the transfers never end"),
        () = exports => {}
    }
    assert_ne!(done(&url, "kv get a000", b"").await.trim_ascii(), b"0", "there was no transfer");
    let with_missing = format!("{}\na0001", keys.join("\n"));
    let ran = run(&url, "kv export --keys -", with_missing.as_bytes()).await;
    let errors = String::from_utf8_lossy(&ran.stderr);
    assert!(!ran.status.success() && errors.contains("\"a0001\" does not exist"), "{ran:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn listed_keys_are_whole_while_their_ttls_change() {
    let mut cluster = Cluster::start(&Shape { groups: Some(1), ..Shape::one_node() }).await;
    cluster.wait_all_ready().await;
    let url = cluster.url(1);
    // One of the two keys has a TTL, and each transaction moves it to the other.
    let write = async |round: usize| {
        let (expiring, permanent) = if round.is_multiple_of(2) { ("a", "b") } else { ("b", "a") };
        let value = round.to_string();
        let steps = json!([{"put": expiring, "value": value, "ttl": "1h"}, {"put": permanent, "value": value}]);
        let request = cluster.api.request(Method::POST, &format!("{url}/v1/ns/default/txn"));
        let request = request.body(json!({"then": steps}).to_string());
        assert_eq!(cluster.api.send_surely(request).await.status, 200);
    };
    write(0).await;
    let writes = async {
        for round in 1..usize::MAX {
            write(round).await;
        }
    };
    let exports = async {
        for _ in 0..3 * EXPORTS {
            let output = done(&url, "kv export --keys -", b"a\nb").await;
            let records = serde_json::Deserializer::from_slice(&output).into_iter::<Value>();
            let values: Vec<Value> =
                records.map(|record| record.unwrap()["value"].clone()).collect();
            assert!(values.len() == 2 && values[0] == values[1], "half a transaction: {values:?}");
        }
    };
    tokio::select! {
        () = writes => unreachable!("the writes never end"),
        () = exports => {}
    }
}
