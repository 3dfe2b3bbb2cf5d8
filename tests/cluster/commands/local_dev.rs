//! `tetrarch dev` starts a cluster that works as its output says, with and without `--secure`, and with regions.

use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Child, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::commands::bench_security::run_benchmarks;
use crate::support::command::{ProgramOutput, tetrarch, tool};
use crate::support::node::{binary, search_path};
use crate::support::ports;

/// A running `tetrarch dev`.
struct Dev {
    child: Child,
    output: BufReader<std::process::ChildStdout>,
}

impl Dev {
    /// Starts a cluster in the directory. The environment has settings that must not reach its
    /// nodes.
    fn start(dir: &Path, flags: &[&str]) -> Self {
        let mut child = binary()
            .args(["dev", "--data-dir"])
            .arg(dir)
            .args(flags)
            .env("TETRARCH_TLS_CERT", "missing.pem")
            .env("TETRARCH_TLS", "optional")
            .env("TETRARCH_ADMIN_TOKEN_FILE", "missing.token")
            .env("TETRARCH_CLUSTER_SECRET_FILE", "missing.secret")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        Self { child, output }
    }

    /// Returns the output until the line that begins with this text; panics if `dev` ends before.
    fn until(&mut self, begin: &str) -> String {
        let mut text = String::new();
        loop {
            let at = text.len();
            if self.output.read_line(&mut text).unwrap() == 0 {
                let mut errors = String::new();
                self.child.stderr.take().unwrap().read_to_string(&mut errors).unwrap();
                panic!("dev has ended:\n{text}{errors}");
            }
            if text[at..].starts_with(begin) {
                return text;
            }
        }
    }

    fn stop(mut self) {
        kill_process(Pid::from_child(&self.child), Signal::TERM).unwrap();
        assert!(self.child.wait().unwrap().success());
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        // After a failure; its nodes end with it.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}

async fn put(url: &str, value: &str, ca_file: &str, token_file: Option<&str>) -> ProgramOutput {
    let mut args = vec!["kv", "put", "--endpoint", url, "--ca-file", ca_file, "hello", value];
    args.extend(token_file.into_iter().flat_map(|file| ["--token-file", file]));
    tetrarch(&args).await
}

#[tokio::test(flavor = "multi_thread")]
async fn secure_dev_cluster_requires_its_token() {
    let dir = tempfile::tempdir().unwrap();
    let port = ports::free(1)[0].to_string();
    let flags = ["--nodes", "1", "--base-port", &port, "--secure", "--json"];
    let mut dev = Dev::start(dir.path(), &flags);
    let line: Value = serde_json::from_str(&dev.until("{")).unwrap();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let (ca_file, token_file) = (text(&line["ca_file"]), text(&line["token_file"]));
    let token = std::fs::read_to_string(&token_file).unwrap();
    assert!(!line.to_string().contains(token.trim()));
    let url = text(&line["nodes"][0]["url"]);
    assert_eq!(url, format!("https://127.0.0.1:{port}"));

    let refused = put(&url, "a", &ca_file, None).await;
    assert!(!refused.success && refused.stderr.contains("unauthenticated"), "{}", refused.stderr);
    let done = put(&url, "a", &ca_file, Some(&token_file)).await;
    assert!(done.success, "{}", done.stderr);
    run_benchmarks(&url, &ca_file, &token_file).await;
    dev.stop();

    // Without the flag, the directory continues as it was; the printed commands work as they are.
    let mut dev = Dev::start(dir.path(), &[]);
    let output = dev.until("Ctrl-C");
    assert!(output.ends_with(&format!("web UI is at {url}/ui\nCtrl-C stops it.\n")), "{output}");
    assert!(output.contains(" 1 of 1"), "the system group is not counted: {output}");
    let commands: Vec<_> = output.lines().filter(|line| line.starts_with("  ")).collect();
    let script = format!("set -e; PATH='{}'\n{}", search_path(), commands.join("\n"));
    let printed = tool("sh", &["-c", &script]).unwrap();
    assert!(commands.len() == 5 && printed.ends_with("world"), "{script}\n{printed}");
    dev.stop();
}

#[tokio::test(flavor = "multi_thread")]
async fn plain_dev_cluster_ignores_security_variables() {
    let dir = tempfile::tempdir().unwrap();
    let port = ports::free(1)[0].to_string();
    let mut dev = Dev::start(dir.path(), &["--nodes", "1", "--base-port", &port, "--json"]);
    let line: Value = serde_json::from_str(&dev.until("{")).unwrap();
    let url = line["nodes"][0]["url"].as_str().unwrap();
    let done = tetrarch(&["kv", "put", "--endpoint", url, "hello", "world"]).await;
    assert!(done.success, "{}", done.stderr);
    dev.stop();
    let dir = dir.path().to_str().unwrap();
    let refused = tetrarch(&["dev", "--data-dir", dir, "--secure"]).await;
    assert!(
        !refused.success && refused.stderr.contains("another --data-dir"),
        "{}",
        refused.stderr
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn dev_region_serves_its_home_while_cut_off() {
    let dir = tempfile::tempdir().unwrap();
    let port = ports::consecutive(6);
    let base = port.to_string();
    let flags = ["--regions", "eu,us", "--rtt-ms", "20", "--groups", "1", "--base-port", &base];
    let mut dev = Dev::start(dir.path(), &flags);
    let output = dev.until("Ctrl-C");
    let url = |offset: u16| format!("http://127.0.0.1:{}", port + offset);
    assert!(output.contains(&format!("\nus: {},{},{}\n", url(1), url(3), url(5))), "{output}");
    let run_printed = |words: &str, flags: &str| {
        let command = output.lines().find(|line| line.contains(words)).unwrap();
        tool("sh", &["-c", &format!("PATH='{}'\n{command} {flags}", search_path())]).unwrap()
    };
    let near = url(0);
    let write = ["kv", "put", "--ns", "orders", "--endpoint", &near, "--timeout", "30s", "a", "b"];
    run_printed("ns create orders --home eu", "--timeout 30s");
    assert!(tetrarch(&write).await.success);
    assert!(run_printed("--cut-off eu", "").starts_with("eu is cut off"));
    let at_home = tetrarch(&write).await;
    assert!(at_home.success, "{}", at_home.stderr);
    let far = format!("{}/v1/ns/orders/keys/a", url(1));
    let read_from_far = async |timeout: &str| {
        let request = reqwest::Client::new().get(&far).header("request-timeout", timeout);
        request.send().await.unwrap().status()
    };
    assert!(read_from_far("500ms").await.is_server_error());
    run_printed("--heal", "");
    assert!(read_from_far("30s").await.is_success());
    dev.stop();
    let stopped = tetrarch(&["dev", "--heal", "--data-dir", dir.path().to_str().unwrap()]).await;
    assert!(stopped.stderr.contains("does not run"), "{}", stopped.stderr);
}

#[tokio::test(flavor = "multi_thread")]
async fn dev_starts_again_after_auth_require() {
    let dir = tempfile::TempDir::with_prefix("tetrarch-test-").unwrap();
    let free = ports::free(2);
    let port = free[0].to_string();
    let flags = ["--nodes", "1", "--base-port", &port, "--etcd", &free[1].to_string()];
    let mut dev = Dev::start(dir.path(), &flags);
    dev.until("Ctrl-C");
    let required = tetrarch(&["auth", "require", "--endpoint", &format!("127.0.0.1:{port}")]).await;
    assert!(required.success, "{}", required.stderr);
    dev.stop();
    let mut dev = Dev::start(dir.path(), &flags);
    assert!(dev.until("Ctrl-C").contains("requires a token"));
    dev.stop();
}
