//! Begins HTTP/2 on a connection with or without TLS.
//!
//! Why it exists: h2 is compiled again for each type of stream and each package that polls it. The gRPC client and the
//! load generator share this copy.

use std::pin::Pin;

use bytes::Bytes;
use h2::client::{Builder, SendRequest};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

/// A connection with or without TLS.
pub type Stream = Either<TcpStream, Box<TlsStream<TcpStream>>>;

type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Moves the frames of a connection until it ends.
pub type Driver = Boxed<()>;

/// Returns the handle for requests, and the driver, which the caller must spawn.
pub fn handshake(
    builder: Builder,
    stream: Stream,
) -> Boxed<Result<(SendRequest<Bytes>, Driver), h2::Error>> {
    Box::pin(async move {
        let (sender, connection) = builder.handshake(stream).await?;
        // Each request learns of a failure itself.
        let driver: Driver = Box::pin(async move { drop(connection.await) });
        Ok((sender, driver))
    })
}
