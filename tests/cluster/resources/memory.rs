//! A node stays within its memory under the most costly requests, and goes on serving small ones.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use reqwest::{Client, Method, RequestBuilder};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::sync::watch;

use crate::support::cluster::{Cluster, Shape};
use crate::support::node::Node;
use crate::support::ports;
use crate::support::wait::{POLL_INTERVAL, wait_until};

const MIB: usize = 1024 * 1024;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const ADMIN: &str = "the-token-of-the-administrator-of-this-test";

#[tokio::test]
async fn a_node_stays_small_under_each_costly_request() {
    let setup = Setup::start(32, None).await;
    setup.send_beside_small_requests(&setup.costly_requests().await, 1, MIB).await;
    assert_peak_below(&setup.node, 300);
}

#[tokio::test]
#[ignore = "long: 64 of each costly request at once"]
async fn a_node_of_1_gib_survives_64_of_each_costly_request() {
    // The budget that a node chooses in a container of 1 GiB.
    let setup = Setup::start(256, Some(1024)).await;
    let limits = fs::read_to_string(format!("/proc/{}/limits", setup.node.pid())).unwrap();
    let data = limits.lines().find(|line| line.starts_with("Max data size")).unwrap();
    assert!(data.contains(&(1024 * MIB).to_string()), "{data}");
    let requests = setup.costly_requests().await;
    for request in requests.chunks(1) {
        setup.send_beside_small_requests(request, 64, 8 * MIB).await;
        assert_peak_below(&setup.node, 1024);
    }
    setup.send_beside_small_requests(&requests, 64, 8 * MIB).await;
    assert_peak_below(&setup.node, 1024);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: writes 400 MiB"]
async fn a_node_stays_small_while_it_opens_an_eventual_namespace_of_long_values() {
    let flags = vec!["--checkpoint-after-mib", "1"];
    let mut cluster = Cluster::start(&Shape { flags, groups: Some(1), ..Shape::one_node() }).await;
    let url = cluster.url(1);
    let settings = json!({"name": "long", "mode": "eventual", "type": "lww"});
    let create = cluster.api.request(Method::POST, &format!("{url}/v1/namespaces"));
    assert_eq!(cluster.api.send_surely(create.body(settings.to_string())).await.status, 201);
    let value = Bytes::from(vec![7; MIB]);
    for number in 0..400 {
        let put = cluster.api.request(Method::PUT, &format!("{url}/v1/ns/long/keys/{number}"));
        assert!(cluster.api.send_surely(put.body(value.clone())).await.status < 300);
    }
    cluster.terminate(1).await;
    cluster.restart(1);
    cluster.wait_ready(1).await;
    wait_until("the namespace is open", async || {
        let answer = cluster.api.get_path(&url, "/v1/ns/long/keys/0").await.unwrap();
        if answer.status == 200 { Ok(()) } else { Err(answer.text()) }
    })
    .await;
    assert_peak_below(cluster.node(1), 300);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits until the node is quiet"]
async fn an_idle_node_gives_back_the_memory_of_a_burst() {
    let cluster = Cluster::start(&Shape { groups: Some(1), ..Shape::one_node() }).await;
    let (url, api) = (cluster.url(1), &cluster.api);
    let create = api.request(Method::POST, &format!("{url}/v1/namespaces"));
    let settings = json!({"name": "burst", "history": "0s"});
    assert_eq!(api.send_surely(create.body(settings.to_string())).await.status, 201);
    let value = Bytes::from(vec![7; 900_000]);
    let client = async |number: usize| {
        let key = format!("{url}/v1/ns/burst/keys/{number}");
        for _ in 0..20 {
            let put = api.request(Method::PUT, &key).body(value.clone());
            assert!(api.send_surely(put).await.status < 300);
        }
        assert!(api.send_surely(api.request(Method::DELETE, &key)).await.status < 300);
    };
    join_all((0..12).map(client)).await;
    let anonymous_mib = || status_mib(cluster.node(1), "RssAnon:");
    assert!(anonymous_mib() > 60, "the burst has taken only {} MiB", anonymous_mib());
    wait_until("the memory is given back", async || match anonymous_mib() {
        ..=40 => Ok(()),
        mib => Err(format!("{mib} MiB")),
    })
    .await;
}

/// A request, and the status that it gets unless the node is overloaded.
struct Costly {
    token: String,
    method: Method,
    path: &'static str,
    body: Bytes,
    status: u16,
    /// Whether it is sent only after the first response to the request before it in the list. Both wait in
    /// one queue for memory, and its unread responses would keep that memory until the other is refused.
    is_sent_later: bool,
}

struct Setup {
    node: Node,
    client: Client,
    _dir: TempDir,
}

impl Setup {
    async fn start(budget_mib: u64, cap_mib: Option<u64>) -> Self {
        let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
        let (port, token_file) = (ports::free(1)[0], dir.path().join("admin.token"));
        fs::write(&token_file, ADMIN).unwrap();
        fs::set_permissions(&token_file, fs::Permissions::from_mode(0o600)).unwrap();
        let flags = [
            format!("--founders=1=127.0.0.1:{port}"),
            format!("--admin-token-file={}", token_file.display()),
            format!("--memory-budget-mib={budget_mib}"),
            "--groups=1".to_owned(),
        ];
        let mut node = Node::new(1, port, &dir.path().join("data"), dir.path(), &flags);
        node.memory_mib = cap_mib;
        node.start();
        // A body waits unread for its memory, and before that for its turn in the busy debug binary. Together
        // that can exceed reqwest's default of 30 seconds.
        let client =
            Client::builder().no_proxy().tcp_user_timeout(REQUEST_TIMEOUT).build().unwrap();
        let setup = Self { node, client, _dir: dir };
        wait_until("the node knows its administrator", async || {
            let response = setup.request(ADMIN, Method::GET, "/v1/auth").send().await;
            response.and_then(|it| it.error_for_status()).map_err(|error| error.to_string())
        })
        .await;
        setup
    }

    fn request(&self, token: &str, method: Method, path: &str) -> RequestBuilder {
        let request = self.client.request(method, format!("{}{path}", self.node.url()));
        request
            .bearer_auth(token)
            .header("request-timeout", format!("{}s", REQUEST_TIMEOUT.as_secs()))
    }

    /// Sends a request of the administrator, which must succeed.
    async fn must(&self, method: Method, path: &str, body: impl Into<reqwest::Body>) -> Value {
        let response = self.request(ADMIN, method, path).body(body).send().await.unwrap();
        let (status, text) = (response.status(), response.text().await.unwrap());
        assert!(status.is_success(), "{path}: {status} {text}");
        serde_json::from_str(&text).unwrap_or_default()
    }

    /// Creates a user with these rights in all namespaces, and returns its token.
    async fn user(&self, name: &str, rights: &[&str]) -> String {
        let roles = if rights.is_empty() { vec![] } else { vec![name] };
        for role in &roles {
            let rules = json!({"rules": [{"namespace": "*", "prefix": "", "rights": rights}]});
            self.must(Method::PUT, &format!("/v1/auth/roles/{role}"), rules.to_string()).await;
        }
        let user = json!({"roles": roles}).to_string();
        self.must(Method::PUT, &format!("/v1/auth/users/{name}"), user).await;
        let made = self.must(Method::POST, "/v1/auth/tokens", json!({"user": name}).to_string());
        made.await["token"].as_str().unwrap().to_owned()
    }

    /// Creates what the requests need, and returns them.
    async fn costly_requests(&self) -> Vec<Costly> {
        for (key, value) in
            [("small", vec![1]), ("large", vec![b'x'; MIB]), ("zeros", vec![0; MIB])]
        {
            self.must(Method::PUT, &format!("/v1/ns/default/keys/{key}"), value).await;
        }
        let maps = r#"{"name":"maps","mode":"eventual","type":"map"}"#;
        self.must(Method::POST, "/v1/namespaces", maps).await;
        let reader = self.user("reader", &["read"]).await;
        let writer = self.user("writer", &["read", "write"]).await;
        let nobody = self.user("nobody", &[]).await;
        let list = |item: &str, count| vec![item; count].join(",");
        let txn = |op, count| format!(r#"{{"then":[{}]}}"#, list(op, count));
        let gets = |key, count| format!("{{\"get\":\"{key}\"}}\n").repeat(count);
        let fields: Vec<_> = (0..90_000).map(|name| format!("\"{name:x}\":0")).collect();
        let document =
            format!("{}{{{}}}{}", "{\"a\":".repeat(120), fields.join(","), "}".repeat(120));
        let patch = format!(r#"{{"patch":"k","json":[{}]}}"#, list(r#"{"":0}"#, 290_000));
        let (batch_path, txn_path) = ("/v1/ns/default/batch", "/v1/ns/default/txn");
        let requests = [
            (&reader, Method::POST, batch_path, gets("small", 2048) + &gets("large", 1024), 200),
            (&reader, Method::POST, txn_path, txn(r#"{"get":"zeros"}"#, 128), 422),
            (&reader, Method::POST, txn_path, txn(r#"{"get":"zeros"}"#, 7), 200),
            (&nobody, Method::POST, txn_path, txn("{}", 690_000), 403),
            (&reader, Method::POST, txn_path, txn("{}", 690_000), 400),
            (&writer, Method::PUT, "/v1/ns/maps/keys/k", document, 422),
            (&writer, Method::POST, batch_path, patch, 200),
        ];
        let costly = |(token, method, path, body, status): (&String, _, _, String, _)| Costly {
            token: token.clone(),
            method,
            path,
            body: body.into(),
            status,
            is_sent_later: (path, status) == (txn_path, 200),
        };
        requests.into_iter().map(costly).collect()
    }

    /// Sends each request so many times at once, and small requests until all are answered. Every
    /// other client reads nothing of its response, and the rest so many bytes.
    async fn send_beside_small_requests(&self, requests: &[Costly], times: usize, read: usize) {
        let send = async |costly: &Costly, mut left: usize| {
            let request = self.request(&costly.token, costly.method.clone(), costly.path);
            let mut response = request.body(costly.body.clone()).send().await.unwrap();
            let status = response.status().as_u16();
            assert!([costly.status, 503].contains(&status), "{}: {status}", costly.path);
            while left > 0
                && let Some(piece) = response.chunk().await.unwrap()
            {
                left = left.saturating_sub(piece.len());
            }
            response
        };
        let answered = watch::Sender::new(BTreeSet::new());
        let each = requests.iter().enumerate().map(async |(at, costly)| {
            if let Some(before) = at.checked_sub(1).filter(|_| costly.is_sent_later) {
                answered.subscribe().wait_for(|all| all.contains(&before)).await.unwrap();
            }
            let all = join_all((0..times).map(async |n| {
                let response = send(costly, if n % 2 == 0 { read } else { 0 }).await;
                answered.send_if_modified(|all| all.insert(at));
                response
            }));
            let all = all.await;
            let served = all.iter().filter(|response| response.status() == costly.status).count();
            println!("{} of {} bytes: {served} of {times} served", costly.path, costly.body.len());
            assert!(served > 0, "{}: all were refused", costly.path);
            all
        });
        let lease = self.must(Method::POST, "/v1/leases", r#"{"ttl":"1h"}"#).await;
        let renew = format!("/v1/leases/{}/renew", lease["id"].as_str().unwrap());
        let small = async || {
            self.must(Method::PUT, "/v1/ns/default/keys/other", "7").await;
            assert_eq!(self.must(Method::GET, "/v1/ns/default/keys/other", "").await, 7);
            self.must(Method::POST, &renew, "").await;
            self.must(Method::GET, "/livez", "").await;
        };
        let meanwhile = async {
            loop {
                small().await;
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let _unread = tokio::select! {
            responses = join_all(each) => responses,
            never = meanwhile => never,
        };
        small().await;
    }
}

/// Returns a size in the status of a node's process.
fn status_mib(node: &Node, field: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(field)).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() / 1024
}

fn assert_peak_below(node: &Node, limit_mib: u64) {
    let peak_mib = status_mib(node, "VmHWM:");
    println!("peak resident size: {peak_mib} MiB");
    assert!(peak_mib < limit_mib, "the node had {peak_mib} MiB");
}
