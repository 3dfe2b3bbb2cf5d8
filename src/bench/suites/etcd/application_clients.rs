//! The requests with which an application scans, renews leases, locks and watches, for both stores.
//!
//! Promises: a client uses one node, over HTTP/1.1 for Tetrarch and gRPC for etcd; reads are linearizable; nothing is
//! retried.

use std::error::Error;

use bytes::Bytes;
use futures_util::stream::{BoxStream, StreamExt, try_unfold};
use reqwest::{Method, RequestBuilder, Response};
use serde::Deserialize;
use serde_json::json;

use crate::limits::BENCH_HTTP2_CONNECTIONS;
use tetrarch_etcd_client::messages::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LockRequest, RangeRequest, UnlockRequest,
    WatchCreateRequest, WatchRequest,
};
use tetrarch_etcd_client::{EtcdClient, Receiver, Sender};
use tetrarch_runtime::{Env, boxed};

/// The namespace of a Tetrarch cluster that gets the load: the one that every cluster has.
pub(crate) const NAMESPACE: &str = "default";

/// The TTL of the leases, which outlasts a load of locks.
const LEASE_SECONDS: i64 = 3_600;

/// The result of a request, whose error is only shown.
pub(crate) type Called<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// The number of events in each message of a watch.
pub(crate) type Events = BoxStream<'static, Called<usize>>;

/// A client with one request at a time.
#[boxed]
pub(crate) trait ApplicationClient: Send {
    /// Reads a range with its values, and returns the keys. A limit of 0 is the store's default.
    async fn scan(&mut self, start: String, end: String, limit: u16) -> Called<Vec<Bytes>>;

    /// Creates the lease of this client.
    async fn grant(&mut self) -> Called<()>;

    /// Renews that lease.
    async fn renew(&mut self) -> Called<()>;

    /// Waits for the lock that all clients contend for.
    async fn lock(&mut self) -> Called<()>;

    /// Releases that lock.
    async fn unlock(&mut self) -> Called<()>;

    /// Watches the keys that begin with `directory` and a slash, on a connection of its own.
    async fn watch(&mut self, directory: &str) -> Called<Events>;
}

/// Clients that are spread over the nodes.
pub(crate) type Clients = Vec<Box<dyn ApplicationClient>>;

struct HttpClient {
    http: reqwest::Client,
    url: String,
    lease: String,
}

/// Creates clients of Tetrarch nodes.
pub(super) fn of_tetrarch(urls: &[String], count: usize) -> Called<Clients> {
    let http = reqwest::Client::builder().no_proxy().build()?;
    let client = |url: &String| -> Box<dyn ApplicationClient> {
        Box::new(HttpClient { http: http.clone(), url: url.clone(), lease: String::new() })
    };
    Ok(urls.iter().cycle().take(count).map(client).collect())
}

impl HttpClient {
    fn request(&self, method: Method, path: &str) -> RequestBuilder {
        self.http.request(method, format!("{}/v1/ns/{NAMESPACE}/{path}", self.url))
    }
}

async fn send(request: RequestBuilder) -> Called<Response> {
    let response = request.send().await?;
    match response.status() {
        status if status.is_success() => Ok(response),
        status => Err(format!("{status}: {}", response.text().await?).into()),
    }
}

/// Reads the whole response, so that the connection is used again.
async fn complete(request: RequestBuilder) -> Called<()> {
    Ok(send(request).await?.bytes().await.map(drop)?)
}

#[boxed]
impl ApplicationClient for HttpClient {
    async fn scan(&mut self, start: String, end: String, limit: u16) -> Called<Vec<Bytes>> {
        #[derive(Deserialize)]
        struct Page {
            items: Vec<Item>,
        }
        #[derive(Deserialize)]
        struct Item {
            key: String,
        }
        let request = self.request(Method::GET, "keys").query(&[("start", start), ("end", end)]);
        let request = if limit > 0 { request.query(&[("limit", limit)]) } else { request };
        let page: Page = send(request).await?.json().await?;
        Ok(page.items.into_iter().map(|item| item.key.into()).collect())
    }

    async fn grant(&mut self) -> Called<()> {
        #[derive(Deserialize)]
        struct Lease {
            id: String,
        }
        let body = json!({ "ttl": format!("{LEASE_SECONDS}s") });
        let request = self.http.post(format!("{}/v1/leases", self.url)).json(&body);
        self.lease = send(request).await?.json::<Lease>().await?.id;
        Ok(())
    }

    async fn renew(&mut self) -> Called<()> {
        complete(self.http.post(format!("{}/v1/leases/{}/renew", self.url, self.lease))).await
    }

    async fn lock(&mut self) -> Called<()> {
        let body = json!({ "lease": self.lease, "wait": "30s" });
        complete(self.request(Method::POST, "locks/contended").json(&body)).await
    }

    async fn unlock(&mut self) -> Called<()> {
        let request = self.request(Method::DELETE, "locks/contended");
        complete(request.query(&[("lease", &self.lease)])).await
    }

    async fn watch(&mut self, directory: &str) -> Called<Events> {
        let request = self.request(Method::GET, &format!("watch?prefix={directory}/"));
        let mut unread = String::new();
        let chunks = send(request).await?.bytes_stream();
        Ok(chunks.map(move |chunk| Ok(count_puts(&mut unread, &chunk?))).boxed())
    }
}

/// Counts the server-sent `put` events that a chunk completes.
fn count_puts(unread: &mut String, chunk: &[u8]) -> usize {
    unread.push_str(&String::from_utf8_lossy(chunk));
    let whole = unread.rfind("\n\n").unwrap_or(0);
    unread.drain(..whole).as_str().lines().filter(|line| *line == "event: put").count()
}

struct GrpcClient {
    shared: EtcdClient,
    url: String,
    env: Env,
    lease: i64,
    renewals: Option<(Sender<LeaseKeepAliveRequest>, Receiver<LeaseKeepAliveRequest>)>,
    lock_key: Bytes,
}

/// Creates clients of etcd members, which share a few connections.
pub(super) async fn of_etcd(urls: &[String], count: usize, env: &Env) -> Called<Clients> {
    let mut connections = Vec::new();
    for url in (0..BENCH_HTTP2_CONNECTIONS).flat_map(|_| urls).collect::<Vec<_>>() {
        connections.push((EtcdClient::connect(url, None, env).await?, url.clone()));
    }
    let mut clients = Clients::new();
    for (shared, url) in connections.into_iter().cycle().take(count) {
        let (env, lock_key) = (env.clone(), Bytes::new());
        clients.push(Box::new(GrpcClient { shared, url, env, lease: 0, renewals: None, lock_key }));
    }
    Ok(clients)
}

#[boxed]
impl ApplicationClient for GrpcClient {
    async fn scan(&mut self, start: String, end: String, limit: u16) -> Called<Vec<Bytes>> {
        let (key, range_end, limit) = (start.into(), end.into(), limit.into());
        let range = RangeRequest { key, range_end, limit, ..RangeRequest::default() };
        Ok(self.shared.call(&range).await?.kvs.into_iter().map(|item| item.key).collect())
    }

    async fn grant(&mut self) -> Called<()> {
        self.lease = self.shared.call(&LeaseGrantRequest { ttl: LEASE_SECONDS, id: 0 }).await?.id;
        self.renewals = Some(self.shared.stream().await?);
        Ok(())
    }

    async fn renew(&mut self) -> Called<()> {
        let (sender, receiver) = self.renewals.as_mut().ok_or("the client has no lease")?;
        sender.send(&LeaseKeepAliveRequest { id: self.lease })?;
        receiver.next().await?.filter(|lease| lease.ttl > 0).ok_or("a lease has ended")?;
        Ok(())
    }

    async fn lock(&mut self) -> Called<()> {
        let request = LockRequest { name: "contended".into(), lease: self.lease };
        self.lock_key = self.shared.call(&request).await?.key;
        Ok(())
    }

    async fn unlock(&mut self) -> Called<()> {
        self.shared.call(&UnlockRequest { key: self.lock_key.clone() }).await?;
        Ok(())
    }

    async fn watch(&mut self, directory: &str) -> Called<Events> {
        let [key, range_end] = ['/', '0'].map(|last| format!("{directory}{last}").into());
        let create = WatchCreateRequest { key, range_end, ..WatchCreateRequest::default() };
        let mut stream = EtcdClient::connect(&self.url, None, &self.env).await?.stream().await?;
        stream.0.send(&WatchRequest::from(create))?;
        stream.1.next().await?;
        let events = try_unfold(stream, |mut stream| async move {
            let response = stream.1.next().await?.filter(|response| !response.canceled);
            Ok(response.map(|response| (response.events.len(), stream)))
        });
        Ok(events.boxed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_count_once_however_the_stream_is_divided() {
        let text = "retry: 1000\n\nevent: put\ndata: event: put\n\nevent: progress\n\nevent: put\n\nevent: put\n";
        for size in 1..=text.len() {
            let mut unread = String::new();
            let counts = text.as_bytes().chunks(size).map(|chunk| count_puts(&mut unread, chunk));
            assert_eq!(counts.sum::<usize>(), 2, "chunks of {size}");
        }
    }
}
