//! `kv watch PREFIX -- COMMAND` runs its command once for each settled change, and never twice at once.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command};

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use serde_json::{Value, json};
use tetrarch::client::Patch;
use tetrarch::wire::TokenRequest;

use crate::conformance::ingress::{Ingress, Response};
use crate::keys::transactions::client;
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::{require_tool, tetrarch};
use crate::support::node::binary;
use crate::support::ports;
use crate::support::wait::wait_until;

const RECIPES: &str = include_str!("../../../docs/guides/recipes.md");

/// Logs its start and its input, and ends when the test lets it. The first run fails.
const SCRIPT: &str = "trap 'echo term >> runs; exit' TERM
    mkdir running || echo overlap >> runs; cat >> runs
    until rm go 2> /dev/null; do sleep 0.02; done
    rmdir running; test $(wc -l < runs) != 1";

/// A process that ends with the value, together with its children.
struct Group(Child);

impl Group {
    fn start(command: &mut Command, dir: &Path) -> Self {
        let log = fs::File::options().create(true).append(true).open(dir.join("log")).unwrap();
        Self(command.current_dir(dir).stderr(log).process_group(0).spawn().unwrap())
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        kill_process_group(Pid::from_child(&self.0), Signal::KILL).ok();
        self.0.wait().unwrap();
    }
}

fn watch(cluster: &Cluster, dir: &Path, args: &[&str]) -> Group {
    Group::start(binary().args(["kv", "watch", "--endpoint", &cluster.url(1)]).args(args), dir)
}

/// Waits until a file has so many lines, and returns the last one.
async fn line(file: &Path, count: usize) -> String {
    let text = wait_until("the line is written", async || {
        let text = fs::read_to_string(file).unwrap_or_default();
        if text.matches('\n').count() >= count { Ok(text) } else { Err(text) }
    })
    .await;
    text.lines().nth(count - 1).unwrap().to_owned()
}

/// Waits until the watch has printed a text on standard error.
async fn wait_logged(dir: &Path, text: &str) {
    wait_until(&format!("the watch says {text:?}"), async || {
        let log = fs::read_to_string(dir.join("log")).unwrap();
        log.contains(text).then_some(()).ok_or(log)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn command_runs_once_for_settled_changes_and_never_twice_at_once() {
    let (mut cluster, dir) =
        (Cluster::start(&Shape::one_node()).await, tempfile::tempdir().unwrap());
    let (runs, go) = (dir.path().join("runs"), || fs::write(dir.path().join("go"), "").unwrap());
    cluster.kill(1);
    let mut watch =
        watch(&cluster, dir.path(), &["app/", "--settle", "1s", "--", "sh", "-c", SCRIPT]);
    assert!(line(&dir.path().join("log"), 1).await.contains("still trying"));
    cluster.restart(1);
    assert_eq!(line(&runs, 1).await, "[]");

    // All these changes fall into the first run.
    for (key, value) in
        [("app/a", "1"), ("other", "2"), ("app/a", "$(touch ran)"), ("app/`b`", "4")]
    {
        cluster.api.put_surely(&cluster.url(1), key.as_bytes(), value.into()).await;
    }
    go();
    let rows: Vec<Value> = serde_json::from_str(&line(&runs, 2).await).unwrap();
    assert_eq!(Vec::from_iter(rows.iter().map(|row| &row["value"])), ["4", "$(touch ran)"]);
    assert!(fs::read_to_string(dir.path().join("log")).unwrap().contains("sh failed"));

    // A change that is missed with its history is not lost.
    go();
    kill_process(Pid::from_child(&watch.0), Signal::STOP).unwrap();
    cluster.terminate(1).await;
    cluster.restart(1);
    let url = cluster.url(1);
    cluster.wait_ready(1).await;
    for args in [
        ["ns", "set", "default", "--history=0s"],
        ["kv", "delete", "--", "app/a"],
        ["ns", "set", "default", "--history=5m"],
    ] {
        let ran = tetrarch(&[&args[..2], &["--endpoint", &url], &args[2..]].concat()).await;
        assert!(ran.success, "{ran:?}");
    }
    kill_process(Pid::from_child(&watch.0), Signal::CONT).unwrap();
    assert!(!line(&runs, 3).await.contains("app/a"));

    kill_process(Pid::from_child(&watch.0), Signal::TERM).unwrap();
    assert!(watch.0.wait().unwrap().success());
    assert!(
        fs::read_to_string(&runs).unwrap().ends_with("term\n") && !dir.path().join("ran").exists()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn one_word_after_the_dashes_is_still_a_key() {
    let cluster = Cluster::start(&Shape::one_node()).await;
    let url = cluster.url(1);
    for key in ["-a", "-ab"] {
        cluster.api.put_surely(&url, key.as_bytes(), "1".into()).await;
    }
    let watch = async |args: &[&str]| {
        tetrarch(
            &[&["kv", "watch", "--endpoint", &url, "--initial", "--count", "1"], args].concat(),
        )
        .await
    };
    assert_eq!(watch(&["--", "-a"]).await.stdout, "put\t-a\t1\n");
    assert_eq!(watch(&["--key=-a", "--", "cat"]).await.stdout.matches("\"key\"").count(), 1);
    for (args, text) in [
        (&["--", "cat", "-"][..], "give a key prefix"),
        (&["a", "--prev", "--", "cat"], "leave out"),
        (&["a", "--", "/absent"], "cannot run /absent"),
        (&["a", "--", "false"], "false failed"),
    ] {
        let ran = watch(args).await;
        assert!(!ran.success && ran.stderr.contains(text), "{ran:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn recipe_reloads_nginx() {
    let Some(()) = require_tool("nginx", "nginx").and(require_tool("jq", "jq")) else { return };
    let (cluster, dir) = (Cluster::start(&Shape::one_node()).await, tempfile::tempdir().unwrap());
    let (root, port) = (dir.path().display(), ports::free(1)[0]);
    let printed = |start: &str| {
        let block = RECIPES.split_once(start).unwrap().1.split_once("```").unwrap().0;
        block
            .replace("/etc/nginx", &root.to_string())
            .replace("listen 80", &format!("listen 127.0.0.1:{port}"))
    };
    let flags = format!("-e stderr -p {root} -c nginx.conf");
    let script = printed("```sh\n#!/bin/sh\n").replace("nginx -", &format!("nginx {flags} -"));
    fs::write(dir.path().join("reload"), script).unwrap();
    let file = crate::support::proxy::whole_nginx_file(&printed("```nginx\n"));
    fs::write(dir.path().join("nginx.conf"), file.replace("master_process off;", "")).unwrap();
    fs::write(dir.path().join("web.upstreams"), "server 127.0.0.1:1 down;").unwrap();
    let _nginx = Group::start(Command::new("nginx").args(flags.split(' ')), dir.path());
    let answers = async |status: u16| {
        wait_until("nginx has its upstreams", async || {
            let found = cluster.api.get_path(&format!("http://127.0.0.1:{port}"), "/livez").await;
            let log = fs::read_to_string(dir.path().join("log")).unwrap();
            found.is_ok_and(|it| it.status == status).then_some(()).ok_or(log)
        })
        .await;
    };
    answers(502).await;
    let _watch = watch(&cluster, dir.path(), &["services/web/", "--", "sh", "reload"]);
    for (key, value) in [
        ("services/web/a", cluster.node(1).address()),
        ("services/web/b", "x:1; }".into()),
        ("services/web/c", "127.0.0.1:99999".into()),
    ] {
        cluster.api.put_surely(&cluster.url(1), key.as_bytes(), value.into()).await;
    }
    answers(200).await;
    cluster.api.delete(&cluster.url(1), b"services/web/a").await.unwrap();
    answers(502).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn command_follows_a_large_set_with_a_rotated_token() {
    let (cluster, dir) = (Cluster::start(&Shape::one_node()).await, tempfile::tempdir().unwrap());
    let (admin, runs) = (client(cluster.all_urls()), dir.path().join("runs"));
    let settings = json!({"name": "sets", "mode": "eventual", "type": "set"});
    admin.create_namespace(&serde_json::from_value(settings).unwrap()).await.unwrap();
    let request = TokenRequest { user: "admin".to_owned(), ..TokenRequest::default() };
    let token = admin.require_auth(&request).await.unwrap().token;
    let admin = admin.with_token(&token).unwrap();
    let add = async |members: std::ops::Range<u32>| {
        let patch = Patch::SetEdit {
            add: members.map(|it| format!("{it:0200}")).collect(),
            remove: Vec::new(),
        };
        admin.patch("sets", b"k", &patch).await.unwrap();
    };
    add(0..600).await;
    let old = admin.create_token(&request).await.unwrap();
    fs::write(dir.path().join("token"), old.token).unwrap();
    let args = ["--ns=sets", "--token-file=token", "", "--", "sh", "-c", "cat >> runs"];
    let _watch = watch(&cluster, dir.path(), &args);
    assert!(line(&runs, 1).await.contains(r#""value_omitted":true"#));
    admin.revoke_token(&old.id).await.unwrap();
    wait_logged(dir.path(), "unauthenticated").await;
    fs::write(dir.path().join("token"), &token).unwrap();
    wait_logged(dir.path(), "follows changes again").await;
    add(600..601).await;
    line(&runs, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn both_forms_outlast_a_proxy_and_report_it() {
    let cluster = Cluster::start(&Shape::one_node()).await;
    let ingress = Ingress::start(&cluster).await;
    for (key, args) in [("events", &["--initial"][..]), ("runs", &["--", "cat"])] {
        let dir = tempfile::tempdir().unwrap();
        let output = dir.path().join("output");
        cluster.api.put_surely(&cluster.url(1), key.as_bytes(), "old".into()).await;
        let mut command = binary();
        command.args(["kv", "watch", "--endpoints-only", "--endpoint", &ingress.url(), key]);
        command.args(args).stdout(fs::File::create(&output).unwrap());
        let _watch = Group::start(&mut command, dir.path());
        line(&output, 1).await;
        ingress.replace(key, Response(404, "text/plain", "not found"), usize::MAX);
        let cause = format!("the watch is out of date: {} answered HTTP 404", ingress.url());
        wait_logged(dir.path(), &cause).await;
        cluster.api.put_surely(&cluster.url(1), key.as_bytes(), "new".into()).await;
        ingress.restore(key);
        wait_logged(dir.path(), "follows changes again").await;
        wait_until("the change is shown", async || {
            let text = fs::read_to_string(&output).unwrap();
            text.contains("new").then_some(()).ok_or(text)
        })
        .await;
    }
}
