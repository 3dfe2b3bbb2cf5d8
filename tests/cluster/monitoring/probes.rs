//! What a node reports about itself while it starts, waits, is overloaded, is isolated and stops.

use std::fs;
use std::path::Path;
use std::process::Command;

use reqwest::Method;
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

use crate::support::api::{Answer, Api};
use crate::support::command::tetrarch;
use crate::support::node::{Node, binary};
use crate::support::ports;
use crate::support::wait::wait_until;

/// Nodes that are started one by one, in one directory.
struct Setup {
    dir: TempDir,
    api: Api,
}

impl Setup {
    fn new() -> Self {
        Self { dir: TempDir::with_prefix("tetrarch-test-").unwrap(), api: Api::new() }
    }

    fn path(&self) -> &Path {
        self.dir.path()
    }

    fn node(&self, id: u64, port: u16, flags: &[&str]) -> Node {
        let flags: Vec<String> = flags.iter().map(|flag| (*flag).to_owned()).collect();
        Node::new(id, port, &self.path().join(format!("data-{id}")), self.path(), &flags)
    }

    /// Starts a node that forms a cluster alone, and waits until it is ready.
    async fn alone(&self, open_files: Option<u32>) -> Node {
        let port = ports::free(1)[0];
        let mut node = self.node(1, port, &["--founders", &format!("1=127.0.0.1:{port}")]);
        node.open_files = open_files;
        node.start();
        self.wait_ready(&mut node, "/readyz", 200).await;
        node
    }

    /// Waits until a node answers a probe with this status.
    async fn wait_ready(&self, node: &mut Node, path: &str, status: u16) -> Answer {
        wait_until(&format!("node {} answers {status} to {path}", node.id), async || {
            if let Some(status) = node.exited() {
                panic!("node {} ended with {status}:\n{}", node.id, node.tail());
            }
            let answer = self.api.get_path(&node.url(), path).await;
            let answer = answer.map_err(|no_response| format!("{no_response:?}"))?;
            if answer.status == status { Ok(answer) } else { Err(answer.text()) }
        })
        .await
    }
}

fn json(answer: &Answer) -> Value {
    serde_json::from_slice(&answer.body).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_hung_disk_is_live_and_stops() {
    let setup = Setup::new();
    let port = ports::free(1)[0];
    let mut node = setup.node(1, port, &["--founders", &format!("1=127.0.0.1:{port}")]);
    // A checkpoint without an identity would be refused as damage.
    node.start();
    setup.wait_ready(&mut node, "/readyz", 200).await;
    node.signal(Signal::TERM);
    node.wait_exit().await;
    // Opening this file blocks until another process writes to it: a disk that hangs.
    let group = node.data_dir.join("checkpoints/g7");
    fs::create_dir_all(&group).unwrap();
    let made = Command::new("mkfifo").arg(group.join("00000000000000000001.ckpt")).status();
    assert!(made.unwrap().success());
    node.start();
    setup.wait_ready(&mut node, "/livez", 200).await;
    let body = json(&setup.wait_ready(&mut node, "/readyz", 503).await);
    assert_eq!(body["reasons"][0], "the node is starting: it reads its files");
    let refused = setup.api.get(&node.url(), b"k").await.unwrap();
    assert_eq!((refused.status, refused.problem().unwrap().code.as_str()), (503, "unavailable"));
    node.signal(Signal::TERM);
    let status = node.wait_exit().await;
    assert!(status.success(), "{status}: {}", node.tail());
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_waiter_gets_a_response_at_shutdown() {
    let setup = Setup::new();
    let mut node = setup.alone(None).await;
    let url = format!("{}/v1/ns/default/locks/job", node.url());
    let ask = |body: &'static str| {
        let request = setup.api.request(Method::POST, &url);
        setup.api.send(request.header("content-type", "application/json").body(body))
    };
    assert_eq!(ask(r#"{"ttl":"60s"}"#).await.unwrap().status, 200);
    let stop = async {
        wait_until("somebody waits", async || {
            let look = setup.api.send(setup.api.request(Method::GET, &url)).await;
            let lock = json(&look.map_err(|no_response| format!("{no_response:?}"))?);
            if lock["waiting"] == 1 { Ok(()) } else { Err(lock.to_string()) }
        })
        .await;
        node.signal(Signal::TERM);
    };
    let (answer, ()) = tokio::join!(ask(r#"{"ttl":"60s","wait":"15s"}"#), stop);
    let answer = answer.expect("the client gets an answer");
    let problem = answer.problem().unwrap();
    assert_eq!((answer.status, problem.code.as_str()), (503, "unavailable"), "{}", answer.text());
    assert!(problem.detail.contains("stopping"), "{}", problem.detail);
    assert!(node.wait_exit().await.success());
    // The place in the lock queue was given up, as the response says.
    node.start();
    setup.wait_ready(&mut node, "/readyz", 200).await;
    let lock = json(&setup.api.send(setup.api.request(Method::GET, &url)).await.unwrap());
    assert_eq!(lock["waiting"], 0, "{lock}");
}

#[tokio::test(flavor = "multi_thread")]
async fn watchers_over_the_file_limit_are_refused() {
    let setup = Setup::new();
    let mut node = setup.alone(Some(120)).await;
    let watch = format!("{}/v1/ns/default/watch", node.url());
    let ask = || setup.api.request(Method::GET, &watch).send();
    let answers = futures_util::future::join_all((0..200).map(|_| ask())).await;
    let with = |wanted: u16| {
        let all = answers.iter().filter_map(|answer| answer.as_ref().ok());
        all.filter(|answer| answer.status() == wanted).count()
    };
    assert!(with(200) > 0 && with(503) > 0, "{} served, {} refused", with(200), with(503));
    for number in 0..60 {
        let key = format!("k{number}");
        wait_until("a value of 1 MB is written", async || {
            if let Some(status) = node.exited() {
                panic!("the node ended with {status}:\n{}", node.tail());
            }
            let wrote = setup.api.put(&node.url(), key.as_bytes(), vec![7; 1_000_000].into()).await;
            match wrote {
                Ok(answer) if answer.status < 300 => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
    }
    setup.wait_ready(&mut node, "/readyz", 200).await;
    drop(answers);
}

#[tokio::test(flavor = "multi_thread")]
async fn node_without_replicas_needs_peers_to_be_ready() {
    let setup = Setup::new();
    let mut first = setup.alone(None).await;
    // Otherwise the new node soon has a replica of every group, and serves stale reads.
    let ran = tetrarch(&["cluster", "set", "--replicas", "1", "--endpoint", &first.url()]).await;
    assert!(ran.success, "{}", ran.stderr);
    let mut second = setup.node(2, ports::free(1)[0], &["--join", &first.url()]);
    second.start();
    setup.wait_ready(&mut second, "/readyz", 200).await;
    assert_eq!(setup.api.get(&second.url(), b"k").await.unwrap().status, 404);
    first.kill();
    let body = json(&setup.wait_ready(&mut second, "/readyz", 503).await);
    assert_eq!(body["code"], "not_ready");
    let serves = serde_json::json!({"linearizable": false, "stale": false, "eventual": true});
    assert_eq!(body["serves"], serves, "{body}");
    setup.wait_ready(&mut second, "/readyz?serves=eventual", 200).await;
    setup.wait_ready(&mut second, "/livez", 200).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_founder_serves_an_overview() {
    let setup = Setup::new();
    let ports = ports::free(2);
    let founders = format!("1=127.0.0.1:{},2=127.0.0.1:{}", ports[0], ports[1]);
    let mut node = setup.node(1, ports[0], &["--founders", &founders]);
    node.start();
    let url = format!("{}/v1/cluster/overview", node.url());
    let text = wait_until("the overview is served", async || {
        let answer = setup.api.send(setup.api.request(Method::GET, &url)).await;
        let (status, text) = answer.map_or((0, String::new()), |a| (a.status, a.text()));
        assert!(!text.contains("have changed"), "nothing has changed: {text}");
        if status == 200 { Ok(text) } else { Err(text) }
    })
    .await;
    assert!(text.contains("node_starting"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn late_founder_explains_why_it_waits() {
    let setup = Setup::new();
    let old = setup.alone(None).await;
    let port = ports::free(1)[0];
    let founders = format!("1={},2=127.0.0.1:{port}", old.address());
    let mut new = setup.node(2, port, &["--founders", &founders]);
    new.start();
    let advice = format!("--join {}", old.url());
    wait_until("the new node says how it can enter", async || {
        let answer = setup.wait_ready(&mut new, "/readyz", 503).await;
        let detail = answer.problem().unwrap().detail;
        if detail.contains(&advice) { Ok(()) } else { Err(detail) }
    })
    .await;
    assert!(new.count_in_log(&advice) > 0, "its log says so, too:\n{}", new.tail());
    wait_until("the old node has refused it many times", async || {
        if old.count_in_log("times=8") > 0 { Ok(()) } else { Err(old.tail()) }
    })
    .await;
    assert_eq!(old.count_in_log("not among"), 0);
    assert!(old.count_in_log("refused") <= 5, "lines come ever more rarely:\n{}", old.tail());
}

#[test]
fn empty_variables_and_flags_count_as_unset() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("settings.toml");
    fs::write(&file, "\u{FEFF}groups = 0\r\nadvertise = \"\"\r\n").unwrap();
    let mut command = binary();
    for name in ["JOIN", "LISTEN", "REPLICAS", "LOG_LEVEL", "PEER_SOURCE"] {
        command.env(format!("TETRARCH_{name}"), "");
    }
    command.env("TETRARCH_FOUNDERS", "1=127.0.0.1:7101").arg("serve").arg("--config").arg(&file);
    command.args(["--node", "1", "--founders", "", "--heartbeat-ms", "", "--data-dir", "none"]);
    let ended = command.output().unwrap();
    let errors = String::from_utf8_lossy(&ended.stderr).into_owned();
    assert_eq!(ended.status.code(), Some(2), "{errors}");
    assert!(errors.contains("1 setting is wrong") && errors.contains("groups = \"0\""), "{errors}");
}
