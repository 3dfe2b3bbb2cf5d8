//! An import leaves each key as its last record says, also when it is repeated, and keeps counters and sets.

use std::process::Stdio;

use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;

use super::{done, ndjson, run};
use crate::support::cluster::{Cluster, Shape};
use crate::support::node::binary;
use crate::support::wait::wait_until;

#[tokio::test(flavor = "multi_thread")]
async fn each_key_ends_as_its_last_record_says() {
    let mut cluster = Cluster::start(&Shape::one_node()).await;
    cluster.wait_all_ready().await;
    let url = cluster.url(1);
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("input");
    let journal = dir.path().join("journal").display().to_string();
    let import = format!("kv import --resume {journal} {}", file.display());
    let verify = format!("kv verify {}", file.display());
    let long_ago = 1_000_000_000_000_u64;
    let write_input = |second: Value| {
        let records = [
            json!({"key": "order", "value": "new"}),
            json!({"key": "order", "value": second}),
            json!({"key": "order", "value": "shipped"}),
            json!({"key": "session", "value": "old"}),
            json!({"key": "session", "value": "last", "expires_at_ms": long_ago}),
            json!({"key": "foreign", "value": "old", "expires_at_ms": long_ago}),
        ];
        std::fs::write(&file, ndjson(&records)).unwrap();
    };
    done(&url, "kv put foreign kept", b"").await;
    write_input(json!(2));
    assert_eq!(run(&url, &import, b"").await.status.code(), Some(1));
    write_input(json!("paid"));
    assert!(done(&url, &import, b"").await.starts_with(b"0 acknowledged"));
    assert_eq!(done(&url, "kv scan", b"").await, b"foreign\tkept\norder\tshipped\n");

    for verify in [verify, format!("kv verify --acked {journal}")] {
        done(&url, &verify, b"").await;
        done(&url, "kv put session old", b"").await;
        assert_eq!(run(&url, &verify, b"").await.status.code(), Some(1), "{verify}");
        done(&url, "kv delete session", b"").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_copy_keeps_counters_and_sets() {
    let mut cluster = Cluster::start(&Shape::one_node()).await;
    cluster.wait_all_ready().await;
    let url = cluster.url(1);
    let tags: Vec<_> = (0..300).map(|number| format!("{number:0120}")).collect();
    let fields = json!({r#"["a.b","n"]"#: {"add": 21}, "tags": {"set_add": tags},
        "list": {"put": ["x"]}, "number": {"put": 7}});
    for (data_type, change) in [
        ("counter", json!({"patch": "k", "add": -21})),
        ("set", json!({"patch": "k", "set_add": tags})),
        ("map", json!({"patch": "k", "fields": fields})),
    ] {
        let change = ndjson(&[change]);
        let copy = format!("{data_type}-copy");
        for name in [data_type, copy.as_str()] {
            done(&url, &format!("ns create --mode eventual --type {data_type} {name}"), b"").await;
        }
        done(&url, &format!("kv batch --ns {data_type} -"), &change).await;
        let export = done(&url, &format!("kv export --ns {data_type}"), b"").await;
        assert_eq!(
            done(&url, &format!("kv export --ns {data_type} --keys -"), b"k\n").await,
            export
        );
        for _ in 0..2 {
            done(&url, &format!("kv import --ns {copy}"), &export).await;
            done(&url, &format!("kv verify --ns {copy} -"), &export).await;
        }
        let mut exports = Vec::new();
        for name in [data_type, copy.as_str()] {
            done(&url, &format!("kv batch --ns {name} -"), &change).await;
            exports.push(done(&url, &format!("kv export --ns {name}"), b"").await);
        }
        assert_eq!(exports[0], exports[1], "{data_type}");
    }
    let export = done(&url, "kv export --ns map-copy", b"").await;
    let record: Value = serde_json::from_slice(&export).unwrap();
    assert_eq!(record["field_types"], json!({"a.b": {"n": "counter"}, "tags": "set"}));
    let rows = done(&url, "kv scan --json --ns map", b"").await;
    let refused = run(&url, "kv import --ns map-copy", &rows).await;
    assert!(String::from_utf8_lossy(&refused.stderr).contains("counters and sets"), "{refused:?}");
    assert_eq!(done(&url, "kv export --ns map-copy", b"").await, export);
    let table = done(&url, "kv export --ns map --format tsv", b"").await;
    done(&url, "kv import --ns map-copy --format tsv", &table).await;
    assert_eq!(done(&url, "kv export --ns map-copy", b"").await, export);
    cluster.kill(1);
    let inspect = format!("inspect --json --ns map {}", cluster.node(1).data_dir.display());
    assert_eq!(done(&url, &inspect, b"").await, export);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_later_record_of_a_counter_waits_for_all_nodes_too() {
    let mut cluster = Cluster::start(&Shape::default()).await;
    cluster.wait_all_ready().await;
    let url = cluster.url(1);
    done(&url, "ns create --mode eventual --type counter hits", b"").await;
    cluster.wait_converged("hits").await;
    let mut command = tokio::process::Command::from(binary());
    command.args(["kv", "import", "--ns", "hits"]).env("TETRARCH_ENDPOINTS", &url);
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut import = command.kill_on_drop(true).spawn().unwrap();
    let mut stdin = import.stdin.take().unwrap();
    let record = |value: &str| ndjson(&[json!({"key": "k", "value": value})]);
    for value in ["5", "6"] {
        stdin.write_all(&record(value)).await.unwrap();
        wait_until("the record is written", async || {
            let got = run(&url, "kv get --ns hits k", b"").await;
            if got.stdout == value.as_bytes() { Ok(()) } else { Err(format!("{got:?}")) }
        })
        .await;
    }
    cluster.kill(3);
    stdin.write_all(&record("7")).await.unwrap();
    drop(stdin);
    let ended = import.wait_with_output().await.unwrap();
    let errors = String::from_utf8_lossy(&ended.stderr);
    assert!(!ended.status.success() && errors.contains("could be added twice"), "{errors}");
    assert_eq!(done(&url, "kv get --ns hits k", b"").await, b"6");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_set_that_one_put_cannot_write_is_written_in_parts() {
    let mut cluster = Cluster::start(&Shape::one_node()).await;
    cluster.wait_all_ready().await;
    let url = cluster.url(1);
    done(&url, "ns create --mode eventual --type set tags", b"").await;
    let tags: Vec<String> = (0..16_400).map(|number| format!("{number:05}")).collect();
    let record = ndjson(&[json!({"key": "k", "value": json!(tags).to_string()})]);
    done(&url, "kv set-add --ns tags k earlier", b"").await;
    done(&url, "kv import --ns tags", &record).await;
    done(&url, "kv verify --ns tags -", &record).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_import_near_the_quota_loses_no_counter() {
    let mut cluster = Cluster::start(&Shape::one_node()).await;
    cluster.wait_all_ready().await;
    let url = cluster.url(1);
    done(&url, "ns create --mode eventual --type counter --quota 3000 hits", b"").await;
    let records: Vec<_> = (0..70).map(|n| json!({"key": format!("n{n}"), "value": "7"})).collect();
    let records = ndjson(&records);
    for _ in 0..2 {
        done(&url, "kv import --ns hits", &records).await;
    }
    let is_reached = async || {
        let details = done(&url, "ns get hits --json", b"").await;
        serde_json::from_slice::<Value>(&details).unwrap()["quota_reached"] == true
    };
    assert!(!is_reached().await);
    // A ceiling applies from the next sum on, so it comes first: the quota would answer in its place.
    for (quota, ceiling) in [(3_000, 1_000), (1_000, 3_000)] {
        done(&url, &format!("cluster ceiling hits {ceiling}"), b"").await;
        done(&url, &format!("ns set --quota {quota} hits"), b"").await;
        wait_until("the limit is reached", async || {
            is_reached().await.then_some(()).ok_or(format!("quota {quota}, ceiling {ceiling}"))
        })
        .await;
        let refused = run(&url, "kv import --ns hits", &records).await;
        let errors = String::from_utf8_lossy(&refused.stderr);
        assert!(!refused.status.success() && errors.contains("reached its quota"), "{errors}");
        done(&url, "kv verify --ns hits -", &records).await;
    }

    done(&url, "kv delete --ns hits --prefix n --yes", b"").await;
    let emptied: Value =
        serde_json::from_slice(&done(&url, "ns get hits --json", b"").await).unwrap();
    assert_eq!(emptied["bytes"], 0, "the records of deleted counters are overhead");
}
