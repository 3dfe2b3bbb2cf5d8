//! Tests of HTTP/2 connections that carry many frames, refusals or waiting requests.

use std::sync::atomic::{AtomicUsize, Ordering};

use axum::Extension;
use axum::body::{Body, Bytes, to_bytes};
use axum::http::StatusCode;
use axum::routing::{post, put};
use futures_util::future::join_all;
use h2::client::ResponseFuture;

use super::http2::{H2Sender, connected_with_window, request};
use super::*;
use crate::limits::{HTTP2_READS_MAX, HTTP2_STREAM_WINDOW_BYTES, HTTP2_WAITS_MAX};
use crate::request::context::MayWait;

async fn connected(router: Router) -> H2Sender {
    connected_with_window(MemoryServer::new(router, high_limits()).connect(), 1 << 16).await
}

async fn begin(
    sender: &H2Sender,
    request: axum::http::request::Builder,
    has_body: bool,
) -> (ResponseFuture, h2::SendStream<Bytes>) {
    let mut sender = sender.clone().ready().await.unwrap();
    sender.send_request(request.body(()).unwrap(), !has_body).unwrap()
}

async fn status(sender: &H2Sender, method: &str, path: &str) -> StatusCode {
    begin(sender, request(method, path), false).await.0.await.unwrap().status()
}

/// Returns when no task can go on without time passing.
async fn settled() {
    tokio::time::sleep(Duration::from_millis(1)).await;
}

/// A route that reads its body after a second, and answers with its length.
fn late_reader() -> Router {
    let reads = |body: Body| async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        [("length", to_bytes(body, usize::MAX).await.unwrap().len())]
    };
    done().route("/late", put(reads))
}

#[tokio::test(start_paused = true)]
async fn short_and_empty_frames_keep_the_connection() {
    let sender = connected(late_reader()).await;
    let (response, mut body) = begin(&sender, request("PUT", "/late"), true).await;
    for number in 0..20_000 {
        body.send_data(Bytes::from_static(b"x"), false).unwrap();
        if number % 100 == 0 {
            // h2 itself tolerates the first.
            body.send_data(Bytes::new(), false).unwrap();
            body.send_data(Bytes::new(), false).unwrap();
        }
    }
    body.send_data(Bytes::new(), true).unwrap();
    assert_eq!(response.await.unwrap().headers()["length"], "20000");
}

#[tokio::test(start_paused = true)]
async fn an_unread_body_gets_no_more_than_its_window() {
    let sender = connected(late_reader()).await;
    let (response, mut body) = begin(&sender, request("PUT", "/late"), true).await;
    let window = HTTP2_STREAM_WINDOW_BYTES as usize;
    body.send_data(vec![0; window].into(), false).unwrap();
    body.reserve_capacity(window);
    settled().await;
    assert_eq!(body.capacity(), 0);
    body.send_data(vec![0; window].into(), true).unwrap();
    assert_eq!(response.await.unwrap().headers()["length"], (2 * window).to_string());
}

#[tokio::test(start_paused = true)]
async fn refused_requests_may_send_their_bodies_to_the_end() {
    let sender = connected(done()).await;
    for _ in 0..6 {
        let requests = join_all((0..200).map(|_| begin(&sender, request("PUT", "/"), true))).await;
        let mut bodies = Vec::new();
        for (response, body) in requests {
            assert_eq!(response.await.unwrap().status(), 405);
            bodies.push(body);
        }
        for mut body in bodies {
            body.send_data(Bytes::from_static(b"value"), true).unwrap();
        }
    }
    let (response, mut body) = begin(&sender, request("PUT", "/"), true).await;
    for _ in 0..8 {
        body.send_data(vec![0; HTTP2_STREAM_WINDOW_BYTES as usize].into(), false).unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(response.await.unwrap().status(), 405);
    // The client pauses for too long.
    assert_eq!(poll_fn(|cx| body.poll_reset(cx)).await.unwrap(), h2::Reason::NO_ERROR);
    assert_eq!(status(&sender, "GET", "/").await, 200);
}

#[tokio::test(start_paused = true)]
async fn continue_is_sent_only_if_the_body_is_wanted() {
    let sender = connected(late_reader()).await;
    let expecting = |path| request("PUT", path).header("expect", "100-continue");
    let (mut response, mut body) = begin(&sender, expecting("/late"), true).await;
    let first = poll_fn(|cx| response.poll_informational(cx)).await;
    assert_eq!(first.unwrap().unwrap().status(), 100);
    body.send_data(Bytes::from_static(b"value"), true).unwrap();
    assert_eq!(response.await.unwrap().headers()["length"], "5");
    let (mut response, mut body) = begin(&sender, expecting("/"), true).await;
    assert!(poll_fn(|cx| response.poll_informational(cx)).await.is_none());
    assert_eq!(response.await.unwrap().status(), 405);
    let reset = tokio::time::timeout(Duration::from_secs(1), poll_fn(|cx| body.poll_reset(cx)));
    assert!(reset.await.is_err(), "the client has time to read the response");
}

#[tokio::test(start_paused = true)]
async fn requests_that_wait_never_keep_out_short_ones() {
    let lock = |client: Extension<MayWait>| async move {
        match client.waits() {
            Ok(_permit) => {
                tokio::time::sleep(Duration::from_secs(3_600)).await;
                StatusCode::OK
            }
            Err(_) => StatusCode::SERVICE_UNAVAILABLE,
        }
    };
    let watch = || tokio::time::sleep(Duration::from_secs(3_600));
    let router = done().route("/v1/ns/a/watch", get(watch)).route("/v1/ns/a/lock", post(lock));
    let sender = connected(router).await;
    let kinds = [("GET", "/v1/ns/a/watch"), ("POST", "/v1/ns/a/lock")];
    let mut waiting = Vec::new();
    for (method, path) in kinds.into_iter().cycle().take(HTTP2_WAITS_MAX) {
        waiting.push(begin(&sender, request(method, path), false).await);
    }
    settled().await;
    assert_eq!(status(&sender, "GET", "/").await, 200);
    // A pool puts requests on a connection as long as that has free streams. None of them may fail.
    for (method, path) in kinds.into_iter().cycle().take(100) {
        waiting.push(begin(&sender, request(method, path), false).await);
    }
    settled().await;
    let refusal = sender.clone().ready().await.unwrap_err();
    assert!(refusal.is_go_away() && refusal.reason() == Some(h2::Reason::NO_ERROR), "{refusal}");
    for (response, _body) in waiting {
        assert_eq!(response.await.unwrap().status(), 200);
    }
}

#[tokio::test(start_paused = true)]
async fn unread_responses_to_reads_are_limited() {
    let served = Arc::new(AtomicUsize::new(0));
    let (count, value) = (Arc::clone(&served), Bytes::from(vec![0; 1 << 20]));
    let long = move || async move {
        count.fetch_add(1, Ordering::Relaxed);
        value
    };
    let sender = connected(Router::new().route("/", get(long))).await;
    let reads = (0..HTTP2_READS_MAX + 10).map(|_| begin(&sender, request("GET", "/"), false));
    let mut reads = join_all(reads).await;
    settled().await;
    assert_eq!(served.load(Ordering::Relaxed), HTTP2_READS_MAX);
    reads.drain(..10).for_each(drop);
    settled().await;
    assert_eq!(served.load(Ordering::Relaxed), HTTP2_READS_MAX + 10);
}
