//! The cluster secret: a running cluster gets it without a failed request, and a node with another one
//! neither takes part nor ends for good.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::Signal;
use tempfile::TempDir;
use tetrarch::client::{Client, ClientOptions, HttpVersion};
use tetrarch::runtime::Env;

use crate::security::tls::Writers;
use crate::support::cluster::{Cluster, Shape};
use crate::support::wait::wait_until;

pub(crate) fn secret(root: &Path, name: &str) -> PathBuf {
    let path = root.join(name);
    std::fs::write(&path, name.repeat(32)).unwrap();
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
    path
}

/// Stops a node in order, and starts it with this secret.
async fn restart(cluster: &mut Cluster, id: u64, secret: &Path, proof: &str) {
    let node = cluster.node_mut(id);
    node.signal(Signal::TERM);
    assert!(node.wait_exit().await.success(), "{}", node.tail());
    let secret = secret.display().to_string();
    let flags = ["--cluster-secret-file", &secret, "--peer-proof", proof];
    node.set_flags(flags.map(str::to_owned).to_vec());
    node.start();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_cluster_gets_a_secret() {
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    let (right, wrong) = (secret(root.path(), "right"), secret(root.path(), "wrong"));
    let mut cluster = Cluster::start(&Shape::default()).await;
    let endpoints = cluster.all_urls();
    let options = ClientOptions { endpoints, timeout: Duration::from_secs(60), pinned: false };
    let client = Client::new(options, &Env::system()).unwrap();
    let clients = [client.clone(), client.with_http_version(HttpVersion::Http2)];
    let mut writers = Writers::start(clients, "secret");
    for proof in ["optional", "required"] {
        for id in cluster.ids() {
            restart(&mut cluster, id, &right, proof).await;
            writers.slow_down();
            cluster.wait_ready(id).await;
            writers.progress().await;
        }
    }
    restart(&mut cluster, 3, &wrong, "required").await;
    writers.slow_down();
    wait_until("node 3 says why it is alone", async || {
        let node = cluster.node_mut(3);
        assert!(node.exited().is_none(), "it ended:\n{}", node.tail());
        let count = node.count_in_log("does not prove that it has the same cluster secret");
        if count > 0 { Ok(()) } else { Err("it does not".to_owned()) }
    })
    .await;
    writers.progress().await;
    let answer = cluster.api.get_path(&cluster.url(3), "/readyz").await.unwrap();
    assert_eq!(answer.status, 503, "{}", answer.text());
    restart(&mut cluster, 3, &right, "required").await;
    writers.slow_down();
    cluster.wait_ready(3).await;
    writers.progress().await;
    writers.stop().await;
}
