//! The data directories of every released version open whole: each request is answered as the released
//! binary did, before and after the upgrade is finalized.
//!
//! `tests/released/` has an archive for each version, and the expected responses beside it.
//! `tests/released/make.py` makes both.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::{StreamExt, stream};
use serde_json::Value;
use tempfile::{NamedTempFile, TempDir};

use crate::support::api::Answer;
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::{tetrarch, tool};
use crate::support::wait::wait_until;

/// The archives whose catalog has format 1, which allows no change of the settings.
const OLDER_CATALOGS: [&str; 1] = ["0.1.0.tar.zst"];

/// The first archive that has a home. From this one on, all nodes are in [`HOME_ZONE`].
const FIRST_WITH_HOME: &str = "0.6.0.tar.zst";

/// The zone of the home in the archives and backups.
pub(crate) const HOME_ZONE: &str = "eu";

/// Concurrent reads share the messages that confirm a leader.
const READS_AT_A_TIME: usize = 16;

/// Returns the archives of the released versions in a folder of the repository.
pub(crate) fn archives(folder: &str) -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
    let files = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let mut archives: Vec<PathBuf> =
        files.filter(|path| path.extension().is_some_and(|end| end == "zst")).collect();
    archives.sort();
    assert!(!archives.is_empty(), "the folder has no archive");
    archives
}

/// Unpacks a tar archive that is compressed with zstd. Its hard links stay links.
pub(crate) fn unpack(archive: &Path, into: &Path) {
    let tar = NamedTempFile::new().unwrap();
    zstd::stream::copy_decode(fs::File::open(archive).unwrap(), tar.as_file()).unwrap();
    let (from, into) = (tar.path().to_str().unwrap(), into.to_str().unwrap());
    tool("tar", &["--no-same-owner", "-xf", from, "-C", into]).unwrap();
}

/// Returns whether a recorded response no longer holds, since a TTL or a history may have expired. `until_ms` is
/// `null` for a response that always holds.
pub(crate) fn is_over(until_ms: &Value) -> bool {
    until_ms.as_u64().is_some_and(|ms| UNIX_EPOCH + Duration::from_millis(ms) < SystemTime::now())
}

/// Returns where a JSON value lacks something that is expected. It may have more.
fn difference(expected: &Value, found: &Value) -> Option<String> {
    match (expected, found) {
        (Value::Object(expected), Value::Object(found)) => {
            expected.iter().find_map(|(name, value)| {
                let found = found.get(name).unwrap_or(&Value::Null);
                difference(value, found).map(|text| format!("{name}: {text}"))
            })
        }
        (Value::Array(expected), Value::Array(found)) if expected.len() == found.len() => {
            expected.iter().zip(found).find_map(|(expected, found)| difference(expected, found))
        }
        // The recorded responses differed here.
        (Value::Null, _) => None,
        _ => (expected != found).then(|| format!("{found} instead of {expected}")),
    }
}

/// Returns what is wrong with a response.
fn wrong(expected: &Value, answer: &Answer) -> Option<String> {
    if expected["status"] != answer.status {
        return Some(format!("status {}: {}", answer.status, answer.text()));
    }
    for (name, value) in expected["headers"].as_object().unwrap() {
        if answer.header(name) != value.as_str() {
            return Some(format!("{name}: {:?} instead of {value}", answer.header(name)));
        }
    }
    match expected.get("value") {
        Some(value) => {
            let found = tetrarch::client::to_base64(&answer.body);
            (Some(&*found) != value.as_str()).then(|| format!("{found} instead of {value}"))
        }
        None => {
            let found: Value = serde_json::from_slice(&answer.body).unwrap();
            difference(&expected["json"], &found)
        }
    }
}

/// Compares the responses of every node with the expected ones.
async fn compare(cluster: &Cluster, expected: &[Value]) {
    for url in &cluster.all_urls() {
        let checks = expected.iter().map(|expected| async move {
            let path = expected["path"].as_str().unwrap();
            // The usage of a namespace is known a moment after the start.
            wait_until(&format!("{path} at {url} is as in the release"), async || {
                let answer = cluster.api.get_path(url, path).await;
                let answer = answer.map_err(|no_response| format!("{no_response:?}"))?;
                wrong(expected, &answer).map_or(Ok(()), Err)
            })
            .await;
        });
        stream::iter(checks).buffer_unordered(READS_AT_A_TIME).collect::<()>().await;
    }
    println!("  {} responses of each node are as in the release", expected.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn released_data_directories_open_whole() {
    for archive in archives("tests/released") {
        println!("  {}", archive.display());
        let dir = TempDir::with_prefix("tetrarch-released-").unwrap();
        unpack(&archive, dir.path());
        let expected = archive.with_extension("").with_extension("json");
        let mut expected: Vec<Value> =
            serde_json::from_slice(&fs::read(expected).unwrap()).unwrap();
        expected.retain(|response| !is_over(&response["until_ms"]));
        let data_dirs: BTreeMap<u64, PathBuf> =
            (1..=3).map(|node| (node, dir.path().join(format!("node-{node}")))).collect();
        let has_home = archive >= archive.with_file_name(FIRST_WITH_HOME);
        let zones = if has_home { vec![HOME_ZONE.to_owned(); data_dirs.len()] } else { Vec::new() };
        let mut cluster =
            Cluster::start(&Shape { groups: None, data_dirs, zones, ..Shape::default() }).await;
        compare(&cluster, &expected).await;

        let url = cluster.url(2);
        let run = async |args: &[&str]| {
            tetrarch(&[&["cluster"], args, &["--endpoint", &url]].concat()).await
        };
        if OLDER_CATALOGS.iter().any(|name| archive.ends_with(name)) {
            let refused = run(&["set", "--replace-after", "20m"]).await;
            assert!(refused.stderr.contains("cluster finalize"), "{}", refused.stderr);
        }
        let finalized = run(&["finalize"]).await;
        assert!(finalized.success, "{}", finalized.stderr);
        let changed = run(&["set", "--replace-after", "20m"]).await;
        assert!(changed.success, "{}", changed.stderr);
        cluster.terminate_all().await;
        cluster.restart_all();
        cluster.wait_all_ready().await;
        compare(&cluster, &expected).await;
    }
}
