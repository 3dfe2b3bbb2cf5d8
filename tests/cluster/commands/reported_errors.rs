//! A command hides no error behind a changed, shortened or successful result.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::process::Stdio;

use serde_json::Value;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

use crate::support::cluster::{Cluster, Shape};
use crate::support::command::{ProgramOutput, tetrarch_with};
use crate::support::node::binary;

async fn run(cluster: &Cluster, line: &str) -> ProgramOutput {
    let args: Vec<_> = line.split(' ').collect();
    tetrarch_with(&[("TETRARCH_ENDPOINTS", cluster.url(1))], &args).await
}

async fn done(cluster: &Cluster, line: &str) -> String {
    let ran = run(cluster, line).await;
    assert!(ran.success, "{line}: {}", ran.stderr);
    ran.stdout
}

#[tokio::test(flavor = "multi_thread")]
async fn binary_results_bad_tokens_and_outages_are_not_hidden() {
    let mut cluster = Cluster::start(&Shape::one_node()).await;
    cluster.wait_all_ready().await;
    let url = cluster.url(1);
    cluster.api.put_surely(&url, b"k", b"\xff".as_slice().into()).await;
    let patched = done(&cluster, "kv patch --json --append a k").await;
    assert_eq!(serde_json::from_str::<Value>(&patched).unwrap()["value64"], "_2E", "{patched}");

    let mut count = Command::from(binary());
    count.args(["kv", "count", "--endpoint", &url]);
    let ran = count.env("TETRARCH_TOKEN", OsStr::from_bytes(b"t\xe9")).output().await.unwrap();
    assert_eq!(ran.status.code(), Some(2), "{ran:?}");

    let mut watch = Command::from(binary());
    watch.args(["cluster", "status", "--watch", "--json", "--timeout=2s", "--endpoint", &url]);
    let watch = watch.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    cluster.kill(1);
    let mut watch = watch.spawn().unwrap();
    let mut results = BufReader::new(watch.stdout.take().unwrap()).lines();
    let mut errors = BufReader::new(watch.stderr.take().unwrap()).lines();
    let error =
        async { while !errors.next_line().await.unwrap().unwrap().starts_with("{\"error\"") {} };
    tokio::select! {
        result = results.next_line() => panic!("an error is printed as a result: {result:?}"),
        () = error => {}
    }
}
