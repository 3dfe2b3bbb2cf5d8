//! Gives the name lookups of `tetrarch_runtime` to hyper. A slow one outlives the connection attempt that
//! began it, so that a retry can use its result.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use hyper_util::client::legacy::connect::dns::Name;

use tetrarch_runtime::Lookups;

type Addresses = std::vec::IntoIter<SocketAddr>;

/// The resolver of a client. Clones share their lookups.
#[derive(Clone, Debug, Default)]
pub struct Resolver(Lookups);

impl tower::Service<Name> for Resolver {
    type Response = Addresses;
    type Error = Arc<io::Error>;
    type Future = BoxFuture<'static, Result<Addresses, Self::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        // The connector sets the port.
        let found = self.0.find(&format!("{}:0", name.as_str()));
        Box::pin(async move { Ok(found.await?.into_iter()) })
    }
}
