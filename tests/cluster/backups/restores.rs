//! A restore is whole or invisible: clients stay out until it is complete, and the same command continues it.

mod history;

use std::ffi::OsStr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use reqwest::Method;
use serde_json::Value;
use tempfile::TempDir;
use tetrarch::client::{Client, ClientOptions, ReadMode};
use tetrarch::runtime::Env;
use tetrarch_backup::{
    Archive, Archived, BackupError, CutPolicy, Location, Repository, Restored, Selection, Source,
    Wanted,
};
use tetrarch_testkit::disk::Tmpfs;
use tetrarch_testkit::fault_proxy::{Action, FaultProxy, Filter, Side};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Notify;

use crate::support::cluster::{Cluster, Shape};
use crate::support::command::tetrarch;
use crate::support::node::binary;
use crate::support::wait::wait_until;

const KEYS: u64 = 24;

pub(super) fn client(url: &str) -> Client {
    let (endpoints, timeout) = (vec![url.to_owned()], Duration::from_secs(30));
    Client::new(ClientOptions { endpoints, timeout, pinned: true }, &Env::system()).unwrap()
}

/// Runs a command at a node; returns whether it succeeded, and all that it printed.
async fn try_run(at: &str, args: &[&str]) -> (bool, String) {
    let ran = tetrarch(&[args, &["--endpoint", at]].concat()).await;
    (ran.success, ran.stdout + &ran.stderr)
}

async fn run(at: &str, args: &[&str]) -> String {
    let (success, said) = try_run(at, args).await;
    assert!(success, "{args:?}: {said}");
    said
}

async fn write_all(client: &Client, value: &str) {
    for key in 0..KEYS {
        client.put("default", format!("k{key}").as_bytes(), value.to_owned().into()).await.unwrap();
    }
}

async fn value_of(client: &Client, namespace: &str, key: &str) -> Option<String> {
    let found = client.get(namespace, key.as_bytes(), ReadMode::Usual).await.unwrap();
    found.map(|found| String::from_utf8(found.value.to_vec()).unwrap())
}

/// Returns the status and the body of a response.
async fn ask(cluster: &Cluster, method: Method, url: &str, body: &str) -> (u16, String) {
    let request = cluster.api.request(method, url).body(body.to_owned());
    let answer = cluster.api.send(request).await.unwrap();
    (answer.status, answer.text())
}

/// Starts a cluster with keys in `default`, and a counter at 5 in the eventual namespace `visits`.
async fn filled() -> Cluster {
    let cluster = Cluster::start(&Shape { groups: Some(4), ..Shape::one_node() }).await;
    let at = cluster.url(1);
    run(&at, &["ns", "create", "visits", "--mode", "eventual", "--type", "counter"]).await;
    let batch = format!("{at}/v1/ns/visits/batch");
    assert_eq!(ask(&cluster, Method::POST, &batch, r#"{"patch":"home","add":5}"#).await.0, 200);
    write_all(&client(&at), "first").await;
    cluster
}

/// Restores all namespaces as the command does, and calls `progress` with what has been written.
async fn restore(dir: &str, at: &str, progress: &dyn Fn(&str)) -> Result<Restored, BackupError> {
    let (client, env) = (client(at), Env::system());
    let repository = Repository::open(&Location::parse(OsStr::new(dir)).unwrap()).unwrap();
    let now_ms = env.clock.wall_ms();
    let wanted =
        Wanted { id: None, cluster: None, until_ms: None, one_moment: false, now_ms, target: None };
    let begun = tetrarch_backup::unfinished(&client).await.unwrap();
    let choice = repository.choose(&wanted, &Selection::new(), &begun).await.unwrap();
    let progress = |_bytes, what: &str| progress(what);
    tetrarch_backup::restore(&repository, &choice.parts(), &client, &progress, &env).await
}

/// Makes one step of `backup archive`; returns whether that was a full backup.
pub(super) async fn archive_step(dir: &str, at: &str) -> bool {
    let repository = Repository::open(&Location::parse(OsStr::new(dir)).unwrap()).unwrap();
    let (client, cut_policy) = (client(at), CutPolicy::Required);
    let source =
        Source { client, bytes_per_second: None, cut_policy, progress: &|_, _| {}, warn: &|_| {} };
    let stored = Box::pin(Archive::step(None, &repository, source, &Env::system())).await;
    matches!(stored.unwrap().1, Archived::Backup(_))
}

/// Ends a restore without another request, once it has written something of this kind. Returns the kinds
/// that it has read or written.
async fn interrupt(dir: &str, at: &str, kind: &str) -> Vec<String> {
    let (reached, seen) = (Notify::new(), Mutex::new(Vec::new()));
    let progress = |what: &str| {
        seen.lock().unwrap().push(what.to_owned());
        if what == kind {
            reached.notify_one();
        }
    };
    tokio::select! {
        biased;
        () = reached.notified() => {}
        ended = restore(dir, at, &progress) => panic!("it ended before {kind}: {ended:?}"),
    }
    seen.into_inner().unwrap()
}

/// Checks that a node refuses every kind of request to both namespaces.
async fn is_closed(cluster: &Cluster, at: &str) {
    let requests = [
        (Method::GET, "ns/NS/keys/k1", ""),
        (Method::GET, "ns/NS/keys/k1?read=stale", ""),
        (Method::PUT, "ns/NS/keys/k1", "1"),
        (Method::DELETE, "ns/NS/keys/k1", ""),
        (Method::GET, "ns/NS/keys", ""),
        (Method::GET, "ns/NS/watch", ""),
        (Method::GET, "ns/NS/locks/leader", ""),
        (Method::POST, "ns/NS/locks/leader", r#"{"ttl":"10s"}"#),
        (Method::POST, "ns/NS/txn", r#"{"then":[{"put":"k1","value":"1"}]}"#),
        (Method::POST, "ns/NS/batch", r#"{"put":"k1","value":"1"}"#),
        (Method::POST, "ns/NS/export", ""),
        (Method::POST, "ns/NS/import", ""),
        (Method::GET, "namespaces/NS", ""),
        (Method::PATCH, "namespaces/NS", r#"{"limits":{"key_bytes":9}}"#),
        (Method::POST, "namespaces/NS/switch", r#"{"to":"eventual","type":"lww"}"#),
    ];
    for namespace in ["default", "visits"] {
        for (method, path, body) in &requests {
            let url = format!("{at}/v1/{}", path.replace("NS", namespace));
            let (status, text) = ask(cluster, method.clone(), &url, body).await;
            let is_refused = text.contains("\"restoring\"") && text.contains("not_applied");
            assert!(status == 503 && is_refused, "{method} {url}: {status} {text}");
        }
    }
}

/// Archives the cluster until the place has the keys with the value `second`.
async fn archive(at: &str, dir: &str) {
    let mut archive = binary();
    archive.args(["backup", "archive", "--every", "200ms", "--endpoint", at, dir]);
    let mut archive = tokio::process::Command::from(archive).kill_on_drop(true).spawn().unwrap();
    let newest_moment = async |after_ms: u64| {
        let repository = Repository::open(&Location::parse(OsStr::new(dir)).unwrap()).unwrap();
        let now_ms = Env::system().clock.wall_ms();
        let wanted = Wanted {
            id: None,
            cluster: None,
            until_ms: None,
            one_moment: true,
            now_ms,
            target: None,
        };
        match repository.choose(&wanted, &Selection::new(), &[]).await {
            Ok(choice) if choice.moment_ms > Some(after_ms) => Ok(()),
            other => Err(format!("{:?}", other.map(|choice| choice.moment_ms))),
        }
    };
    wait_until("the archive has a backup", async || newest_moment(0).await).await;
    let client = client(at);
    write_all(&client, "second").await;
    let written_ms = Env::system().clock.wall_ms();
    wait_until("the archive has the changes", async || {
        client.put("default", b"k0", "second".into()).await.unwrap();
        newest_moment(written_ms).await
    })
    .await;
    archive.kill().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_restore_is_invisible_and_is_continued() {
    let location = TempDir::with_prefix("tetrarch-test-").unwrap();
    let dir = location.path().display().to_string();
    let old = filled().await;
    archive(&old.url(1), &dir).await;
    let mut new = Cluster::start(&Shape { groups: Some(3), ..Shape::steady() }).await;
    let (one, two) = (new.url(1), new.url(2));
    interrupt(&dir, &one, "changes").await;
    is_closed(&new, &one).await;
    assert!(run(&two, &["ns", "list"]).await.contains("default responds with 503"));
    let overview = format!("{one}/v1/cluster/overview");
    wait_until("the restore is a problem", async || {
        let (_, text) = ask(&new, Method::GET, &overview, "").await;
        if text.contains("restore_unfinished") { Ok(()) } else { Err(text) }
    })
    .await;
    assert!(client(&two).namespaces().await.unwrap().is_empty(), "backups leave both out");

    // The place gets a newer backup, which must not be mixed in.
    write_all(&client(&old.url(1)), "third").await;
    let newer = run(&old.url(1), &["backup", "create", "--json", &dir]).await;
    let newer: Value = serde_json::from_str(newer.lines().next().unwrap()).unwrap();
    let id = newer["id"].as_str().unwrap();
    let (success, said) = try_run(&two, &["backup", "restore", &dir, id]).await;
    assert!(!success && said.contains("abort-restore"), "{said}");

    let seen = interrupt(&dir, &two, "visits").await;
    assert!(seen.iter().all(|what| what == "changes" || what == "visits"), "{seen:?}");
    let said = run(&one, &["backup", "restore", "--json", &dir]).await;
    let result: Value = serde_json::from_str(said.lines().next().unwrap()).unwrap();
    assert_eq!(result["restored"]["keys"], KEYS, "{said}");
    assert_eq!(result["continued"], serde_json::json!(["default", "visits"]));
    new.kill(1);
    let client = client(&two);
    assert_eq!(value_of(&client, "visits", "home").await.as_deref(), Some("5"));
    for key in 0..KEYS {
        assert_eq!(value_of(&client, "default", &format!("k{key}")).await.unwrap(), "second");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_can_be_given_up_and_its_advice_works() {
    let location = TempDir::with_prefix("tetrarch-test-").unwrap();
    let dir = location.path().display().to_string();
    let cluster = filled().await;
    let at = cluster.url(1);
    run(&at, &["backup", "create", &dir]).await;
    for _namespace in ["default", "visits"] {
        let (success, said) = try_run(&at, &["backup", "restore", &dir]).await;
        let advice = said.split('`').find_map(|part| part.strip_prefix("tetrarch "));
        let advice = advice.filter(|_| !success).unwrap_or_else(|| panic!("{said}"));
        let words: Vec<&str> = advice.split(' ').map(|word| word.trim_matches('\'')).collect();
        run(&at, &words).await;
    }
    interrupt(&dir, &at, "keys").await;
    let other = TempDir::with_prefix("tetrarch-test-").unwrap();
    let said = run(&at, &["backup", "create", &other.path().display().to_string()]).await;
    assert!(said.contains("lacks the namespace default, whose restore is unfinished"), "{said}");
    run(&at, &["ns", "abort-restore", "default"]).await;
    run(&at, &["ns", "abort-restore", "visits"]).await;
    let client = client(&at);
    assert_eq!(client.namespaces().await.unwrap().len(), 1);
    for key in 0..KEYS {
        assert_eq!(value_of(&client, "default", &format!("k{key}")).await, None);
    }
    let restored = restore(&dir, &at, &|_| {}).await.unwrap();
    assert_eq!((restored.counts.keys, restored.continued.len()), (KEYS, 0));
    assert_eq!(value_of(&client, "visits", "home").await.as_deref(), Some("5"));
}

#[tokio::test(flavor = "multi_thread")]
async fn archive_goes_on_during_a_restore_and_then_has_its_keys() {
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    let [dir, archived] = ["old", "new"].map(|name| root.path().join(name).display().to_string());
    let old = Cluster::start(&Shape { groups: Some(4), ..Shape::one_node() }).await;
    write_all(&client(&old.url(1)), "first").await;
    run(&old.url(1), &["backup", "create", &dir]).await;
    let new = Cluster::start(&Shape { groups: Some(2), ..Shape::one_node() }).await;
    let at = new.url(1);
    run(&at, &["backup", "create", &archived]).await;
    let step = async || archive_step(&archived, &at).await;
    step().await;
    interrupt(&dir, &at, "keys").await;
    assert!(!step().await, "a closed namespace needs no new backup");
    restore(&dir, &at, &|_| {}).await.unwrap();
    assert_eq!((step().await, step().await), (true, false), "one new backup");
    let empty = Cluster::start(&Shape::one_node()).await;
    assert_eq!(restore(&archived, &empty.url(1), &|_| {}).await.unwrap().counts.keys, KEYS);
}

/// What a proxy has done with the first write of a restore.
#[derive(Default)]
struct LateWrite {
    held: Option<Vec<u8>>,
    is_refused: bool,
}

/// Answers the first write with 504, and delivers it just before the restore finishes.
#[derive(Clone)]
struct WriteDelay {
    node: String,
    /// The end of the path of the writes.
    path_end: &'static str,
    late: Arc<Mutex<LateWrite>>,
    /// The part of a write that this connection has received.
    write: Vec<u8>,
}

impl Filter for WriteDelay {
    async fn filter(&mut self, from: Side, chunk: Vec<u8>) -> Action {
        if from == Side::Client && (!self.write.is_empty() || begins_post(&chunk, self.path_end)) {
            self.write.extend(chunk);
            if !is_whole_request(&self.write) {
                return Action::Forward(Vec::new());
            }
            let (write, mut late) = (std::mem::take(&mut self.write), self.late.lock().unwrap());
            // An empty block only tests whether the node takes blocks.
            if late.held.is_some() || write.ends_with(b"\r\n\r\n") {
                return Action::Forward(write);
            }
            late.held = Some(write);
            let reply =
                "HTTP/1.1 504 Gateway Timeout\r\ncontent-length: 0\r\nconnection: close\r\n\r\n";
            return Action::ReplyAndClose(reply.into());
        }
        if begins_post(&chunk, "/finish") {
            let held = self.late.lock().unwrap().held.clone().unwrap();
            let (line, rest) = held.split_at(held.iter().position(|byte| *byte == b'\r').unwrap());
            let held = [line, b"\r\nconnection: close", rest].concat();
            let (mut node, mut response) =
                (TcpStream::connect(&self.node).await.unwrap(), Vec::new());
            node.write_all(&held).await.unwrap();
            node.read_to_end(&mut response).await.unwrap();
            self.late.lock().unwrap().is_refused = response.starts_with(b"HTTP/1.1 404");
        }
        Action::Forward(chunk)
    }
}

/// Returns whether a chunk begins a POST to a path with this end.
fn begins_post(chunk: &[u8], path_end: &str) -> bool {
    let text = String::from_utf8_lossy(chunk);
    let path = text.strip_prefix("POST ").and_then(|rest| rest.split([' ', '?']).next());
    path.is_some_and(|path| path.ends_with(path_end))
}

fn is_whole_request(bytes: &[u8]) -> bool {
    let text = String::from_utf8_lossy(bytes);
    let Some((head, _)) = text.split_once("\r\n\r\n") else { return false };
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    length.unwrap_or("0").parse() == Ok(bytes.len() - head.len() - 4)
}

#[tokio::test(flavor = "multi_thread")]
async fn late_write_of_a_restore_undoes_no_later_change() {
    let location = TempDir::with_prefix("tetrarch-test-").unwrap();
    let dir = location.path().display().to_string();
    archive(&filled().await.url(1), &dir).await;
    for path_end in ["/blocks", "/batch"] {
        restore_with_late_write(&dir, path_end).await;
    }
}

async fn restore_with_late_write(dir: &str, path_end: &'static str) {
    let new = Cluster::start(&Shape::one_node()).await;
    let late = Arc::<Mutex<LateWrite>>::default();
    let filter = WriteDelay {
        node: new.node(1).address(),
        late: Arc::clone(&late),
        path_end,
        write: Vec::new(),
    };
    let proxy = FaultProxy::start(move |_| (filter.node.clone(), filter.clone())).await.unwrap();
    let restored = restore(dir, &proxy.url(), &|_| {}).await.unwrap();
    assert!(late.lock().unwrap().is_refused);
    assert_eq!((restored.counts.keys, restored.continued.len()), (KEYS, 0));
    let client = client(&new.url(1));
    assert_eq!(value_of(&client, "visits", "home").await.as_deref(), Some("5"));
    for key in 0..KEYS {
        assert_eq!(value_of(&client, "default", &format!("k{key}")).await.unwrap(), "second");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_without_disk_space_is_refused_before_it_writes() {
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    let Some(disk) = Tmpfs::mount(root.path(), "small", 96) else { return };
    let (old, dir) = (filled().await, root.path().join("backups").display().to_string());
    run(&old.url(1), &["ns", "create", "large"]).await;
    let writer = client(&old.url(1));
    for key in 0..48 {
        writer.put("large", &[key], vec![7; 1 << 20].into()).await.unwrap();
    }
    run(&old.url(1), &["backup", "create", &dir]).await;
    drop(old);
    let data_dirs = [(1, disk.at.join("data"))].into();
    let new = Cluster::start(&Shape { data_dirs, groups: None, ..Shape::one_node() }).await;
    let at = new.url(1);
    let (success, said) = try_run(&at, &["backup", "restore", &dir]).await;
    assert!(!success && said.contains("nothing was written: enlarge the disk"), "{said}");
    assert_eq!(value_of(&client(&at), "default", "k1").await, None);
    run(&at, &["backup", "restore", "--ns", "default,visits", &dir]).await;
    assert_eq!(value_of(&client(&at), "default", "k1").await.unwrap(), "first");
}
