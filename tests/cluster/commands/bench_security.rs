//! Benchmarks run against clusters with TLS and tokens, and `bench security` compares them with a
//! plain one.
//!
//! No speed is asserted, only that all requests succeed.

use serde_json::Value;
use tetrarch::bench::suites::security::SecurityReport;

use crate::support::command::tetrarch;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: four clusters under full load"]
async fn bench_security_measures_each_protection() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().to_str().unwrap();
    let args = ["bench", "security", "--rounds", "1", "--duration", "300ms", "--keys", "200"];
    let more = ["--connections", "16", "--json", "--data", data];
    let done = tetrarch(&[&args[..], &more].concat()).await;
    assert!(done.success, "{}", done.stderr);
    let report: SecurityReport = serde_json::from_str(&done.stdout).unwrap();
    let names: Vec<_> = report.rows.iter().map(|row| row.protection.as_str()).collect();
    assert_eq!(names, ["plain", "token", "TLS", "TLS and token"]);
    for row in &report.rows {
        assert_eq!((row.put.failed, row.get.failed, row.wrong), (0, 0, 0), "{row:?}");
        let ratios = [&row.put.ratio, &row.get.ratio].map(|ratio| ratio.values.len());
        assert!(ratios == [1, 1] && row.get.ratio.median.is_some(), "{row:?}");
    }
}

/// Runs the load generators that measure an existing cluster.
pub(crate) async fn run_benchmarks(url: &str, ca_file: &str, token_file: &str) {
    let reach = ["--endpoint", url, "--ca-file", ca_file, "--token-file", token_file, "--json"];
    let kv = ["bench", "kv", "--duration", "200ms", "--connections", "4", "--keys", "20"];
    let load = ["bench", "load", "--duration", "1s", "--warmup", "100ms", "--connections", "2"];
    // The keys are first written concurrently, each with a TLS handshake of its own.
    let load = [&load[..], &["--keys", "8"]].concat();
    for args in [[&kv[..], &["--http2"]].concat(), kv.to_vec(), load] {
        let done = tetrarch(&[&args[..], &reach].concat()).await;
        assert!(done.success, "{args:?}: {}", done.stderr);
        let first: Value =
            serde_json::Deserializer::from_str(&done.stdout).into_iter().next().unwrap().unwrap();
        assert!(first.is_object(), "{first}");
    }
}
