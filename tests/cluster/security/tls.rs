//! TLS: a cluster that is founded with it, and a running one that changes to it without a failed
//! request.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use rustix::process::Signal;
use tempfile::TempDir;
use tetrarch::client::{
    Client, ClientFiles, ClientOptions, ClientTls, ConnectionOptions, HttpVersion, ReadMode,
};
use tetrarch::model::NodeId;
use tetrarch::runtime::Env;
use tetrarch::tls::{CertificateDirectory, NodeFiles};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::support::cluster::{Cluster, Shape};
use crate::support::node::Node;
use crate::support::pace::Pace;
use crate::support::ports;
use crate::support::wait::wait_until;

const NODES: [u64; 3] = [1, 2, 3];
pub(crate) const DAY: Duration = Duration::from_secs(86_400);

/// Returns a directory with an authority.
pub(crate) fn authority(root: &Path) -> CertificateDirectory {
    let directory = CertificateDirectory::new(root, &*Env::system().clock);
    directory.create_authority().unwrap();
    directory
}

pub(crate) fn certificate(directory: &CertificateDirectory, node: u64) -> NodeFiles {
    directory.create_node(NodeId(node), &["127.0.0.1".to_owned()], DAY).unwrap()
}

/// Returns the flags of a node with this certificate.
pub(crate) fn flags(files: &NodeFiles, mode: &str) -> Vec<String> {
    let paths = [
        ("--tls-cert", &files.certificate),
        ("--tls-key", &files.key),
        ("--tls-ca", &files.authority),
    ];
    let mut flags: Vec<String> = paths
        .iter()
        .flat_map(|(flag, path)| [(*flag).to_owned(), path.display().to_string()])
        .collect();
    flags.extend(["--tls".to_owned(), mode.to_owned()]);
    flags
}

/// Returns a client that trusts this authority.
pub(crate) fn client(directory: &CertificateDirectory, endpoints: Vec<String>) -> Client {
    client_with(&ClientFiles::default().authority(directory.authority()), endpoints)
}

pub(crate) fn client_with(files: &ClientFiles, endpoints: Vec<String>) -> Client {
    let mut connections = ConnectionOptions::default();
    connections.tls = Some(ClientTls::load(files).unwrap());
    let options = ClientOptions { endpoints, timeout: Duration::from_secs(60), pinned: false };
    Client::with_connections(connections, options, &Env::system()).unwrap()
}

pub(crate) fn secure(url: &str) -> String {
    url.replace("http://", "https://")
}

pub(crate) async fn wait_ready(client: &Client, node: &mut Node) {
    let url = secure(&node.url());
    wait_until(&format!("node {} is ready", node.id), async || {
        if let Some(status) = node.exited() {
            panic!("node {} ended with {status}:\n{}", node.id, node.tail());
        }
        if client.ready(&url).await { Ok(()) } else { Err("it is not".to_owned()) }
    })
    .await;
}

/// Writers that accept no failure.
pub(crate) struct Writers {
    running: JoinSet<()>,
    stop: CancellationToken,
    pace: Pace,
    written: Arc<AtomicU64>,
}

impl Writers {
    pub(crate) fn start(clients: [Client; 2], name: &str) -> Self {
        let (mut running, stop) = (JoinSet::new(), CancellationToken::new());
        let written = Arc::new(AtomicU64::new(0));
        let pace = Pace::new(clients.len());
        for (writer, client) in clients.into_iter().enumerate() {
            let (stop, written, name) = (stop.clone(), Arc::clone(&written), name.to_owned());
            let pace = pace.clone();
            running.spawn(async move {
                for number in 0_u64.. {
                    if stop.is_cancelled() {
                        return;
                    }
                    let key = format!("{name}/{writer}/{}", number % 100);
                    let value = number.to_string();
                    client.put("default", key.as_bytes(), value.clone().into()).await.unwrap();
                    let got = client.get("default", key.as_bytes(), ReadMode::Linearizable).await;
                    assert_eq!(got.unwrap().unwrap().value, value, "{key}");
                    written.fetch_add(1, Ordering::Relaxed);
                    pace.wait().await;
                }
            });
        }
        Self { running, stop, pace, written }
    }

    /// Lets the writers pause between their writes, until the test waits for their progress again.
    pub(crate) fn slow_down(&self) {
        self.pace.slow_down();
    }

    /// Waits until 30 more writes are done.
    pub(crate) async fn progress(&mut self) {
        self.pace.speed_up();
        let goal = self.written.load(Ordering::Relaxed) + 30;
        wait_until("30 more writes are done", async || {
            if let Some(ended) = self.running.try_join_next() {
                ended.unwrap();
            }
            let written = self.written.load(Ordering::Relaxed);
            if written >= goal { Ok(()) } else { Err(format!("{} are missing", goal - written)) }
        })
        .await;
    }

    pub(crate) async fn stop(mut self) {
        self.stop.cancel();
        while let Some(ended) = self.running.join_next().await {
            ended.unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tls_from_the_first_start() {
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    let directory = authority(&root.path().join("certs"));
    let ports = ports::free(4);
    let members: Vec<String> =
        NODES.iter().zip(&ports).map(|(id, port)| format!("{id}=127.0.0.1:{port}")).collect();
    let mut nodes: Vec<Node> = Vec::new();
    for (id, port) in (1..).zip(&ports) {
        let mut flags = flags(&certificate(&directory, id), "required");
        flags.extend(match id {
            4 => ["--join".to_owned(), secure(&nodes[0].url())],
            _ => ["--founders".to_owned(), members.join(",")],
        });
        let data = root.path().join(format!("data-{id}"));
        nodes.push(Node::new(id, *port, &data, root.path(), &flags));
    }
    nodes[..3].iter_mut().for_each(Node::start);
    let urls: Vec<String> = nodes.iter().map(|node| secure(&node.url())).collect();
    let client = client(&directory, urls[..3].to_vec());
    for node in &mut nodes[..3] {
        wait_ready(&client, node).await;
    }
    // A node joins by TLS, with its own certificate.
    nodes[3].start();
    wait_ready(&client, &mut nodes[3]).await;
    for http_version in [HttpVersion::Http1, HttpVersion::Http2] {
        let client = client.clone().with_http_version(http_version);
        client.put("default", b"k", "v".into()).await.unwrap();
        let got = client.get("default", b"k", ReadMode::Linearizable).await.unwrap().unwrap();
        assert_eq!(got.value, "v");
    }
    // The command line, as a user.
    let ada = directory.create_client("ada", DAY).unwrap();
    let output = crate::support::node::binary()
        .args(["kv", "get", "k", "--endpoint", &urls[1], "--ca-file"])
        .arg(directory.authority())
        .arg("--cert-file")
        .arg(ada.certificate)
        .arg("--key-file")
        .arg(ada.key)
        .output()
        .unwrap();
    assert_eq!(output.stdout, b"v", "{}", String::from_utf8_lossy(&output.stderr));
    for node in &mut nodes {
        node.signal(Signal::TERM);
        assert!(node.wait_exit().await.success(), "{}", node.tail());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tls_for_a_running_cluster() {
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    let directory = authority(root.path());
    let certificates = NODES.map(|node| certificate(&directory, node));
    let mut cluster = Cluster::start(&Shape::default()).await;
    let (plain, tls): (Vec<_>, Vec<_>) =
        cluster.all_urls().into_iter().map(|url| (url.clone(), secure(&url))).unzip();
    let clients = |urls: &[String]| {
        let client = client(&directory, urls.to_vec());
        [client.clone(), client.with_http_version(HttpVersion::Http2)]
    };

    let mut writers = Writers::start(clients(&plain), "plain");
    for (node, files) in NODES.into_iter().zip(&certificates) {
        restart(&mut cluster, &writers, node, flags(files, "optional")).await;
        writers.progress().await;
    }
    writers.stop().await;
    println!("all nodes have certificates");

    let mut writers = Writers::start(clients(&tls), "tls");
    for (node, files) in NODES.into_iter().zip(&certificates) {
        restart(&mut cluster, &writers, node, flags(files, "required")).await;
        writers.progress().await;
    }
    let refused = cluster.api.get_path(&plain[0], "/readyz").await.unwrap();
    assert_eq!((refused.status, refused.problem().unwrap().code.as_str()), (400, "tls_required"));

    // New certificates of a new authority: first all nodes trust both, then they get new ones.
    let newer = TempDir::with_prefix("tetrarch-test-").unwrap();
    let newer = authority(newer.path());
    let both = [directory.authority(), newer.authority()].map(|path| std::fs::read(path).unwrap());
    std::fs::write(directory.authority(), both.concat()).unwrap();
    writers.slow_down();
    wait_for_exchange(&cluster, 1).await;
    for (node, files) in NODES.into_iter().zip(&certificates) {
        let new = certificate(&newer, node);
        std::fs::copy(new.certificate, &files.certificate).unwrap();
        std::fs::copy(new.key, &files.key).unwrap();
    }
    wait_for_exchange(&cluster, 2).await;
    writers.progress().await;
    // New connections between the nodes, and of a client that trusts only the new authority.
    restart(&mut cluster, &writers, 1, flags(&certificates[0], "required")).await;
    writers.progress().await;
    writers.stop().await;
    let client = client(&newer, tls);
    client.put("default", b"k", "v".into()).await.unwrap();
}

/// Stops a node in order, and starts it with other flags.
async fn restart(cluster: &mut Cluster, writers: &Writers, id: u64, flags: Vec<String>) {
    let trusts = flags[flags.iter().position(|flag| flag == "--tls-ca").unwrap() + 1].clone();
    let files = ClientFiles::default().authority(trusts);
    let node = cluster.node_mut(id);
    node.signal(Signal::TERM);
    assert!(node.wait_exit().await.success(), "{}", node.tail());
    writers.slow_down();
    node.set_flags(flags);
    node.start();
    let client = client_with(&files, vec![secure(&node.url())]);
    wait_ready(&client, node).await;
}

/// Waits until all nodes have used new files so often.
async fn wait_for_exchange(cluster: &Cluster, times: usize) {
    for id in NODES {
        wait_until(&format!("node {id} uses the new files"), async || {
            let count = cluster.node(id).count_in_log("new connections use the new TLS files");
            if count >= times { Ok(()) } else { Err(format!("{count} of {times} times")) }
        })
        .await;
    }
}
