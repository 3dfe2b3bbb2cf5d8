//! A node never starts, or starts again, with less protection than its operator meant, and its advice works.

use std::path::PathBuf;
use std::process::Stdio;

use reqwest::Method;
use tempfile::TempDir;
use tokio::process::{Child, Command};

use crate::support::api::Api;
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::tetrarch;
use crate::support::node::{binary, search_path};
use crate::support::ports;
use crate::support::wait::wait_until;

/// A machine for one node, which has its settings in a file.
struct Machine {
    dir: TempDir,
    port: u16,
}

impl Machine {
    fn new() -> Self {
        Self { dir: TempDir::with_prefix("tetrarch test's ").unwrap(), port: ports::free(1)[0] }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn serve(&self, ip: &str, settings: &str) -> Command {
        let port = self.port;
        let own =
            format!("data_dir = 'data'\nlisten = '{ip}:{port}'\nadvertise = '127.0.0.1:{port}'");
        std::fs::write(self.path("tetrarch.toml"), format!("{own}\n{settings}")).unwrap();
        let mut command = Command::from(binary());
        command.args(["serve", "--config", "tetrarch.toml"]).current_dir(self.dir.path());
        command.stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    /// Starts the node, and waits until it takes a write from a client with these flags.
    async fn start(&self, ip: &str, settings: &str, flags: &[&str]) -> Child {
        let mut node = self.serve(ip, settings).stderr(Stdio::null()).spawn().unwrap();
        wait_until("the node takes a write", async || {
            assert_eq!(node.try_wait().unwrap(), None);
            self.put(flags).await
        })
        .await;
        node
    }

    async fn put(&self, flags: &[&str]) -> Result<(), String> {
        let address = format!("127.0.0.1:{}", self.port);
        let put =
            tetrarch(&[&["kv", "put", "--endpoint", &address, "k", "v"], flags].concat()).await;
        if put.success { Ok(()) } else { Err(put.stderr) }
    }

    /// Runs the commands in the first way of a refusal; returns the settings of both ways.
    fn follow(&self, refusal: &str) -> [String; 2] {
        let mut ways = refusal.split("\n    # ").skip(1).map(|way| {
            let lines = way.lines().skip(1);
            let (settings, commands): (Vec<_>, Vec<_>) =
                lines.partition(|line| line.contains(" = "));
            let mut shell = std::process::Command::new("sh");
            shell.args(["-ec", &commands.join("\n")]).env("PATH", search_path());
            assert!(shell.output().unwrap().status.success(), "{way}");
            settings.join("\n")
        });
        [ways.next().unwrap(), ways.next().unwrap()]
    }
}

/// Returns the message of a node that exits with the code of wrong settings.
async fn refusal(serve: &mut Command) -> String {
    let output = serve.output().await.unwrap();
    let message = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(2), "{message}");
    message
}

#[tokio::test(flavor = "multi_thread")]
async fn both_ways_of_the_refusal_work_when_pasted() {
    let machine = Machine::new();
    let [secure, open] = machine.follow(&refusal(&mut machine.serve("0.0.0.0", "")).await);
    assert!(!machine.path("data").exists());
    machine.start("0.0.0.0", &open, &[]).await.kill().await.unwrap();
    let secret = machine.path("cluster.secret").display().to_string();
    let mut node = machine.start("0.0.0.0", &secure, &["--secret-file", &secret]).await;
    assert!(machine.put(&[]).await.unwrap_err().contains("tls_required"));
    node.kill().await.unwrap();

    // The settings are lost.
    for ip in ["0.0.0.0", "127.0.0.1"] {
        let message = refusal(&mut machine.serve(ip, "")).await;
        assert!(message.contains("required TLS when it last ran"), "{message}");
    }
    std::fs::rename(machine.path("data"), machine.path("old")).unwrap();
    let mut recover = Command::from(binary());
    recover.args(["recover", "--yes", "--from", "old", "--data-dir", "data"]);
    assert!(recover.current_dir(machine.dir.path()).output().await.unwrap().status.success());
    assert!(refusal(&mut machine.serve("127.0.0.1", "")).await.contains("required TLS"));
    machine.start("0.0.0.0", &secure, &["--secret-file", &secret]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn single_node_creates_its_secret_once() {
    let machine = Machine::new();
    let secret = machine.path("data/cluster.secret").display().to_string();
    let start = async || {
        machine.start("0.0.0.0", "create_secret = true", &["--secret-file", &secret]).await
    };
    let checked = machine.serve("0.0.0.0", "create_secret = true").arg("--check").output().await;
    assert!(checked.unwrap().status.success() && !machine.path("data").exists());
    start().await.kill().await.unwrap();
    let first = std::fs::read(&secret).unwrap();
    let mut node = start().await;
    assert_eq!(std::fs::read(&secret).unwrap(), first);
    machine.put(&[]).await.unwrap_err();
    node.kill().await.unwrap();
    std::fs::remove_file(&secret).unwrap();
    let message = refusal(&mut machine.serve("0.0.0.0", "create_secret = true")).await;
    assert!(message.contains("required TLS when it last ran"), "{message}");
}

#[tokio::test(flavor = "multi_thread")]
async fn directory_of_an_older_release_gets_no_tls_by_surprise() {
    let machine = Machine::new();
    machine.start("127.0.0.1", "", &[]).await.kill().await.unwrap();
    std::fs::remove_file(machine.path("data/protection.none")).unwrap();
    let message = refusal(&mut machine.serve("0.0.0.0", "create_secret = true")).await;
    assert!(message.contains("lock out") && !machine.path("data/cluster.secret").exists());
    let [secure, _open] = machine.follow(&message);
    let secret = machine.path("data/cluster.secret").display().to_string();
    let settings = format!("create_secret = true\n{secure}");
    machine.start("0.0.0.0", &settings, &["--secret-file", &secret]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn misspelt_or_empty_variable_is_refused() {
    let machine = Machine::new();
    for (name, value, problem) in [
        ("TETRARCH_ADMIN_TOKEN", "hunter2", "write TETRARCH_ADMIN_TOKEN_FILE"),
        ("TETRARCH_CLUSTER_SECERT_FILE", "hunter2", "write TETRARCH_CLUSTER_SECRET_FILE"),
        ("TETRARCH_ADMIN_TOKEN_FILE", "", "it is empty"),
    ] {
        let message = refusal(machine.serve("127.0.0.1", "").env(name, value)).await;
        assert!(message.contains(name) && message.contains(problem), "{message}");
        assert!(!message.contains("hunter2"), "{message}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn open_node_on_loopback_answers_only_its_own_names() {
    let flags = vec!["--host-names=kv.example", "--lab-seed=1"];
    let shape = Shape { flags, etcd_namespaces: vec!["etcd"], ..Shape::one_node() };
    let cluster = Cluster::start(&shape).await;
    let api = Api::new();
    let status = async |method: Method, url: &str, host: &str, token: &str| {
        let request = api.request(method, url).header("host", host).bearer_auth(token);
        let request = request.header("content-type", "application/json").body("{}");
        api.send(request).await.unwrap().status
    };
    let url = |path: &str| format!("{}{path}", cluster.url(1));
    let scan = url("/v1/ns/default/keys");
    let lab = url("/internal/lab");
    for host in ["localhost:1", "127.0.0.1", "[::1]:1", "KV.example:8443"] {
        assert_eq!(status(Method::GET, &scan, host, "").await, 200, "{host}");
    }
    let range = format!("{}/v3/kv/range", cluster.etcd_url(1, "etcd"));
    assert_eq!(status(Method::GET, &scan, "evil.example:7101", "").await, 403);
    assert_eq!(status(Method::POST, &range, "evil.example", "").await, 403);
    assert_eq!(status(Method::PUT, &lab, "evil.example", "").await, 401);
    assert_eq!(status(Method::PUT, &lab, "localhost", "").await, 204);
    assert_eq!(status(Method::GET, &url("/readyz"), "evil.example", "").await, 200);

    // A token keeps foreign pages out under any name.
    let required = tetrarch(&["auth", "require", "--endpoint", &cluster.url(1)]).await;
    let token = required.stdout.trim();
    assert_eq!(status(Method::GET, &scan, "other.example", token).await, 200);
    assert_eq!(status(Method::PUT, &lab, "localhost", "").await, 401);
    assert_eq!(status(Method::PUT, &lab, "localhost", token).await, 204);
}
