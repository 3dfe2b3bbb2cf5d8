//! etcd's API: its semantics, and what holds beside failures, backups, reshardings and users.
//!
//! The comparisons with etcd and with its clients need other programs, and are in `tests/etcd`.

mod connections;
mod large_writes;
mod migration;
mod operations;
mod ranges;
mod semantics;
mod services;
mod streams;
mod watches;

use std::time::Duration;

use bytes::Bytes;
use tetrarch::runtime::Env;
use tetrarch_etcd_client::messages::*;
use tetrarch_etcd_client::{EtcdClient, Receiver, Sender, Status};

use crate::keys::transactions::run;
use crate::support::cluster::{Cluster, Shape};
use crate::support::wait::wait_until;

/// The time limit for a response of a watch.
const RESPONSE_MAX: Duration = Duration::from_secs(60);

/// Starts a cluster that serves the namespaces `one` and `copy`, and creates the first with these flags.
async fn start(shape: Shape, flags: &[&str]) -> Cluster {
    let cluster = Cluster::start(&Shape { etcd_namespaces: vec!["one", "copy"], ..shape }).await;
    run(&[&["ns", "create", "one", "--endpoint", &cluster.url(1)], flags].concat()).await;
    cluster
}

/// A client that panics at a failure.
#[derive(Clone)]
struct Etcd(EtcdClient);

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn put(key: &str, value: &str) -> PutRequest {
    PutRequest { key: bytes(key), value: bytes(value), ..PutRequest::default() }
}

/// Returns a read of the keys that begin with a prefix.
fn prefix(text: &str) -> RangeRequest {
    let range_end = tetrarch_model::end_of_prefix(text.as_bytes()).unwrap();
    RangeRequest { key: bytes(text), range_end, ..RangeRequest::default() }
}

fn pairs(keys: &[KeyValue]) -> Vec<String> {
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    keys.iter().map(|it| format!("{}={}", text(&it.key), text(&it.value))).collect()
}

impl Etcd {
    /// Connects, and waits until the node serves the namespace.
    async fn at(cluster: &Cluster, node: u64, namespace: &str) -> Self {
        wait_until("the node serves etcd's API", async || {
            let client =
                EtcdClient::connect(&cluster.etcd_url(node, namespace), None, &Env::system()).await;
            let client = client.map_err(|status| status.to_string())?;
            client
                .call(&prefix("a"))
                .await
                .map(|_| Self(client))
                .map_err(|status| status.to_string())
        })
        .await
    }

    async fn call<Q: Request>(&self, request: Q) -> Q::Response {
        self.0.call(&request).await.unwrap()
    }

    /// Returns the text of the error that a request must get.
    async fn refusal<Q: Request>(&self, request: Q) -> String {
        let Err(Status { message, .. }) = self.0.call(&request).await else {
            panic!("it was not refused")
        };
        message.strip_prefix("etcdserver: ").unwrap().to_owned()
    }

    /// Writes a key, and returns the revision.
    async fn put(&self, key: &str, value: &str) -> i64 {
        revision_of(self.call(put(key, value)).await.header.as_ref())
    }

    async fn revision(&self, text: &str) -> i64 {
        revision_of(self.call(prefix(text)).await.header.as_ref())
    }

    /// Watches a prefix, and waits for the response to that.
    async fn watch(&self, text: &str, start_revision: i64) -> Watch {
        let (mut sender, receiver) = self.0.stream().await.unwrap();
        let RangeRequest { key, range_end, .. } = prefix(text);
        let create = WatchCreateRequest {
            key,
            range_end,
            start_revision,
            prev_kv: true,
            ..Default::default()
        };
        sender.send(&create.into()).unwrap();
        let mut watch = Watch { sender, receiver, first: WatchResponse::default() };
        watch.first = watch.next().await;
        assert!(watch.first.created);
        watch
    }
}

struct Watch {
    sender: Sender<WatchRequest>,
    receiver: Receiver<WatchRequest>,
    /// The response to the creation.
    first: WatchResponse,
}

impl Watch {
    async fn next(&mut self) -> WatchResponse {
        tokio::time::timeout(RESPONSE_MAX, self.receiver.next()).await.unwrap().unwrap().unwrap()
    }

    /// Returns the versions in the next events, until there are so many.
    async fn versions(&mut self, count: usize) -> Vec<KeyValue> {
        let mut versions = Vec::new();
        while versions.len() < count {
            let response = self.next().await;
            assert!(!response.canceled, "{response:?}");
            versions.extend(response.events.into_iter().map(|event| event.kv.unwrap()));
        }
        versions
    }
}
