//! Tests of the connection rules for gRPC.

use axum::body::Body;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, Request, Response};
use futures_util::{FutureExt, StreamExt, stream};
use h2::{Reason, RecvStream};
use proptest::collection::vec;
use proptest::prelude::*;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::{sleep, timeout};

use super::http2::{H2Sender, connected_with_window, request};
use super::*;
use crate::connection::grpc_rules::{CallKind, GrpcRules, PausedBytes};
use crate::limits::{GRPC_PAUSED_AFTER, GRPC_PAUSED_SHARE, GRPC_PING_EVERY, HTTP2_WAITS_MAX};
use tetrarch_service::memory::MemoryBudget;

const DATA_BYTES: usize = 1 << 20;
const HOUR: Duration = Duration::from_secs(3_600);
const MOMENT: Duration = Duration::from_millis(100);

/// Returns a server whose paused clients may hold two responses, its budget, and the headers of its requests.
fn server() -> (MemoryServer, MemoryBudget, UnboundedReceiver<HeaderMap>) {
    let budget = MemoryBudget::new(3 * DATA_BYTES * GRPC_PAUSED_SHARE);
    let kind_of = |path: &str| match path {
        "/watch" | "/lock" => CallKind::Stream,
        _ => CallKind::Read,
    };
    let rules = GrpcRules { kind_of, paused: PausedBytes::of_budget(budget.limit()) };
    let (memory, (seen, headers)) = (budget.clone(), unbounded_channel());
    let service = HttpService::of_handler(rules, None, move |request: Request<Body>| {
        drop(seen.send(request.headers().clone()));
        let held = memory.charge(DATA_BYTES);
        let answer = async move {
            Response::new(match request.uri().path() {
                "/" => Body::empty(),
                "/lock" | "/slow" => std::future::pending().await,
                _ => {
                    let data = Ok::<_, !>(held.attach(vec![0; DATA_BYTES]));
                    Body::from_stream(stream::iter([data]).chain(stream::pending()))
                }
            })
        };
        answer.boxed()
    });
    (
        MemoryServer { service, ..MemoryServer::new(done(), ConnectionLimits::default()) },
        budget,
        headers,
    )
}

fn call(sender: &mut H2Sender, path: &str) -> h2::client::ResponseFuture {
    sender.send_request(request("POST", path).body(()).unwrap(), true).unwrap().0
}

async fn unread(server: &MemoryServer, path: &str) -> RecvStream {
    let mut sender = connected_with_window(server.connect(), 1_000).await;
    call(&mut sender, path).await.unwrap().into_body()
}

async fn read(body: &mut RecvStream, mut bytes: usize) -> Result<(), Option<Reason>> {
    while bytes > 0 {
        let data = body.data().await.unwrap().map_err(|error| error.reason())?;
        bytes = bytes.saturating_sub(data.len());
        drop(body.flow_control().release_capacity(data.len()));
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn paused_streams_are_kept_within_their_share_of_memory() {
    let (server, budget, _) = server();
    let mut open = Vec::new();
    // The second round shows that a client that reads again returns its part.
    for _ in 0..2 {
        let mut paused = Vec::new();
        for _ in 0..3 {
            paused.push(unread(&server, "/watch").await);
            sleep(GRPC_PAUSED_AFTER + MOMENT).await;
        }
        assert_eq!(budget.reserved(), 2 * DATA_BYTES);
        assert_eq!(read(&mut paused[2], DATA_BYTES).await, Err(Some(Reason::INTERNAL_ERROR)));
        sleep(HOUR).await;
        for body in &mut paused[..2] {
            assert_eq!(read(body, DATA_BYTES).await, Ok(()));
        }
        open.push(paused);
    }
}

#[tokio::test(start_paused = true)]
async fn the_unread_end_of_long_data_does_not_hold_its_memory() {
    let (server, budget, _) = server();
    let mut body = unread(&server, "/watch").await;
    read(&mut body, DATA_BYTES - 5_000).await.unwrap();
    sleep(MOMENT).await;
    assert_eq!(budget.reserved(), 0);
}

#[tokio::test(start_paused = true)]
async fn an_unread_unary_response_is_given_up() {
    let (server, budget, _) = server();
    let mut body = unread(&server, "/range").await;
    sleep(server.limits.stall - MOMENT).await;
    assert_eq!(budget.reserved(), DATA_BYTES);
    sleep(2 * MOMENT).await;
    assert_eq!(read(&mut body, DATA_BYTES).await, Err(Some(Reason::INTERNAL_ERROR)));
}

#[tokio::test(start_paused = true)]
async fn many_waits_send_further_calls_elsewhere_and_end_with_their_client() {
    let (server, budget, _) = server();
    let mut sender = connected_with_window(server.connect(), 1_000).await;
    let mut waits = vec![call(&mut sender, "/slow")];
    waits.extend((0..HTTP2_WAITS_MAX).map(|_| call(&mut sender, "/lock")));
    call(&mut sender, "/").await.unwrap();
    waits.push(call(&mut sender, "/lock"));
    sleep(HOUR).await;
    assert!(sender.clone().ready().await.unwrap_err().is_go_away());
    assert_eq!(budget.reserved(), waits.len() * DATA_BYTES);
    drop(waits);
    sleep(MOMENT).await;
    assert_eq!(budget.reserved(), 0);
}

/// The preface and an empty SETTINGS frame.
const BEGIN: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
    [&length[1..], &[kind, flags, 0, 0, 0, stream], payload].concat()
}

/// Encodes a string of HPACK.
fn string(text: &str, is_huffman: bool) -> Vec<u8> {
    let mut bytes = Vec::new();
    if is_huffman {
        httlib_huffman::encode(text.as_bytes(), &mut bytes).unwrap();
    } else {
        bytes.extend(text.bytes());
    }
    let (flag, byte) = (u8::from(is_huffman) << 7, |number| u8::try_from(number).unwrap());
    let length = match bytes.len().checked_sub(127) {
        None => vec![flag | byte(bytes.len())],
        Some(rest) => vec![flag | 127, 128 | byte(rest % 128), byte(rest / 128)],
    };
    [length, bytes].concat()
}

/// Makes a call with the widest windows, as a client that then does nothing.
async fn frozen_client(server: &MemoryServer, path: &str) -> DuplexStream {
    let windows = [frame(4, 0, 0, &[0, 4, 64, 0, 0, 0]), frame(8, 0, 0, &[64, 0, 0, 0])].concat();
    let head = frame(1, 5, 1, &[&[0x83, 0x86, 4][..], &string(path, false)].concat());
    let mut stream = server.connect();
    stream.write_all(&[BEGIN, &windows, &head].concat()).await.unwrap();
    stream
}

#[tokio::test(start_paused = true)]
async fn a_client_that_answers_no_ping_loses_its_calls() {
    let (server, budget, _) = server();
    let _client = frozen_client(&server, "/lock").await;
    sleep(2 * GRPC_PING_EVERY - MOMENT).await;
    assert_eq!(budget.reserved(), DATA_BYTES);
    sleep(2 * MOMENT).await;
    assert_eq!(budget.reserved(), 0);
}

#[tokio::test(start_paused = true)]
async fn clients_with_full_sockets_stay_within_the_share() {
    let (server, budget, _) = server();
    let _clients =
        futures_util::future::join_all((0..5).map(|_| frozen_client(&server, "/watch"))).await;
    sleep(GRPC_PAUSED_AFTER + MOMENT).await;
    assert_eq!(budget.reserved(), 2 * DATA_BYTES);
}

/// Encodes two requests with an authority and the header `x: y`. The second refers to the table where it can.
fn two_requests(authority: &str, mode: u8, form: [bool; 4], stream: u8) -> Vec<u8> {
    let [is_huffman, is_named, is_name_huffman, has_extras] = form;
    let name = if is_named {
        [vec![mode], string(":authority", is_name_huffman)].concat()
    } else {
        vec![mode | 1]
    };
    let field = [name, string(authority, is_huffman)].concat();
    // The table has room for exactly these two entries, so a longer authority would be evicted.
    let size = 32 + ":authority".len() + authority.len() + 34 - 31;
    let resize = [0x3f, 128 | (size % 128), size / 128].map(|it| u8::try_from(it).unwrap());
    let start = b"\x83\x86\x04\x01/";
    let first = [&resize[..], start, &field, b"\x40\x01x\x01y"].concat();
    let first = if has_extras {
        frame(1, 0x2d, stream, &[&[2, 0, 0, 0, 0, 9][..], &first, &[0, 0]].concat())
    } else {
        frame(1, 5, stream, &first)
    };
    let again = [start.to_vec(), if mode == 0x40 { vec![128 | 63] } else { field }].concat();
    [first, frame(1, 1, stream + 2, &again), frame(9, 4, stream + 2, &[128 | 62])].concat()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn any_authority_is_accepted_in_any_encoding(
        calls in vec((
            "[a-z]{1,9}:[0-9]{4}|[0-9a-z.:,;%#=/@\\[\\]]{1,300}|node-[ -~]{0,5}",
            proptest::sample::select(&[0x00_u8, 0x10, 0x40][..]),
            any::<[bool; 4]>(),
        ), 1..5),
        cut in prop_oneof![1_usize..20, 20_usize..2_000],
    ) {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_time().start_paused(true).build().unwrap().block_on(async {
            let (server, _, mut seen) = server();
            let (mut client, mut bytes) = (server.connect(), BEGIN.to_vec());
            for ((authority, mode, form), stream) in calls.iter().zip((1..).step_by(4)) {
                bytes.extend(two_requests(authority, *mode, *form, stream));
            }
            for part in bytes.chunks(cut) {
                client.write_all(part).await.unwrap();
                tokio::task::yield_now().await;
            }
            let valid = |text: &str| Authority::try_from(text).is_ok();
            let mut expected: Vec<_> = calls.iter().flat_map(|(text, ..)| [text, text]).collect();
            while !expected.is_empty() {
                let headers = timeout(MOMENT, seen.recv()).await.unwrap().unwrap();
                assert_eq!(headers["x"], "y");
                let host = headers["host"].to_str().unwrap();
                let same = expected.iter().position(|it| *it == host);
                let replaced = expected.iter().position(|it| !valid(it) && it.len() == host.len());
                expected.remove(same.or(replaced).unwrap());
            }
        });
    }
}
