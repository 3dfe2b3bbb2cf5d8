//! The backup of every release from 0.2.0 on verifies and restores.
//!
//! `tests/released/backups/` has each backup, and beside it what the released cluster answered for each
//! `NAMESPACE KEY`: status, SHA-256, media type and ETag, or in an eventual namespace status, value and, with a TTL,
//! the time until which that holds.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::released::data::{HOME_ZONE, archives, is_over, unpack};
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::{tetrarch, tool};

#[tokio::test(flavor = "multi_thread")]
async fn released_backup_verifies_and_restores() {
    for archive in archives("tests/released/backups") {
        println!("  {}", archive.display());
        verify_and_restore(&archive).await;
    }
}

async fn verify_and_restore(archive: &Path) {
    let dir = TempDir::with_prefix("tetrarch-released-").unwrap();
    let place = dir.path().join("place");
    fs::create_dir(&place).unwrap();
    unpack(archive, &place);
    // Without its id, a backup is left out if the clock of this machine is before its date.
    let manifest = fs::read_dir(place.join("backups")).unwrap().next().unwrap().unwrap().path();
    let (id, _checksum) = manifest.file_stem().unwrap().to_str().unwrap().rsplit_once('-').unwrap();
    let place = place.to_str().unwrap();

    let verified = tetrarch(&["backup", "verify", place, id]).await;
    assert!(verified.success, "{}{}", verified.stdout, verified.stderr);
    let zones = vec![HOME_ZONE.to_owned()];
    // A home needs a node in its zone for each replica.
    let shape = Shape { groups: Some(2), zones, flags: vec!["--replicas=1"], ..Shape::one_node() };
    let cluster = Cluster::start(&shape).await;
    let url = cluster.url(1);
    let mut restore = vec!["backup", "restore", "--endpoint", &url, place, id];
    if archive.ends_with("0.2.0.tar.zst") {
        let refused = tetrarch(&restore).await;
        assert!(!refused.success && refused.stderr.contains("too old to say"), "{refused:?}");
        restore.push("--allow-open");
    }
    let restored = tetrarch(&restore).await;
    assert!(restored.success, "{}{}", restored.stdout, restored.stderr);

    let expected = fs::read(archive.with_extension("").with_extension("json")).unwrap();
    let expected: BTreeMap<String, Value> = serde_json::from_slice(&expected).unwrap();
    let (mut counts, mut sums) = (BTreeMap::<&str, u64>::new(), Vec::new());
    for (at, (name, was)) in expected.iter().enumerate() {
        let (namespace, key) = name.split_once(' ').unwrap();
        if namespace.starts_with("e-") && is_over(&was[2]) {
            continue;
        }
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
        let counted = tetrarch(&["kv", "count", "--ns", namespace, "--endpoint", &url]).await;
        assert_eq!(counted.stdout.trim(), count.to_string(), "{namespace}");
    }
}
