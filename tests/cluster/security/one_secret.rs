//! Nodes that get TLS and tokens from the cluster secret alone. No request fails while their certificates are renewed,
//! while an open cluster gets the secret, or while the secret is replaced.

use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::Signal;
use tempfile::TempDir;
use tetrarch::client::{Client, ClientFiles, ClientOptions, HttpVersion};
use tetrarch::runtime::Env;

use crate::security::tls::{Writers, client_with, secure, wait_ready};
use crate::support::command::{ProgramOutput, require_tool, tetrarch, tool};
use crate::support::node::Node;
use crate::support::ports;
use crate::support::wait::{wait_at_most, wait_until};

/// A secret, and the credentials that follow from it.
struct Secret {
    dir: TempDir,
}

impl Secret {
    async fn create() -> Self {
        let secret = Self { dir: TempDir::with_prefix("tetrarch-test-").unwrap() };
        let file = secret.file("cluster.secret");
        assert!(tetrarch(&["secret", "create", &file]).await.success);
        let written = tetrarch(&["secret", "credentials", &file, "--out", &secret.file("")]).await;
        assert!(written.success, "{}", written.stderr);
        secret
    }

    fn file(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.file(name)).unwrap()
    }

    fn flag(&self) -> String {
        format!("--cluster-secret-file={}", self.file("cluster.secret"))
    }

    /// Returns a client with the admin token that trusts the CAs in a file.
    fn client(&self, ca_file: &str, nodes: &[Node]) -> Client {
        let endpoints = nodes.iter().map(|node| secure(&node.url())).collect();
        let client = client_with(&ClientFiles::default().authority(ca_file), endpoints);
        client.with_token(self.read("admin.token").trim()).unwrap()
    }
}

/// Nodes that each have a listener beyond loopback, which the tests do not use.
struct Nodes {
    all: Vec<Node>,
    founders: String,
    dir: TempDir,
}

impl Nodes {
    fn start(count: usize, flags: &[&str]) -> Self {
        let ports = ports::free(count);
        let members: Vec<_> =
            (1..).zip(&ports).map(|(id, port)| format!("{id}=127.0.0.1:{port}")).collect();
        let founders = format!("--founders={}", members.join(","));
        let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
        let mut nodes = Self { all: Vec::new(), founders: founders.clone(), dir };
        for port in ports {
            nodes.add(port, &[flags, &[founders.as_str()]].concat());
        }
        nodes
    }

    fn add(&mut self, port: u16, flags: &[&str]) {
        let id = u64::try_from(self.all.len()).unwrap() + 1;
        let data_dir: PathBuf = self.dir.path().join(format!("data-{id}"));
        let mut node = Node::new(id, port, &data_dir, self.dir.path(), &exposed(flags));
        node.start();
        self.all.push(node);
    }

    async fn wait_ready(&mut self, client: &Client) {
        for node in &mut self.all {
            wait_ready(client, node).await;
        }
    }

    /// Restarts one node after the other with these flags, while the writers continue.
    async fn roll(&mut self, flags: &[&str], client: &Client, writers: &mut Writers) {
        for node in &mut self.all {
            node.signal(Signal::TERM);
            assert!(node.wait_exit().await.success(), "{}", node.tail());
            node.set_flags(exposed(&[flags, &[self.founders.as_str()]].concat()));
            node.start();
            writers.slow_down();
            wait_ready(client, node).await;
            writers.progress().await;
        }
    }

    async fn health(&self, flags: &[&str]) -> ProgramOutput {
        let address = self.all[0].address();
        tetrarch(&[&["cluster", "health", "--json", "--endpoint", &address], flags].concat()).await
    }
}

fn exposed(flags: &[&str]) -> Vec<String> {
    flags.iter().chain(&["--etcd-listen=etcd=0.0.0.0:0"]).map(|flag| (*flag).to_owned()).collect()
}

fn writers(client: &Client, name: &str) -> Writers {
    Writers::start([client.clone(), client.clone().with_http_version(HttpVersion::Http2)], name)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificates_are_renewed_under_load() {
    const RENEWED: &str = "new connections use the renewed certificate";
    let secret = Secret::create().await;
    let flags = [&secret.flag(), "--lab-certificate-ms=20s"];
    let mut nodes = Nodes::start(3, &flags);
    let client = secret.client(&secret.file("ca.pem"), &nodes.all);
    nodes.wait_ready(&client).await;
    let mut writers = writers(&client, "renewal");
    let join = format!("--join={}", secure(&nodes.all[0].url()));
    nodes.add(ports::free(1)[0], &[flags[0], flags[1], &join]);
    nodes.wait_ready(&client).await;
    writers.slow_down();
    // At the third renewal, the first certificates have expired.
    wait_at_most(Duration::from_secs(120), "all nodes have renewed three times", async || {
        let counts: Vec<_> = nodes.all.iter().map(|node| node.count_in_log(RENEWED)).collect();
        if counts.iter().all(|count| *count >= 3) { Ok(()) } else { Err(format!("{counts:?}")) }
    })
    .await;
    writers.progress().await;
    writers.stop().await;
    for node in &nodes.all {
        assert_eq!(node.count_in_log("has expired"), 0, "{}", node.log());
    }
    // A new connection gets a certificate that is valid now.
    let address = nodes.all[3].address();
    let count = ["kv", "count", "--endpoints-only", "--endpoint", &address];
    let with = async |flag: &str, name: &str| {
        tetrarch(&[&count[..], &[flag, &secret.file(name)]].concat()).await
    };
    assert!(with("--secret-file", "cluster.secret").await.success);
    assert!(with("--ca-file", "ca.pem").await.stderr.contains("requires a token"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn open_cluster_is_reported_and_secured_without_downtime() {
    let secret = Secret::create().await;
    let mut nodes = Nodes::start(3, &["--insecure"]);
    let endpoints = nodes.all.iter().map(Node::url).collect();
    let options = ClientOptions { endpoints, timeout: Duration::from_secs(60), pinned: false };
    let mut plain_writers = writers(&Client::new(options, &Env::system()).unwrap(), "plain");
    plain_writers.progress().await;
    wait_until("health says that the cluster is open", async || {
        let health = nodes.health(&[]).await;
        let is_reported = health.stdout.contains("without TLS and tokens") && !health.success;
        if is_reported { Ok(()) } else { Err(health.stdout) }
    })
    .await;

    let client = secret.client(&secret.file("ca.pem"), &nodes.all);
    let optional = [&secret.flag(), "--insecure", "--tls=optional", "--peer-proof=optional"];
    nodes.roll(&optional, &client, &mut plain_writers).await;
    plain_writers.stop().await;
    let mut writers = writers(&client, "secure");
    nodes.roll(&[&secret.flag()], &client, &mut writers).await;
    writers.stop().await;
    wait_until("health no longer says that", async || {
        let health = nodes.health(&["--secret-file", &secret.file("cluster.secret")]).await;
        let is_closed = health.stdout.contains("problems") && !health.stdout.contains("is open");
        if is_closed { Ok(()) } else { Err(health.stdout + &health.stderr) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn secret_is_replaced_without_downtime() {
    let old = Secret::create().await;
    let new = Secret::create().await;
    std::fs::write(old.file("both.pem"), old.read("ca.pem") + &new.read("ca.pem")).unwrap();
    let trust_both = format!("--tls-ca={}", old.file("both.pem"));
    let mut nodes = Nodes::start(3, &[&old.flag(), &trust_both]);
    let client = old.client(&old.file("both.pem"), &nodes.all);
    nodes.wait_ready(&client).await;
    let mut writers = writers(&client, "rotation");
    nodes.roll(&[&new.flag(), &trust_both], &client, &mut writers).await;
    nodes.roll(&[&new.flag()], &client, &mut writers).await;
    writers.stop().await;
    let with = async |secret: &Secret| {
        nodes.health(&["--secret-file", &secret.file("cluster.secret")]).await
    };
    assert!(with(&new).await.stdout.contains("problems"));
    let refused = with(&old).await;
    assert!((refused.stdout + &refused.stderr).contains("certificate"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs Chromium; .ci/run runs it"]
async fn browser_and_openssl_accept_the_certificate() {
    let Some(()) = require_tool("certutil", "libnss3-tools") else { return };
    let secret = Secret::create().await;
    let mut nodes = Nodes::start(1, &[&secret.flag()]);
    let ca = secret.file("ca.pem");
    nodes.wait_ready(&secret.client(&ca, &nodes.all)).await;
    let node = &nodes.all[0];
    let strict =
        ["-x509_strict", "-verify_return_error", "-verify_ip", "127.0.0.1", "-CAfile", &ca];
    tool("openssl", &[&["s_client", "-connect", &node.address()], &strict[..]].concat()).unwrap();

    let url = format!("https://localhost:{}/readyz", node.port);
    let store = secret.dir.path().join(".pki/nssdb");
    std::fs::create_dir_all(&store).unwrap();
    let store = format!("sql:{}", store.display());
    tool("certutil", &["-d", &store, "-N", "--empty-password"]).unwrap();
    assert!(!page(secret.dir.path(), &url).contains(">ready"));
    tool("certutil", &["-d", &store, "-A", "-t", "C,,", "-n", "tetrarch", "-i", &ca]).unwrap();
    assert!(page(secret.dir.path(), &url).contains(">ready"));
}

/// Returns what Chromium shows at a URL, for a user with this home directory.
fn page(home: &Path, url: &str) -> String {
    let mut chromium = std::process::Command::new("chromium");
    chromium.env("HOME", home).args(["--headless", "--disable-gpu", "--no-first-run"]);
    chromium.args(["--disable-background-networking", "--disable-component-update"]);
    chromium.args(rustix::process::geteuid().is_root().then_some("--no-sandbox"));
    let output = chromium.args(["--no-proxy-server", "--dump-dom", url]).output().unwrap();
    String::from_utf8_lossy(&output.stdout).into_owned()
}
