//! Tests of a caller with a member that gives prepared responses.

use std::vec::IntoIter;

use h2::RecvStream;
use h2::server::{SendResponse, handshake};
use hyper::Response;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::*;

/// What the member does with a call.
#[derive(Clone, Copy, Debug)]
enum Reply {
    Message(&'static [u8]),
    /// An error status, which is sent without a message.
    Status(&'static str),
    /// It closes the connection.
    Nothing,
}

/// The path and the message of a call, with its prefix.
type Call = (String, Vec<u8>);

/// A header with revision 5.
const WRITTEN: Reply = Reply::Message(b"\x0a\x02\x18\x05");

/// Starts a member with these replies; returns a caller of it, and the calls that it receives.
async fn member(replies: &[Reply]) -> (EtcdCaller, UnboundedReceiver<Call>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (env, (calls, received)) = (Env::tokio(), unbounded_channel());
    let caller = EtcdConnections::new(&[url], &env).unwrap().caller(0, 0);
    let mut replies = Vec::from(replies).into_iter();
    let tasks = env.tasks.clone();
    env.tasks.spawn("member", async move {
        while replies.len() > 0 {
            let (stream, _) = listener.accept().await.unwrap();
            serve(stream, &mut replies, &calls, &tasks).await;
        }
    });
    (caller, received)
}

/// Answers the calls of one connection.
async fn serve(
    stream: TcpStream,
    replies: &mut IntoIter<Reply>,
    calls: &UnboundedSender<Call>,
    tasks: &tetrarch_runtime::Tasks,
) {
    let mut connection = handshake(stream).await.unwrap();
    while let Some(Ok((request, respond))) = connection.accept().await {
        match replies.next() {
            None | Some(Reply::Nothing) => return,
            Some(reply) => tasks.spawn("reply", answer(request, respond, reply, calls.clone())),
        }
    }
}

async fn answer(
    request: hyper::Request<RecvStream>,
    mut respond: SendResponse<Bytes>,
    reply: Reply,
    calls: UnboundedSender<Call>,
) {
    let (path, mut body) = (request.uri().path().to_owned(), request.into_body());
    let mut message = Vec::new();
    while let Some(piece) = body.data().await {
        message.extend_from_slice(&piece.unwrap());
    }
    calls.send((path, message)).unwrap();
    let mut response = Response::new(());
    let Reply::Message(message) = reply else {
        let Reply::Status(status) = reply else { return };
        response.headers_mut().insert("grpc-status", status.parse().unwrap());
        response.headers_mut().insert("grpc-message", "too%20large".parse().unwrap());
        respond.send_response(response, true).unwrap();
        return;
    };
    let mut stream = respond.send_response(response, false).unwrap();
    stream.send_data(framed(message).into(), false).unwrap();
    stream.send_trailers(Status::success()).unwrap();
}

fn framed(message: &[u8]) -> Vec<u8> {
    [&[0, 0, 0, 0, u8::try_from(message.len()).unwrap()][..], message].concat()
}

#[tokio::test]
async fn calls_send_etcd_messages_and_parse_responses() {
    let found = Reply::Message(b"\x0a\x02\x18\x05\x12\x05\x18\x04\x2a\x01v");
    let succeeded = Reply::Message(b"\x0a\x02\x18\x05\x10\x01");
    let replies = [WRITTEN, found, WRITTEN, succeeded, WRITTEN];
    let (mut caller, mut calls) = member(&replies).await;
    assert_eq!(caller.put(b"k", b"v").await, Ok(5));
    let read = caller.get(b"k").await.unwrap().unwrap();
    assert_eq!((read.mod_revision, read.value), (4, Bytes::from("v")));
    assert_eq!(caller.get(b"x").await, Ok(None));
    let success = vec![put_request(b"a", b"1").into(), put_request(b"b", b"2").into()];
    let batch = TxnRequest { success, ..TxnRequest::default() };
    assert_eq!(caller.write(&batch).await, Ok(5));
    assert_eq!(caller.put_if_unchanged(b"k", b"v", 4).await, Err(OperationError::ConditionFailed));
    for (path, message) in [
        ("KV/Put", &b"\x0a\x01k\x12\x01v"[..]),
        ("KV/Range", b"\x0a\x01k"),
        ("KV/Range", b"\x0a\x01x"),
        ("KV/Txn", b"\x12\x08\x12\x06\x0a\x01a\x12\x011\x12\x08\x12\x06\x0a\x01b\x12\x012"),
        ("KV/Txn", b"\x0a\x07\x10\x02\x1a\x01k\x30\x04\x12\x08\x12\x06\x0a\x01k\x12\x01v"),
    ] {
        let call = calls.recv().await.unwrap();
        assert_eq!(call, (format!("/etcdserverpb.{path}"), framed(message)));
    }
}

#[tokio::test]
async fn only_refusals_are_certain_and_caller_reconnects() {
    let replies = [Reply::Status("8"), Reply::Status("14"), Reply::Status("14"), Reply::Nothing];
    let (mut caller, _calls) = member(&[&replies[..], &[WRITTEN]].concat()).await;
    let refused = OperationError::NotApplied("gRPC status 8: too large".to_owned());
    assert_eq!(caller.put(b"k", b"v").await, Err(refused));
    assert!(matches!(caller.put(b"k", b"v").await, Err(OperationError::Unknown(_))));
    // A read has no effect, whatever its outcome.
    assert!(matches!(caller.get(b"k").await, Err(OperationError::NotApplied(_))));
    assert!(matches!(caller.put(b"k", b"v").await, Err(OperationError::Unknown(_))));
    assert_eq!(caller.put(b"k", b"v").await, Ok(5));
}

#[tokio::test]
async fn malformed_response_leaves_the_outcome_unknown() {
    for message in [&b""[..], b"\x0a\x02\x18"] {
        let (mut caller, _calls) = member(&[Reply::Message(message)]).await;
        assert!(matches!(caller.put(b"k", b"v").await, Err(OperationError::Unknown(_))));
    }
}

#[tokio::test]
async fn status_says_whether_the_member_leads() {
    let leader = Reply::Message(b"\x0a\x02\x10\x02\x12\x033.4\x20\x02");
    let (mut caller, _calls) = member(&[leader, Reply::Message(b"\x0a\x02\x10\x02")]).await;
    let status = caller.status().await.unwrap();
    assert_eq!((status.version.as_str(), status.leads, status.led), ("3.4", true, true));
    let alone = caller.status().await.unwrap();
    assert!(!alone.leads && !alone.led);
}
