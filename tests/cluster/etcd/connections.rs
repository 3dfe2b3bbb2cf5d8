//! What gRPC adds to a call: compression, metadata, timeouts and `hasleader`.

use std::io::Write;

use flate2::write::GzEncoder;
use tetrarch_etcd_client::{calls, frames};

use super::*;

const GZIP: &[(&str, &str)] = &[("grpc-encoding", "gzip")];
const LEADER: &[(&str, &str)] = &[("hasleader", "true")];

fn compressed(frame: &[u8]) -> Bytes {
    let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(&frame[frames::PREFIX_BYTES..]).unwrap();
    let message = encoder.finish().unwrap();
    [&[1][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), &message].concat().into()
}

/// Begins a call at node 1 with metadata.
async fn begin<Q: Request>(
    cluster: &Cluster,
    request: &Q,
    metadata: &[(&'static str, &str)],
) -> hyper::Response<h2::RecvStream> {
    send(cluster, request, metadata).await.await.unwrap()
}

/// Does so without waiting for the head of the response.
async fn send<Q: Request>(
    cluster: &Cluster,
    request: &Q,
    metadata: &[(&'static str, &str)],
) -> h2::client::ResponseFuture {
    let url: hyper::Uri = cluster.etcd_url(1, "one").parse().unwrap();
    let socket = tokio::net::TcpStream::connect(url.authority().unwrap().as_str()).await.unwrap();
    let (mut sender, connection) = h2::client::handshake(socket).await.unwrap();
    Env::system().tasks.spawn("a client under test", async move { drop(connection.await) });
    let (mut head, frame) = (calls::head::<Q>(&url).unwrap(), calls::body(request));
    for (name, value) in metadata {
        head.headers_mut().insert(*name, value.parse().unwrap());
    }
    let frame =
        if head.headers().contains_key("grpc-encoding") { compressed(&frame) } else { frame };
    let (response, mut body) = sender.send_request(head, false).unwrap();
    body.send_data(frame, true).unwrap();
    response
}

/// Waits for the end of a call, and returns its code and text.
async fn end(response: hyper::Response<h2::RecvStream>) -> (u8, String) {
    let (head, mut body) = response.into_parts();
    while let Some(data) = tokio::time::timeout(RESPONSE_MAX, body.data()).await.unwrap() {
        data.unwrap();
    }
    let last = body.trailers().await.unwrap().unwrap_or(head.headers);
    let text = |name| last.get(name).map_or("", |it| it.to_str().unwrap());
    (text("grpc-status").parse().unwrap(), text("grpc-message").to_owned())
}

async fn code(cluster: &Cluster, request: &impl Request, metadata: &[(&'static str, &str)]) -> u8 {
    end(begin(cluster, request, metadata).await).await.0
}

fn watch() -> WatchRequest {
    WatchCreateRequest { key: bytes("k"), ..Default::default() }.into()
}

#[tokio::test(flavor = "multi_thread")]
async fn gzip_works_within_the_limit_of_a_message() {
    let cluster = start(Shape::one_node(), &["--layout", "etcd"]).await;
    let etcd = Etcd::at(&cluster, 1, "one").await;
    for value in ["v".repeat(10), "v".repeat(100_000)] {
        assert_eq!(code(&cluster, &put("k", &value), GZIP).await, 0);
        assert_eq!(etcd.call(prefix("k")).await.kvs[0].value, value);
    }
    assert_eq!(code(&cluster, &LeaseKeepAliveRequest { id: 1 }, GZIP).await, 0);
    assert_eq!(code(&cluster, &put("k", &"v".repeat(3 << 20)), GZIP).await, 8);
    let long = WatchCreateRequest { key: vec![0; 100_000].into(), ..Default::default() };
    assert_eq!(code(&cluster, &WatchRequest::from(long), GZIP).await, 8);
    assert_eq!(code(&cluster, &put("k", "v"), &[("grpc-encoding", "snappy")]).await, 12);
}

#[tokio::test(flavor = "multi_thread")]
async fn metadata_has_its_meaning_in_grpc_and_web_pages_stay_out() {
    let cluster = start(Shape::one_node(), &["--layout", "etcd"]).await;
    Etcd::at(&cluster, 1, "one").await;
    assert_eq!(code(&cluster, &watch(), &[("grpc-timeout", "500m")]).await, 4);
    let (write, origin) = (put("k", "v"), "http://page.example");
    let native = ["request-timeout", "kv-session", "kv-cluster", "origin", "host"];
    assert_eq!(code(&cluster, &write, &native.map(|name| (name, "a b"))).await, 0);
    let browser = [("origin", origin), ("sec-fetch-site", "cross-site")];
    assert_eq!(code(&cluster, &write, &browser).await, 7);
    // After DNS rebinding a page needs no preflight, and without TLS its browser sends only `Origin`.
    let rebound = reqwest::Client::builder()
        .no_proxy()
        .build()
        .unwrap()
        .post(cluster.etcd_url(1, "one") + PutRequest::PATH)
        .header("host", "page.example")
        .header("origin", origin)
        .header("content-type", "application/grpc")
        .body(calls::body(&write));
    assert_eq!(rebound.send().await.unwrap().headers()["grpc-status"], "7");
}

#[tokio::test(flavor = "multi_thread")]
async fn hasleader_fails_only_without_a_quorum() {
    let mut cluster = start(Shape::default(), &["--layout", "etcd"]).await;
    let etcd = Etcd::at(&cluster, 1, "one").await;
    let lock = LockRequest { name: bytes("job"), lease: 0 };
    etcd.call(lock.clone()).await;
    let mut queue = etcd.watch("job/", 0).await;
    let waiter = send(&cluster, &lock, LEADER).await;
    queue.versions(1).await;
    let stale = RangeRequest { serializable: true, ..prefix("k") };
    let watching = begin(&cluster, &watch(), LEADER).await;
    cluster.kill(2);
    assert_eq!(code(&cluster, &stale, LEADER).await, 0);
    cluster.kill(3);
    let no_leader = (14, "etcdserver: no leader".to_owned());
    assert_eq!(end(watching).await, no_leader);
    let left = end(waiter.await.unwrap()).await;
    assert_eq!(left, (14, "etcdserver: request timed out".to_owned()), "its key is still there");
    let refusals = [
        begin(&cluster, &stale, LEADER).await,
        begin(&cluster, &put("k", "v"), LEADER).await,
        begin(&cluster, &watch(), LEADER).await,
    ];
    for refusal in refusals {
        assert!(refusal.headers()["kv-detail"].to_str().unwrap().contains("hasleader"));
        assert_eq!(end(refusal).await, no_leader);
    }
    assert_eq!(code(&cluster, &stale, &[]).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn health_watches_are_limited() {
    let cluster = start(Shape::one_node(), &["--layout", "etcd"]).await;
    let (etcd, request) = (Etcd::at(&cluster, 1, "one").await, HealthWatchRequest::default());
    let mut open = Vec::new();
    for _ in 0..tetrarch_etcd::limits::HEALTH_WATCHES_MAX {
        let (mut sender, mut receiver) = etcd.0.stream().await.unwrap();
        sender.send(&request).unwrap();
        assert_eq!(receiver.next().await.unwrap().unwrap().status, 1);
        open.push((sender, receiver));
    }
    assert_eq!(code(&cluster, &request, &[]).await, 12);
    assert_eq!(code(&cluster, &HealthCheckRequest::default(), &[]).await, 0);
}
