//! Tests the creation of homes at a server with scripted responses.

use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::load::workload::Workload;
use crate::progress::NoProgress;
use crate::results::Load;
use tetrarch_client::ClientOptions;
use tetrarch_runtime::Env;
use tetrarch_wire::{CLUSTER_PATH, ClusterStatus, NamespaceDocument, NodePlacement, PlacementView};

const SITES: u64 = 3;

/// A cluster that learns the zone of one node with each request for its status, and has space for two homes.
#[derive(Default)]
struct MockCluster {
    known_zones: u64,
    homes: Vec<String>,
    refusals: u64,
}

impl MockCluster {
    fn answer(&mut self, method: &str, path: &str, body: &[u8]) -> (u16, Value) {
        match method {
            "GET" if path == CLUSTER_PATH => (200, json!(self.status())),
            "POST" if self.known_zones < SITES => self.refuse("the zone has too few nodes"),
            "POST" if self.homes.len() == 2 => self.refuse("too many homes"),
            "POST" => {
                let wanted: Value = serde_json::from_slice(body).unwrap();
                self.homes.push(wanted["name"].as_str().unwrap().to_owned());
                (201, json!(NamespaceDocument::default()))
            }
            "DELETE" => {
                self.homes.retain(|name| !path.ends_with(name));
                (202, json!({"state": "deleting"}))
            }
            _ => (404, Value::Null),
        }
    }

    fn status(&mut self) -> ClusterStatus {
        self.known_zones = SITES.min(self.known_zones + 1);
        let node = |id| NodePlacement { id, zone: region_of(id), reader: false };
        let nodes = (1..=self.known_zones).map(node).collect();
        let placement = Some(PlacementView { nodes, ..PlacementView::default() });
        ClusterStatus { placement, ..ClusterStatus::default() }
    }

    fn refuse(&mut self, detail: &str) -> (u16, Value) {
        self.refusals += 1;
        assert_eq!(self.refusals, 1, "a refusal was retried");
        let problem = json!({
            "type": "t", "title": "t", "status": 409, "detail": detail,
            "code": "refused", "outcome": "not_applied", "request_id": "r",
        });
        (409, problem)
    }
}

/// Answers one request, and closes the connection.
async fn serve(stream: TcpStream, cluster: &Mutex<MockCluster>) {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if stream.read_line(&mut head).await.unwrap() == 0 {
            return;
        }
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
    stream.read_exact(&mut body).await.unwrap();
    let words: Vec<&str> = head.split(' ').collect();
    let (status, json) = cluster.lock().answer(words[0], words[1], &body);
    let response =
        format!("HTTP/1.1 {status} \r\nrequest-id: r\r\nconnection: close\r\n\r\n{json}");
    stream.write_all(response.as_bytes()).await.unwrap();
}

#[tokio::test]
async fn refused_home_is_not_retried_and_leaves_no_others() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoints = vec![format!("http://{}", listener.local_addr().unwrap())];
    let cluster = Mutex::new(MockCluster::default());
    let server = async {
        loop {
            serve(listener.accept().await.unwrap().0, &cluster).await;
        }
    };

    let env = Env::tokio();
    let options = ClientOptions { endpoints, timeout: BENCH_SETTLE_MAX, pinned: true };
    let client = Client::new(options, &env).unwrap();
    let clients: Arc<[Client]> = (0..SITES).map(|_| client.clone()).collect();
    let context = RunContext { env: &env, clients, injector: None, progress: &NoProgress };
    let load = Load::Closed { connections: 1 };
    let spec =
        RunSpec::with_defaults(Mode::LinearizableHome, Workload::YcsbA, load, Duration::ZERO);
    let error = tokio::select! {
        created = create(&context, &spec, SITES) => created.unwrap_err(),
        never = server => never,
    };
    assert!(error.to_string().contains("too many homes"), "{error}");
    assert_eq!(cluster.lock().homes, Vec::<String>::new());
}
