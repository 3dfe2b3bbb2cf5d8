//! Looks up host names, so that a slow lookup outlives the connection attempt that began it.
//!
//! An attempt to connect has a second or two, and a dead first name server typically costs five. Each retry would begin
//! the lookup again and never see its end. Instead it waits for the one that is under way, or takes its late result.
//!
//! Promises: a result is not kept once an attempt has used it, so a changed DNS record applies to the next connection.

use std::collections::HashMap;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::limits::LOOKUP_KEPT_MAX;

/// The addresses of a host, the preferred ones first.
pub type Found = Result<Vec<SocketAddr>, Arc<io::Error>>;

/// Starts one lookup of `HOST:PORT`.
type Resolve = dyn Fn(String) -> BoxFuture<'static, Found> + Send + Sync;

/// A lookup whose result no attempt has used yet.
#[derive(Clone)]
struct Lookup {
    result: Shared<BoxFuture<'static, Found>>,
    began: Instant,
}

/// Looks up host names. Clones share their lookups.
#[derive(Clone)]
pub struct Lookups {
    resolve: Arc<Resolve>,
    unused: Arc<Mutex<HashMap<String, Lookup>>>,
}

impl fmt::Debug for Lookups {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lookups").finish_non_exhaustive()
    }
}

impl Default for Lookups {
    /// Uses the system's resolver.
    fn default() -> Self {
        Self::with_resolver(|address| async move {
            let found = tokio::net::lookup_host(address).await?;
            Ok(found.collect())
        })
    }
}

impl Lookups {
    /// Uses a function in place of the system's resolver.
    pub fn with_resolver<F>(resolve: impl Fn(String) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Found> + Send + 'static,
    {
        Self { resolve: Arc::new(move |address| resolve(address).boxed()), unused: Arc::default() }
    }

    /// Returns the addresses of `HOST:PORT`. If the future is dropped, the next call continues its lookup.
    pub fn find(&self, address: &str) -> BoxFuture<'static, Found> {
        let lookup = self.join_or_begin(address);
        let unused = Arc::clone(&self.unused);
        let address = address.to_owned();
        Box::pin(async move {
            let found = lookup.result.await;
            let mut unused = unused.lock();
            // Another caller may have used this result, and begun the next lookup.
            if unused.get(&address).is_some_and(|kept| kept.began == lookup.began) {
                unused.remove(&address);
            }
            found
        })
    }

    fn join_or_begin(&self, address: &str) -> Lookup {
        let mut unused = self.unused.lock();
        unused.retain(|_, lookup| lookup.began.elapsed() < LOOKUP_KEPT_MAX);
        let lookup = unused.entry(address.to_owned()).or_insert_with(|| Lookup {
            result: (self.resolve)(address.to_owned()).shared(),
            began: Instant::now(),
        });
        lookup.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Duration;

    use tokio::time::{sleep, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn retries_wait_for_one_slow_lookup_and_keep_no_result() {
        let begun = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&begun);
        let lookups = Lookups::with_resolver(move |_| {
            counter.fetch_add(1, Ordering::Relaxed);
            sleep(Duration::from_millis(2_500)).map(|()| Ok(Vec::new()))
        });
        let mut are_found = Vec::new();
        for _ in 0..4 {
            let found = timeout(Duration::from_secs(1), lookups.find("kv.example:7101")).await;
            are_found.push(found.is_ok());
        }
        assert_eq!(are_found, [false, false, true, false]);
        assert_eq!(begun.load(Ordering::Relaxed), 2);
    }
}
