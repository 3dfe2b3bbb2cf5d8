//! A copy keeps the expiry of each key, or fails; and an input without records is no success.

use serde_json::{Value, json};

use super::{done, ndjson, run};
use crate::support::cluster::{Cluster, Shape};

/// Runs a command that must fail with exit code 1, and name a cause.
async fn refused(url: &str, line: &str, input: &[u8], cause: &str) {
    let ran = run(url, line, input).await;
    let errors = String::from_utf8_lossy(&ran.stderr);
    assert!(ran.status.code() == Some(1) && errors.contains(cause), "{line}: {ran:?}");
}

async fn minutes_left(url: &str, ns: &str, key: &str) -> Option<u64> {
    let printed = done(url, &format!("kv ttl --json --ns {ns} {key}"), b"").await;
    let ms = serde_json::from_slice::<Value>(&printed).unwrap()["expires_in_ms"].as_u64()?;
    Some(ms.div_ceil(600_000) * 10)
}

#[tokio::test(flavor = "multi_thread")]
async fn exports_and_scans_keep_the_expiry_or_fail() {
    let mut cluster = Cluster::start(&Shape::one_node()).await;
    cluster.wait_all_ready().await;
    let url = cluster.url(1);
    done(&url, "ns create --mode eventual --type lww carts", b"").await;
    for ns in ["default", "carts"] {
        done(&url, &format!("kv put --ns {ns} --ttl 58m session =1+1"), b"").await;
        let table = done(&url, &format!("kv export --ns {ns} --format tsv"), b"").await;
        let raw = format!("kv export --ns {ns} --format tsv --raw");
        refused(&url, &raw, b"", "--drop-expiry").await;
        let permanent = done(&url, &format!("{raw} --drop-expiry"), b"").await;
        assert_eq!(permanent, b"session\t=1+1\n");
        let verify = format!("kv verify --ns {ns} --format tsv -");
        refused(&url, &verify, &permanent, "expires, but its record does not").await;

        let import = format!("kv import --ns {ns} --format tsv");
        done(&url, &import, &permanent).await;
        refused(&url, &verify, &table, "does not expire, but its record does").await;
        done(&url, &import, &table).await;
        done(&url, &verify, &table).await;
        assert_eq!(minutes_left(&url, ns, "session").await, Some(60), "{ns}");
    }
    let rows = done(&url, "kv scan --json", b"").await;
    refused(&url, "kv import", &rows, "has a lease").await;
    refused(&url, "kv verify -", &rows, "has a lease").await;
    let rows = done(&url, "kv scan --json --ns carts", b"").await;
    done(&url, "kv import", &rows).await;
    assert_eq!(minutes_left(&url, "default", "session").await, Some(60));

    cluster.kill(1);
    let dir = cluster.node(1).data_dir.display().to_string();
    for (ns, field) in [("default", "lease"), ("carts", "expires_at_ms")] {
        let stored = done(&url, &format!("inspect --json --ns {ns} {dir}"), b"").await;
        let stored: Value = serde_json::from_slice(&stored).unwrap();
        assert!(stored.get(field).is_some(), "{stored}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_keeps_its_expiry_or_fails() {
    let mut cluster = Cluster::start(&Shape::one_node()).await;
    cluster.wait_all_ready().await;
    let url = cluster.url(1);
    let record =
        |field: &str, value: &Value| ndjson(&[json!({"key": "k", "value": "1", field: value})]);
    for (field, value, minutes) in [
        ("ttl", json!("1h"), Some(60)),
        ("ttl", json!(7_200), Some(120)),
        ("ttl_ms", json!(1_800_000), Some(30)),
        ("ttl", json!("none"), None),
    ] {
        done(&url, "kv import", &record(field, &value)).await;
        assert_eq!(minutes_left(&url, "default", "k").await, minutes, "{field}: {value}");
    }
    done(&url, "kv delete k", b"").await;
    for (field, value) in [
        ("ttl", json!(-1)),
        ("ttl", json!("2y")),
        ("ttl_ms", json!(0)),
        ("lease", json!(7)),
        ("expiration", json!(1_900_000_000)),
        ("TTL", json!(60)),
        ("expires_at_ms", json!(1_900_000_000_000_000_u64)),
    ] {
        let input = record(field, &value);
        refused(&url, "kv import", &input, "--drop-expiry").await;
        assert_eq!(done(&url, "kv count", b"").await, b"0\n", "{field}: {value}");
    }
    done(&url, "kv import --drop-expiry", &record("lease", &json!(7))).await;
    assert_eq!(minutes_left(&url, "default", "k").await, None);
    done(&url, "ns create --mode eventual --type counter hits", b"").await;
    refused(&url, "kv import --ns hits", &record("ttl", &json!(60)), "cannot expire").await;
    refused(&url, "kv import", &record("siblings", &json!([{"value": "2"}])), "concurrent").await;

    for line in
        ["kv import", "kv import --format tsv", "kv verify -", "kv verify --acked /dev/null"]
    {
        refused(&url, line, b"\n", "no records").await;
        done(&url, &format!("{line} --allow-empty"), b"").await;
    }
}
