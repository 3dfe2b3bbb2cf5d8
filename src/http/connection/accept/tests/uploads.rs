//! Tests of HTTP/1.1 responses that are ready before the body of their request has been read.

use axum::body::{Body, to_bytes};
use axum::http::StatusCode;
use axum::routing::{post, put};

use super::*;
use tetrarch_service::memory::Purpose;

const MIB: usize = 1024 * 1024;

fn refusing() -> MemoryServer {
    let refuses = || async { (StatusCode::FORBIDDEN, "done") };
    MemoryServer::new(done().route("/refused", put(refuses)), high_limits())
}

fn head(headers: &str) -> String {
    format!("PUT /refused HTTP/1.1\r\nhost: x\r\n{headers}\r\n\r\n")
}

#[tokio::test(start_paused = true)]
async fn a_refused_upload_that_ends_soon_keeps_its_connection() {
    let mut stream = refusing().connect();
    let request = head(&format!("content-length: {MIB}")) + &"x".repeat(MIB);
    for _ in 0..2 {
        let answer = exchange(&mut stream, &request).await;
        assert!(answer.starts_with("HTTP/1.1 403") && !answer.contains("close"), "{answer}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_sends_everything_first_reads_its_refusal() {
    let length = format!("content-length: {}", 16 * MIB);
    let expecting = format!("{length}\r\nexpect: 100-continue");
    let long_head = format!("{length}\r\nx: {}", "y".repeat(2 * HTTP_HEAD_BYTES_MAX));
    let chunked = "transfer-encoding: chunked".to_owned();
    let part = format!("{MIB:x}\r\n{}\r\n", "x".repeat(MIB));
    for (headers, status) in [(length, 403), (expecting, 403), (chunked, 403), (long_head, 431)] {
        let mut stream = refusing().connect();
        stream.write_all(head(&headers).as_bytes()).await.unwrap();
        for _ in 0..15 {
            stream.write_all(part.as_bytes()).await.unwrap();
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        let answer = until_closed(&mut stream).await;
        assert!(answer.starts_with(&format!("HTTP/1.1 {status}")), "{answer}");
        assert!(answer.contains("connection: close"), "{answer}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_expects_continue_is_refused_without_it() {
    let request = head("content-length: 9\r\nexpect: 100-continue");
    let answer = refusing().send_until_closed(request.as_bytes()).await;
    assert!(answer.starts_with("HTTP/1.1 403") && answer.contains("connection: close"), "{answer}");
}

#[tokio::test(start_paused = true)]
async fn a_refused_upload_is_not_read_for_ever() {
    for (pause, most) in [(1, 62), (6, 2)] {
        let mut stream = refusing().connect();
        stream.write_all(head("content-length: 1000").as_bytes()).await.unwrap();
        let mut sent = 0;
        while stream.write_all(b"x").await.is_ok() {
            sent += 1;
            assert!(sent <= most, "{sent} bytes with pauses of {pause} s");
            tokio::time::sleep(Duration::from_secs(pause)).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_streamed_response_begins_after_a_body_of_known_length() {
    // As for a batch, the body is read while the response is streamed.
    let streams = |body: Body| async {
        let (sender, read) = tokio::sync::oneshot::channel();
        Env::tokio().tasks.spawn("a request under test", async move {
            drop(sender.send(to_bytes(body, usize::MAX).await.map(|_| "done")));
        });
        Body::from_stream(futures_util::stream::once(async { read.await.unwrap() }))
    };
    let server = MemoryServer::new(Router::new().route("/", post(streams)), high_limits());
    let (mut known, mut chunked) = (server.connect(), server.connect());
    let head =
        |header| format!("POST / HTTP/1.1\r\nhost: x\r\nconnection: close\r\n{header}\r\n\r\n");
    known.write_all(head("content-length: 20").as_bytes()).await.unwrap();
    chunked.write_all(head("transfer-encoding: chunked").as_bytes()).await.unwrap();
    let second = Duration::from_secs(1);
    assert_eq!(tokio::time::timeout(second, chunked.read_u8()).await.unwrap().unwrap(), b'H');
    for sent in 0..20 {
        assert!(tokio::time::timeout(second, known.read_u8()).await.is_err(), "after {sent} bytes");
        known.write_all(b"x").await.unwrap();
    }
    assert!(until_closed(&mut known).await.contains("done"));
}

#[tokio::test(start_paused = true)]
async fn the_response_begins_when_a_batch_has_no_capacity_for_results() {
    // The results fill the budget alone, or those of other batches have filled it.
    for (of_others, wait_ms) in [(0, 500), (16 * MIB, 2_000)] {
        let api = crate::tests::TestApi::new(8);
        api.service.memory().set_limit(32 * MIB);
        let _others = api.service.memory().charge_for(Purpose::BatchValues, of_others);
        api.request("PUT", "/v1/ns/default/keys/k", vec![b'x'; 20_000]).await;
        let server = MemoryServer { service: api.router.clone(), ..refusing() };
        let (mut response, mut request) = tokio::io::split(server.connect());
        let lines = "{\"get\":\"k\"}\n".repeat(50_000);
        let head = "POST /v1/ns/default/batch HTTP/1.1\r\nhost: localhost";
        let text = format!("{head}\r\ncontent-length: {}\r\n\r\n{lines}", lines.len());
        let send = async {
            request.write_all(text.as_bytes()).await.unwrap();
            std::future::pending::<()>().await;
        };
        let mut status = [0; 12];
        tokio::select! {
            read = response.read_exact(&mut status) => assert_eq!(read.unwrap(), 12),
            () = tokio::time::sleep(Duration::from_millis(wait_ms)) => panic!("no response"),
            () = send => {}
        }
        assert_eq!(&status, b"HTTP/1.1 200");
    }
}
