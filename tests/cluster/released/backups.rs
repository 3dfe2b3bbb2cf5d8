//! The backup of every release from 0.2.0 on verifies and restores.
//!
//! `tests/released/backups/` has each backup, and beside it what the released cluster answered for each
//! `NAMESPACE KEY`: status, SHA-256, media type and ETag, or in an eventual namespace status and value.

use std::collections::BTreeMap;
use std::fs;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::archive::{HOME_ZONE, Unpacked, test_each_fixture};
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::tool;

test_each_fixture!("tests/released/backups", verify_and_restore, {
    backup_of_0_2_0_verifies_and_restores: "0.2.0",
    backup_of_0_3_0_verifies_and_restores: "0.3.0",
    backup_of_0_4_0_verifies_and_restores: "0.4.0",
    backup_of_0_5_0_verifies_and_restores: "0.5.0",
    backup_of_0_6_0_verifies_and_restores: "0.6.0",
});

async fn verify_and_restore(fixture: Unpacked) {
    let place = fixture.files();
    let place = place.to_str().unwrap();

    let verified = fixture.tetrarch(&["backup", "verify", place]).await;
    assert!(verified.success, "{}{}", verified.stdout, verified.stderr);
    let zones = vec![HOME_ZONE.to_owned()];
    // A home needs a node in its zone for each replica.
    let shape = Shape { zones, flags: vec!["--replicas=1"], ..fixture.new_cluster() };
    let cluster = Cluster::start(&shape).await;
    let url = cluster.url(1);
    let mut restore = vec!["backup", "restore", "--endpoint", &url, place];
    if fixture.name == "0.2.0" {
        let refused = fixture.tetrarch(&restore).await;
        assert!(!refused.success && refused.stderr.contains("too old to say"), "{refused:?}");
        restore.push("--allow-open");
    }
    let restored = fixture.tetrarch(&restore).await;
    assert!(restored.success, "{}{}", restored.stdout, restored.stderr);

    let expected: BTreeMap<String, Value> = fixture.expectations();
    let dir = TempDir::with_prefix("tetrarch-values-").unwrap();
    let (mut counts, mut sums) = (BTreeMap::<&str, u64>::new(), Vec::new());
    for (at, (name, was)) in expected.iter().enumerate() {
        let (namespace, key) = name.split_once(' ').unwrap();
        let key = utf8_percent_encode(key, NON_ALPHANUMERIC);
        let answer = cluster.api.get_path(&url, &format!("/v1/ns/{namespace}/keys/{key}")).await;
        let answer = answer.unwrap();
        assert_eq!(was[0], answer.status, "{name}: {}", answer.text());
        if answer.status != 200 {
            continue;
        }
        if namespace.starts_with("e-") {
            assert_eq!(was[1], answer.text(), "{name}");
        } else {
            assert_eq!(was[2], json!(answer.header("content-type")), "{name}");
            assert_ne!(was[3], answer.etag().unwrap(), "{name}: an old ETag never matches");
            let file = dir.path().join(at.to_string());
            fs::write(&file, &answer.body).unwrap();
            sums.push(format!("{}  {}\n", was[1].as_str().unwrap(), file.display()));
            *counts.entry(namespace).or_default() += 1;
        }
    }
    let list = dir.path().join("sums");
    fs::write(&list, sums.concat()).unwrap();
    tool("sha256sum", &["--check", "--quiet", list.to_str().unwrap()]).unwrap();
    assert!(counts.len() >= 3, "each backup has three linearizable namespaces or more: {counts:?}");
    for (namespace, count) in counts {
        let counted =
            fixture.tetrarch(&["kv", "count", "--ns", namespace, "--endpoint", &url]).await;
        assert_eq!(counted.stdout.trim(), count.to_string(), "{namespace}");
    }
}
