//! The loads of the comparison through etcd's API. Each returns its successes a second.
//!
//! Promises: a load fails at the first error or wrong result, so that no figure counts one.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;

use crate::stats::per_second;
use tetrarch_etcd_client::EtcdClient;
use tetrarch_etcd_client::messages::{
    Compare, PutRequest, RangeRequest, Request, TARGET_MOD, TxnRequest, WatchCreateRequest,
    WatchRequest, revision_of,
};
use tetrarch_runtime::Env;

/// The callers, each of which has one call under way.
const CALLERS: usize = 256;
/// The keys of each caller.
const KEYS: usize = 40;
/// The resource types that the keys belong to.
const TYPES: [&str; 4] = ["pods", "leases", "minions", "events"];
const VALUE: Bytes = Bytes::from_static(&[b'v'; 128]);
const OBJECT: Bytes = Bytes::from_static(&[b'o'; 2_048]);
const WATCHERS: usize = 1_000;
/// The callers that write the watched keys.
const WRITERS: usize = 16;
/// The writes of each of them, for each second of a load's duration.
const WRITES_PER_SECOND: u64 = 16;

/// The connections to one store.
pub(super) struct Loads<'a> {
    pub(super) connections: &'a [EtcdClient],
    pub(super) duration: Duration,
    pub(super) env: &'a Env,
}

async fn call<Q: Request>(client: &EtcdClient, request: &Q) -> Result<Q::Response, String> {
    client.call(request).await.map_err(|status| format!("{} has failed: {status}", Q::PATH))
}

fn key(family: &str, caller: usize, number: usize) -> Bytes {
    let kind = TYPES.get((caller + number) % TYPES.len()).copied().unwrap_or_default();
    format!("/registry/{kind}/{family}/{caller:03}-{number:02}").into()
}

impl Loads<'_> {
    /// Returns the connections of so many callers, with their numbers.
    fn callers(&self, count: usize) -> impl Iterator<Item = (usize, &EtcdClient)> {
        self.connections.iter().cycle().take(count).enumerate()
    }

    /// Lets each caller make calls for its keys in turn, and for each at least once. A call gets the revision that
    /// the last one for its key has returned.
    async fn closed(
        &self,
        family: &str,
        one: impl AsyncFn(&EtcdClient, Bytes, i64) -> Result<i64, String>,
    ) -> Result<f64, String> {
        let (began, one) = (self.env.clock.now(), &one);
        let counts = try_join_all(self.callers(CALLERS).map(|(caller, client)| async move {
            let mut keys: Vec<(Bytes, i64)> =
                (0..KEYS).map(|number| (key(family, caller, number), 0)).collect();
            let mut count = 0;
            loop {
                for (key, revision) in &mut keys {
                    if count >= KEYS as u64 && self.env.clock.now().since(began) >= self.duration {
                        return Ok::<_, String>(count);
                    }
                    *revision = one(client, key.clone(), *revision).await?;
                    count += 1;
                }
            }
        }));
        Ok(per_second(
            counts.await?.into_iter().sum(),
            self.env.clock.now().since(began).as_secs_f64(),
        ))
    }

    pub(super) async fn put(&self) -> Result<f64, String> {
        self.closed("small", async |client, key, _| {
            call(client, &PutRequest { key, value: VALUE, ..PutRequest::default() })
                .await
                .map(|_| 0)
        })
        .await
    }

    /// Reads the keys of [`Self::put`], linearizably.
    pub(super) async fn range(&self) -> Result<f64, String> {
        self.closed("small", async |client, key, _| {
            let found = call(client, &RangeRequest { key, ..RangeRequest::default() }).await?.kvs;
            let is_right = found.first().is_some_and(|found| found.value == VALUE);
            is_right.then_some(0).ok_or_else(|| "a read has returned a wrong value".to_owned())
        })
        .await
    }

    /// Updates objects as kube-apiserver does.
    pub(super) async fn update(&self) -> Result<f64, String> {
        self.closed("large", async |client, key, mod_revision| {
            let request = TxnRequest {
                compare: vec![Compare {
                    target: TARGET_MOD,
                    key: key.clone(),
                    mod_revision,
                    ..Compare::default()
                }],
                success: vec![
                    PutRequest { key: key.clone(), value: OBJECT, ..PutRequest::default() }.into(),
                ],
                failure: vec![RangeRequest { key, ..RangeRequest::default() }.into()],
            };
            let response = call(client, &request).await?;
            let revision = response.succeeded.then(|| revision_of(response.header.as_ref()));
            revision.ok_or_else(|| "an update of an unchanged key was refused".to_owned())
        })
        .await
    }

    /// Counts the events that watchers of one prefix get, each on its own stream, until all have all.
    pub(super) async fn events(&self) -> Result<f64, String> {
        let failed = |status| format!("a watch has failed: {status}");
        let (key, range_end) = ("/registry/pods/watched/".into(), "/registry/pods/watched0".into());
        let create = &WatchRequest::from(WatchCreateRequest {
            key,
            range_end,
            ..WatchCreateRequest::default()
        });
        let streams = try_join_all(self.callers(WATCHERS).map(|(_, client)| async move {
            let (mut sender, mut receiver) = client.stream().await?;
            sender.send(create)?;
            receiver.next().await.map(|_created| (sender, receiver))
        }));
        let streams = streams.await.map_err(failed)?;
        let (writes, began) =
            (WRITES_PER_SECOND * self.duration.as_secs().max(1), self.env.clock.now());
        let all = writes * WRITERS as u64;
        let written = try_join_all(self.callers(WRITERS).map(|(caller, client)| async move {
            let key = format!("/registry/pods/watched/{caller}").into();
            let request = PutRequest { key, value: VALUE, ..PutRequest::default() };
            for _ in 0..writes {
                call(client, &request).await?;
            }
            Ok(())
        }));
        let received =
            try_join_all(streams.into_iter().map(|(_sender, mut receiver)| async move {
                let (mut count, mut last) = (0, 0);
                while count < all {
                    let response = receiver
                        .next()
                        .await
                        .map_err(failed)?
                        .filter(|response| !response.canceled);
                    for version in response
                        .ok_or("a watch has ended")?
                        .events
                        .into_iter()
                        .filter_map(|event| event.kv)
                    {
                        if version.mod_revision <= last {
                            return Err("a watch has repeated or reordered events".to_owned());
                        }
                        (count, last) = (count + 1, version.mod_revision);
                    }
                }
                Ok(())
            }));
        tokio::try_join!(written, received)?;
        Ok(per_second(all * WATCHERS as u64, self.env.clock.now().since(began).as_secs_f64()))
    }
}
