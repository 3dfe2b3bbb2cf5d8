//! Tests of the client with a node whose answers depend on the path.

use h2::server::handshake;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use super::*;

/// Starts a node; returns it, and the paths that it receives.
async fn node() -> (Arc<Http2Node>, UnboundedReceiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (env, (paths, received)) = (Env::tokio(), unbounded_channel());
    let node = Http2Node::new(NodeAddress::new(&url, None, "h2").unwrap(), &env);
    let tasks = env.tasks.clone();
    env.tasks.spawn("node", async move {
        for number in 1..=u64::MAX {
            let (stream, _) = listener.accept().await.unwrap();
            tasks.spawn("connection", serve(stream, number, paths.clone()));
        }
    });
    (node, received)
}

/// Answers the requests of one connection, with its number.
async fn serve(stream: TcpStream, number: u64, paths: UnboundedSender<String>) {
    let mut connection = handshake(stream).await.unwrap();
    let mut silent = Vec::new();
    while let Some(Ok((request, mut respond))) = connection.accept().await {
        let path = request.uri().path().to_owned();
        match path.as_str() {
            "/refused" => respond.send_reset(Reason::REFUSED_STREAM),
            "/failed" => respond.send_reset(Reason::INTERNAL_ERROR),
            "/closed" => return,
            "/silent" => silent.push(respond),
            _ => {
                if path == "/last" {
                    connection.graceful_shutdown();
                }
                let mut body = respond.send_response(Response::new(()), false).unwrap();
                body.send_data(Bytes::from_static(b"connection "), false).unwrap();
                body.send_data(Bytes::from(number.to_string()), true).unwrap();
            }
        }
        paths.send(path).unwrap();
    }
}

async fn send(caller: &mut Http2Caller, path: &str) -> Result<String, OperationError> {
    let mut request = Request::new(());
    *request.uri_mut() = format!("http://{}{path}", caller.node.address.authority).parse().unwrap();
    let (response, trailers) = caller.send(request, None).await?;
    assert_eq!(trailers, None);
    Ok(String::from_utf8(response.into_body().to_vec()).unwrap())
}

fn from(connection: u64) -> Result<String, OperationError> {
    Ok(format!("connection {connection}"))
}

#[tokio::test]
async fn callers_share_the_connection_of_their_turn() {
    let (node, _paths) = node().await;
    for (turn, connection) in [(0, 1), (1, 2), (0, 1), (BENCH_HTTP2_CONNECTIONS + 1, 2)] {
        assert_eq!(send(&mut node.caller(turn), "/").await, from(connection));
    }
}

#[tokio::test]
async fn refused_stream_is_certain_and_keeps_connection() {
    let (node, _paths) = node().await;
    let mut caller = node.caller(0);
    let refused = send(&mut caller, "/refused").await;
    std::assert_matches!(refused, Err(OperationError::NotApplied(_)));
    for path in ["/failed", "/closed"] {
        assert_eq!(send(&mut caller, "/").await, from(1));
        let failed = send(&mut caller, path).await;
        std::assert_matches!(failed, Err(OperationError::Unknown(_)));
    }
    assert_eq!(send(&mut caller, "/").await, from(2));
}

#[tokio::test]
async fn graceful_shutdown_loses_no_request() {
    let (node, _paths) = node().await;
    let (mut one, mut other) = (node.caller(0), node.caller(0));
    assert_eq!(send(&mut other, "/").await, from(1));
    assert_eq!(send(&mut one, "/last").await, from(1));
    // Both use the new connection, which only one of them makes.
    assert_eq!(send(&mut one, "/").await, from(2));
    assert_eq!(send(&mut other, "/").await, from(2));
}

#[tokio::test]
async fn caller_skips_closed_connections() {
    let (node, _paths) = node().await;
    let (mut one, mut other) = (node.caller(0), node.caller(0));
    assert_eq!(send(&mut other, "/").await, from(1));
    for connection in [1, 2] {
        assert_eq!(send(&mut one, "/").await, from(connection));
        assert!(send(&mut one, "/closed").await.is_err());
    }
    assert_eq!(send(&mut other, "/").await, from(3));
}

#[tokio::test]
async fn unanswered_request_replaces_the_connection() {
    let (node, mut paths) = node().await;
    let mut caller = node.caller(0);
    tokio::select! {
        answer = send(&mut caller, "/silent") => panic!("{answer:?}"),
        path = paths.recv() => assert_eq!(path.as_deref(), Some("/silent")),
    }
    assert_eq!(send(&mut caller, "/").await, from(2));
}

#[tokio::test]
async fn refused_connection_is_not_applied() {
    // The socket does not listen, and keeps other programs from taking its port.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let url = format!("http://{}", socket.local_addr().unwrap());
    let mut caller =
        Http2Node::new(NodeAddress::new(&url, None, "h2").unwrap(), &Env::tokio()).caller(0);
    let failed = send(&mut caller, "/").await;
    std::assert_matches!(failed, Err(OperationError::NotApplied(_)));
}
