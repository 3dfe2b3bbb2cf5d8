//! A node with fixed responses, for the tests of checkers that ask the cluster.

use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::Api;

/// The beginning of a request line, and the status and body of its response.
pub(crate) type Route = (&'static str, u16, &'static str);

/// Starts a node that answers by the first matching route, or with 404. Returns its client.
pub(crate) async fn serve(routes: Vec<Route>) -> Api {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(respond(BufReader::new(stream), routes.clone()));
        }
    });
    Api::new([(1, url)].into_iter().collect(), Duration::from_secs(60)).unwrap()
}

async fn respond(mut stream: BufReader<TcpStream>, routes: Vec<Route>) -> std::io::Result<u64> {
    let mut line = String::new();
    stream.read_line(&mut line).await?;
    let route = routes.into_iter().find(|(start, ..)| line.starts_with(start));
    let (_, status, body) = route.unwrap_or(("", 404, ""));
    let head =
        format!("HTTP/1.1 {status} -\r\nconnection: close\r\ncontent-length: {}", body.len());
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).await?;
    // Closing with unread bytes would reset the connection.
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
}
