//! Looks up host names, so that a slow lookup outlives the connection attempt that began it.
//!
//! An attempt to connect has one second, and a dead first name server typically costs five. Each retry would begin the
//! lookup again and never see its end. Instead it waits for the one that is under way.
//!
//! Promises: a result is not kept once an attempt has used it, so a changed DNS record applies to the next connection.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use hyper_util::client::legacy::connect::dns::Name;
use parking_lot::Mutex;
use reqwest::dns::{Addrs, Resolve, Resolving};
use tokio::time::Instant;

use crate::limits::CLIENT_LOOKUP_MAX;

type Found = Result<std::vec::IntoIter<SocketAddr>, Arc<io::Error>>;
type Lookup = Shared<BoxFuture<'static, Found>>;

/// The lookups whose results no attempt has used yet, with their starts. Clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct Resolver(Arc<Mutex<HashMap<String, (Lookup, Instant)>>>);

impl Resolver {
    fn find(&self, host: &str) -> BoxFuture<'static, Found> {
        self.find_with(host, |host| async move {
            let found = tokio::net::lookup_host((host, 0)).await?;
            Ok(Vec::from_iter(found).into_iter())
        })
    }

    fn find_with<F: Future<Output = Found> + Send + 'static>(
        &self,
        host: &str,
        look_up: impl FnOnce(String) -> F,
    ) -> BoxFuture<'static, Found> {
        let mut all = self.0.lock();
        all.retain(|_, (_, began)| began.elapsed() < CLIENT_LOOKUP_MAX);
        let begin = || (look_up(host.to_owned()).boxed().shared(), Instant::now());
        let (lookup, began) = all.entry(host.to_owned()).or_insert_with(begin).clone();
        let (all, host) = (Arc::clone(&self.0), host.to_owned());
        let forget = move |_: &Found| {
            all.lock().retain(|other, (_, other_began)| (other, *other_began) != (&host, began));
        };
        lookup.inspect(forget).boxed()
    }
}

impl Resolve for Resolver {
    fn resolve(&self, name: reqwest::dns::Name) -> Resolving {
        let found = self.find(name.as_str());
        Box::pin(async move { Ok(Box::new(found.await?) as Addrs) })
    }
}

impl tower::Service<Name> for Resolver {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = Arc<io::Error>;
    type Future = BoxFuture<'static, Found>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        self.find(name.as_str())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::{sleep, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn retries_wait_for_one_slow_lookup_and_keep_no_result() {
        let (resolver, mut lookups, mut are_found) = (Resolver::default(), 0, Vec::new());
        for _ in 0..4 {
            let found = resolver.find_with("kv.example", |_| {
                lookups += 1;
                sleep(Duration::from_millis(2_500)).map(|()| Ok(Vec::new().into_iter()))
            });
            are_found.push(timeout(Duration::from_secs(1), found).await.is_ok());
        }
        assert_eq!((are_found, lookups), (vec![false, false, true, false], 2));
    }
}
