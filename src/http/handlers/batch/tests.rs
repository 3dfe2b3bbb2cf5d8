//! Tests of `http::batch`.

use std::time::Duration;

use axum::body::to_bytes;
use proptest::prelude::*;
use serde_json::Value;

use super::lines::NamespaceMode;
use super::*;
use crate::HttpOptions;
use crate::limits::BATCH_LINE_BYTES_MAX;
use crate::request::concurrency_limits::ConcurrencyLimits;
use crate::tests::TestApi;
use tetrarch_service::memory::MemoryBudget;
use tetrarch_service::{Access, ErrorCode};

fn limits() -> ChunkLimits {
    ChunkLimits::new(&MemoryBudget::new(256 << 20), 1 << 20)
}

fn body(chunks: Vec<Vec<u8>>) -> Body {
    Body::from_stream(futures_util::stream::iter(chunks.into_iter().map(Ok::<_, !>)))
}

async fn send(api: &TestApi, body: Body, headers: &[(&str, &str)]) -> (u16, Vec<Value>) {
    let mut request = Request::post("/v1/ns/default/batch");
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let answer = api.send(request.body(body).unwrap()).await;
    let lines = answer.body.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
    (answer.status, lines.map(|line| serde_json::from_slice(line).unwrap()).collect())
}

#[tokio::test(start_paused = true)]
async fn invalid_line_affects_no_other_line() {
    let api = TestApi::new(8);
    let text = concat!(
        "{\"id\":\"first\",\"put\":\"a\",\"value\":\"1\"}\n",
        "\n",
        "{\"put\":\"a\",\"value\":\"2\"}\r\n",
        "nonsense\n",
        "{\"put\":\"b\",\"value\":\"1\",\"if_match\":\"*\"}\n",
        "{\"put\":\"c\",\"value\":\"1\",\"if_none_match\":\"*\"}\n",
        "{\"delete\":\"never\"}\n",
        "{\"patch\":\"n\",\"add\":5}\n",
        "{\"patch\":\"n\",\"add\":2}\n",
        "{\"put\":\"a\",\"value\":\"3\",\"valeu\":\"4\"}\n",
        "{\"put\":5}\n",
        "{\"delete\":\"a\"}",
    );
    let mut bytes = text.as_bytes().to_vec();
    // In chunks of three bytes: the result must not depend on where a line is split.
    let pieces = bytes.chunks_mut(3).map(|piece| piece.to_vec()).collect();
    let (status, lines) = send(&api, body(pieces), &[]).await;
    assert_eq!(status, 200);
    let found: Vec<(u64, u64)> = lines[..lines.len() - 1]
        .iter()
        .map(|line| (line["n"].as_u64().unwrap(), line["status"].as_u64().unwrap()))
        .collect();
    let wanted = [
        (1, 201),
        (3, 204),
        (4, 400),
        (5, 412),
        (6, 201),
        (7, 404),
        (8, 200),
        (9, 200),
        (10, 400),
        (11, 400),
        (12, 204),
    ];
    assert_eq!(found, wanted);
    assert_eq!(lines[0]["id"], "first");
    assert_eq!(lines[7]["value"], "7", "one key's operations keep their order");
    let end = lines.last().unwrap();
    assert_eq!((end["end"].as_bool(), end["ops"].as_u64()), (Some(true), Some(11)));
    assert_eq!(end["failed"], 5);
}

#[tokio::test(start_paused = true)]
async fn overlong_line_ends_batch_after_earlier_lines() {
    let api = TestApi::new(8);
    let mut text = b"{\"put\":\"a\",\"value\":\"1\"}\n".to_vec();
    text.extend(vec![b'x'; BATCH_LINE_BYTES_MAX + 2]);
    text.extend(b"\n{\"put\":\"b\",\"value\":\"1\"}\n");
    let (_, lines) = send(&api, body(vec![text]), &[]).await;
    assert_eq!(lines.len(), 3, "{lines:?}");
    assert_eq!((lines[0]["status"].as_u64(), lines[1]["status"].as_u64()), (Some(201), Some(413)));
    assert_eq!(lines[2]["code"], "too_large");
    assert_eq!(api.request("GET", "/v1/ns/default/keys/b", "").await.status, 404);
}

#[tokio::test(start_paused = true)]
async fn stalled_batch_executes_received_lines() {
    let first = futures_util::stream::iter([Ok::<_, !>("{\"put\":\"a\",\"value\":\"1\"}\n")]);
    let never = first.chain(futures_util::stream::pending());
    let mut lines = LineReader::new(
        NamespaceMode::Linearizable,
        Body::from_stream(never),
        Duration::from_millis(20),
        &Tasks::default(),
        limits(),
    );
    let NextChunk::Chunk(chunk) = lines.next().await else { panic!("the line comes first") };
    assert_eq!(chunk.lines.len(), 1);
    let NextChunk::End(ended) = lines.next().await else { panic!("nothing else comes") };
    assert_eq!(ended.code, Some(ErrorCode::RequestTimeout));
    let discarded = futures_util::FutureExt::now_or_never(lines.discard());
    assert!(discarded.is_some(), "the summary waits for a second pause");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_stops_waits_for_no_further_lines() {
    let first = futures_util::stream::iter([Ok::<_, !>("{\"put\":\"a\",\"value\":\"1\"}\n")]);
    let never = Body::from_stream(first.chain(futures_util::stream::pending()));
    let (tasks, day) = (Tasks::default(), Duration::from_secs(86_400));
    let mut lines = LineReader::new(NamespaceMode::Linearizable, never, day, &tasks, limits());
    let NextChunk::Chunk(chunk) = lines.next().await else { panic!("the line comes first") };
    assert_eq!(chunk.lines.len(), 1);
    tasks.end_waits();
    let NextChunk::End(ended) = lines.next().await else { panic!("nothing else comes") };
    // The client reads this code, and sends the rest to another node.
    assert_eq!(ended.code, Some(ErrorCode::Unavailable));
    lines.discard().await;
}

#[tokio::test(start_paused = true)]
async fn chunks_limit_lines_that_return_values() {
    let text = "{\"get\":\"a\"}\n{\"put\":\"b\",\"value\":\"1\"}\n".repeat(200);
    let mut lines = LineReader::new(
        NamespaceMode::Linearizable,
        body(vec![text.into()]),
        Duration::from_secs(60),
        &Tasks::default(),
        limits(),
    );
    let mut gets = Vec::new();
    while let NextChunk::Chunk(chunk) = lines.next().await {
        // Counts the odd lines: the puts between them have no value in their result.
        gets.push(chunk.lines.iter().filter(|line| line.number % 2 == 1).count());
    }
    let full = crate::limits::BATCH_PORTION_READS;
    assert_eq!(gets, [full, full, full, 200 - 3 * full]);
}

#[tokio::test(start_paused = true)]
async fn ten_thousand_lines_come_back_in_order() {
    use std::fmt::Write as _;
    let api = TestApi::new(8);
    let mut text = String::new();
    for number in 0..10_000 {
        writeln!(text, "{{\"put\":\"k{number}\",\"value\":\"{number}\"}}").unwrap();
    }
    let pieces = text.as_bytes().chunks(16 * 1024).map(<[u8]>::to_vec).collect();
    let (_, lines) = send(&api, body(pieces), &[]).await;
    assert_eq!(lines.len(), 10_001);
    let in_order = |(at, line): (usize, &Value)| line["n"].as_u64() == Some(at as u64 + 1);
    assert!(lines[..10_000].iter().enumerate().all(in_order));
    assert_eq!(lines[10_000]["failed"], 0);
}

#[tokio::test(start_paused = true)]
async fn batch_is_refused_only_before_it_begins() {
    let api = TestApi::new(8);
    let (status, _) = send(&api, Body::empty(), &[("content-type", "image/png")]).await;
    assert_eq!(status, 415);
    let unknown = api.request("POST", "/v1/ns/nope/batch", "").await;
    assert_eq!((unknown.status, unknown.problem().code.as_str()), (404, "namespace_not_found"));
    let (status, lines) = send(&api, Body::empty(), &[("idempotency-key", "k")]).await;
    assert_eq!((status, lines[0]["ops"].as_u64()), (200, Some(0)));
}

#[tokio::test(start_paused = true)]
async fn repeated_batch_lines_are_executed_once() {
    let api = TestApi::new(8);
    let key_header = [("idempotency-key", "order-17")];
    let add = |key: &str, by: u64| format!("{{\"patch\":\"{key}\",\"add\":{by}}}");
    let run = async |lines: [String; 4]| {
        let (status, mut lines) = send(&api, Body::from(lines.join("\n")), &key_header).await;
        assert_eq!(status, 200);
        assert_eq!(lines.pop().unwrap()["end"], true);
        let text = |line: &Value, name: &str| line[name].as_str().unwrap_or_default().to_owned();
        let result_of = |line: &Value| {
            let replayed = line["replayed"].as_bool().unwrap_or(false);
            (line["n"].as_u64().unwrap(), text(line, "value"), text(line, "code"), replayed)
        };
        lines.iter().map(result_of).collect::<Vec<_>>()
    };
    let done = |n, value: &str, again| (n, value.to_owned(), String::new(), again);
    let refused = |n| (n, String::new(), "idempotency_mismatch".to_owned(), false);
    let none = String::new;
    // The first request was cut off after its second line; the next one leaves out lines with a
    // result.
    let first = run([add("a", 1), add("b", 1), none(), none()]).await;
    assert_eq!(first, [done(1, "1", false), done(2, "1", false)]);
    let rest = run([none(), add("b", 1), add("a", 5), add("c", 1)]).await;
    assert_eq!(rest, [done(2, "1", true), done(3, "6", false), done(4, "1", false)]);
    // A different operation in place of a known one is refused; the others are not affected.
    let other = run([add("a", 1), add("b", 2), add("a", 5), add("c", 1)]).await;
    assert_eq!(other, [done(1, "1", true), refused(2), done(3, "6", true), done(4, "1", true)]);
    let all = run([add("a", 1), add("b", 1), add("a", 5), add("c", 1)]).await;
    assert!(all.iter().all(|(.., replayed)| *replayed), "{all:?}");
}

proptest! {
    #[test]
    fn any_bytes_are_lines_or_an_end(chunks: Vec<Vec<u8>>) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap();
        runtime.block_on(async {
            let count: usize = {
                let all = chunks.concat();
                all.split(|byte| *byte == b'\n').filter(|line| !line.trim_ascii().is_empty()).count()
            };
            let mut lines = LineReader::new(NamespaceMode::Linearizable, body(chunks), Duration::from_secs(1), &Tasks::default(), limits());
            let mut found = 0;
            while let NextChunk::Chunk(chunk) = lines.next().await {
                found += chunk.lines.len();
            }
            assert_eq!(found, count);
        });
    }
}

#[tokio::test(start_paused = true)]
async fn batch_holds_permit_until_last_line_is_read() {
    let api = TestApi::new(8);
    let mut running = Vec::new();
    for _ in 0..crate::limits::BATCHES_MAX {
        running.push(api.begin("POST", "/v1/ns/default/batch").await);
    }
    let full = api.request("POST", "/v1/ns/default/batch", "").await;
    assert_eq!((full.status, full.header("retry-after")), (503, "1"));
    for response in running {
        drop(to_bytes(response.into_body(), usize::MAX).await.unwrap());
    }
    assert_eq!(api.request("POST", "/v1/ns/default/batch", "").await.status, 200);
}

#[tokio::test]
async fn a_client_may_send_everything_before_it_reads() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let api = TestApi::new(8);
    let address = api.listen().await;
    // Several times what the sockets and the chunks in progress hold, in both directions: each
    // result contains its line's id.
    let id = "x".repeat(32 * 1024);
    let lines: Vec<String> =
        (0..400).map(|n| format!("{{\"id\":\"{id}\",\"delete\":\"k{n}\"}}\n")).collect();
    let length: usize = lines.iter().map(String::len).sum();
    let mut stream = crate::tests::sockets::connect(address).await;
    let head = format!(
        "POST /v1/ns/default/batch HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\
         content-length: {length}\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).await.unwrap();
    for line in &lines {
        stream.write_all(line.as_bytes()).await.unwrap();
    }
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await.unwrap();
    let end = String::from_utf8_lossy(&answer[answer.len() - 300..]).into_owned();
    assert!(end.contains("{\"end\":true,\"ops\":400,\"failed\":400"), "{end}");
}

#[tokio::test(start_paused = true)]
async fn unread_results_limit_stops_execution() {
    let api = TestApi::new(8);
    let service = api.world.service(1, true);
    let env = service.env().clone();
    let put = |n: usize| format!("{{\"put\":\"k{n}\",\"value\":\"v\"}}\n");
    let count = 8 * tetrarch_service::limits::BATCH_PORTION;
    let (ended, end) = oneshot::channel();
    let body = async_stream::stream! {
        for n in 0..count {
            yield Ok::<_, !>(put(n));
        }
        ended.send(()).unwrap();
    };
    let timeout = Duration::from_secs(60);
    let (id, deadline) = ("a test".into(), env.clock.now() + timeout);
    let session = tetrarch_service::Session::default();
    let request_ctx = RequestContext {
        frozen_for: Duration::ZERO,
        id,
        deadline,
        timeout,
        session,
        demands_weak: false,
        access: Access::Open,
        admission: tetrarch_service::Admission::default(),
        audit: crate::request::audit::AuditNotes::default(),
    };
    let backend = BatchBackend::Linearizable(service.batch("default"));
    let run = BatchRun {
        blocked_keys: Default::default(),
        clock: Arc::clone(&env.clock),
        deadline: None,
        request_ctx,
        idempotency_key: None,
        namespace: "default".to_owned(),
        backend,
        session: BatchSession::default(),
        traces: crate::request::trace::TraceRecorder::default(),
        budget: service.memory().clone(),
        results: Arc::new(Results::new(service.memory(), 1, Duration::from_millis(20))),
    };
    let lines = LineReader::new(
        NamespaceMode::Linearizable,
        Body::from_stream(body),
        timeout,
        &env.tasks,
        limits(),
    );
    let permit = ConcurrencyLimits::new(&HttpOptions::default()).batch(&Access::Open).unwrap();
    let answer = answer(run, lines, &env.tasks, permit);
    // The client reads nothing until everything is sent.
    end.await.unwrap();
    let body = to_bytes(Body::from_stream(answer), usize::MAX).await.unwrap();
    let lines: Vec<Value> = body
        .split(|byte| *byte == b'\n')
        .filter(|line| !line.is_empty())
        .map(|line| serde_json::from_slice(line).unwrap())
        .collect();
    let (end, results) = lines.split_last().unwrap();
    assert_eq!(end["code"], "results_unread");
    assert!((1..count).contains(&results.len()), "{}", results.len());
    assert!(results.iter().all(|result| result["status"] == 201));
    let status =
        async |n: usize| api.request("GET", &format!("/v1/ns/default/keys/k{n}"), "").await.status;
    assert_eq!(status(results.len() - 1).await, 200);
    assert_eq!(status(results.len()).await, 404, "what has no result was not done");
}

#[tokio::test(start_paused = true)]
async fn a_line_is_answered_before_the_next_one_is_sent() {
    let api = TestApi::new(8);
    let (sender, mut lines) = tokio::sync::mpsc::channel::<String>(1);
    let body = async_stream::stream! {
        while let Some(line) = lines.recv().await {
            yield Ok::<_, !>(line);
        }
    };
    let request = Request::post("/v1/ns/default/batch").body(Body::from_stream(body)).unwrap();
    let mut results = api.answer(request).await.into_body().into_data_stream();
    for n in 1..=3 {
        sender.send("{\"patch\":\"n\",\"add\":1}\n".to_owned()).await.unwrap();
        let result: Value =
            serde_json::from_slice(&results.next().await.unwrap().unwrap()).unwrap();
        assert_eq!((&result["n"], &result["value"]), (&n.into(), &n.to_string().into()));
    }
    drop(sender);
    let end: Value = serde_json::from_slice(&results.next().await.unwrap().unwrap()).unwrap();
    assert_eq!(end["ops"], 3);
}

#[tokio::test(start_paused = true)]
async fn patch_keeps_digits_and_member_order() {
    let api = TestApi::new(8);
    let merge = r#"{"long":98765432109876543210987,"price":2.50,"a":1}"#;
    let patch = |key: &str| format!(r#"{{"patch":"{key}","merge":{merge}}}"#);
    let json = format!(r#"{{"patch":"j","json":[{{"op":"add","path":"","value":{merge}}}]}}"#);
    let sum = r#"{"patch":"n","add":2.50}"#;
    let (_, lines) = send(&api, Body::from([&patch("b")[..], &json, sum].join("\n")), &[]).await;
    assert_eq!([&lines[0]["value"], &lines[1]["value"]], [merge, merge]);
    assert_eq!(lines[2]["value"], "2.50");
    let txn = format!(r#"{{"then":[{}],"else":[]}}"#, patch("t"));
    assert_eq!(api.request("POST", "/v1/ns/default/txn", txn).await.status, 200);
    let no = format!(r#"{{"if":[{{"key":"e","exists":true}}],"else":[{}]}}"#, patch("e"));
    assert_eq!(api.request("POST", "/v1/ns/default/txn", no).await.status, 200);
    for key in ["b", "t", "e"] {
        assert_eq!(api.request("GET", &format!("/v1/ns/default/keys/{key}"), "").await.body, merge);
    }
}

#[tokio::test(start_paused = true)]
async fn summary_has_the_session_that_a_read_of_the_key_gets() {
    let api = TestApi::of_both();
    let eventual = r#"{"name":"e","mode":"eventual","type":"lww"}"#;
    assert_eq!(api.request("POST", "/v1/namespaces", eventual).await.status, 201);
    for namespace in ["default", "e"] {
        for line in [r#"{"put":"k","value":"v"}"#, r#"{"get":"k"}"#] {
            let batch = api.request("POST", &format!("/v1/ns/{namespace}/batch"), line).await;
            let end = std::str::from_utf8(&batch.body).unwrap().lines().next_back().unwrap();
            let end: Value = serde_json::from_str(end).unwrap();
            let read = api.request("GET", &format!("/v1/ns/{namespace}/keys/k"), "").await;
            assert_eq!(end["session"], read.header("kv-session"), "{namespace}: {line}");
        }
    }
}
