//! The loads of the three sites.
//!
//! Promises: a site's latency is the median of its slowest group, or pair of groups, so the group that it leads itself
//! cannot hide the others. A load fails if a read contradicts an acknowledged write.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::Settings;
use crate::fast_load::transfers::{
    Accounts, HOT_ACCOUNTS, HOT_CALLERS, Ledger, TransferLoad, balance, patient,
};
use crate::fast_load::{LoadConnection, LoadConnections};
use crate::limits::BENCH_TAGS_MAX;
use crate::stats::{median, ratio};
use crate::suites::etcd::clusters::{NAMESPACE, NODES, StoreCluster, TetrarchCluster};
use tetrarch_runtime::{Env, Rng};

/// A result of a load.
pub(super) struct Figure {
    pub(super) what: String,
    pub(super) unit: &'static str,
    pub(super) value: Option<f64>,
}

/// The clients of a cluster. Sites are numbered from 0, and a group has the number of the site that leads it.
pub(super) struct Sites<'a> {
    connections: Arc<dyn LoadConnections>,
    /// A tag for the keys of each group, after its slot.
    tags: BTreeMap<u64, (u16, String)>,
    /// The last acknowledged value of each key. Its only writer counts upwards.
    acknowledged: Mutex<BTreeMap<String, i64>>,
    settings: &'a Settings,
    env: &'a Env,
}

impl<'a> Sites<'a> {
    pub(super) async fn connect(
        cluster: &TetrarchCluster,
        settings: &'a Settings,
        env: &'a Env,
    ) -> Result<Self, String> {
        cluster.wait_for_preferred_leaders().await?;
        let (connections, mut tags) = (cluster.site_connections().await?, BTreeMap::new());
        for tag in (0..BENCH_TAGS_MAX).map(|number| format!("{{{number}}}")) {
            let route = cluster.client().route(NAMESPACE, tag.as_bytes()).await;
            let route = route.map_err(|error| error.to_string())?;
            tags.insert(route.preferred.saturating_sub(1), (route.slot, tag));
            if tags.keys().copied().eq(0..NODES) {
                return Ok(Self {
                    connections,
                    tags,
                    acknowledged: Mutex::default(),
                    settings,
                    env,
                });
            }
        }
        Err("a node leads no group".to_owned())
    }

    /// Returns the key of a site in a group; both numbers wrap around.
    fn key(&self, site: u64, group: u64) -> String {
        let (_, tag) = self.tags.get(&(group % NODES)).expect("each group has a tag");
        format!("{tag}site{}", site % NODES)
    }

    fn acknowledged(&self, key: &str) -> i64 {
        self.acknowledged.lock().get(key).copied().unwrap_or(0)
    }

    async fn write(&self, connection: &mut dyn LoadConnection, key: String) -> Result<(), String> {
        let value = self.acknowledged(&key) + 1;
        let written = connection.put(&key, value.to_string().as_bytes()).await;
        written.map_err(|why| format!("a write failed: {why}"))?;
        self.acknowledged.lock().insert(key, value);
        Ok(())
    }

    async fn read(&self, connection: &mut dyn LoadConnection, key: String) -> Result<(), String> {
        let least = self.acknowledged(&key);
        let read = connection.get(&key).await.map_err(|why| format!("a read failed: {why}"))?;
        let allowed = least..=self.acknowledged(&key) + 1;
        match balance(read) {
            Some(value) if allowed.contains(&value) => Ok(()),
            _ => Err(format!(
                "a read of {key} returned a wrong value after {least} was acknowledged"
            )),
        }
    }

    /// Returns the figure for the longest of a site's times, which are in seconds.
    fn latency(&self, what: &str, site: u64, times: impl Iterator<Item = f64>) -> Figure {
        let (unit, length) = match self.settings.rtt {
            Duration::ZERO => ("ms", Duration::from_millis(1)),
            rtt => ("round trips", rtt),
        };
        let value = times.max_by(f64::total_cmp).map(|time| time / length.as_secs_f64());
        Figure { what: format!("{what}, site {}", site + 1), unit, value }
    }

    /// Lets one client at each site send so many kinds of request in turn. `request` gets the site and the kind.
    async fn at_each_site(
        &self,
        what: &str,
        kinds: u64,
        request: impl AsyncFn(&mut dyn LoadConnection, u64, u64) -> Result<(), String>,
    ) -> Result<Vec<Figure>, String> {
        let (clock, request) = (&self.env.clock, &request);
        let until = clock.now() + self.settings.duration;
        let clients = (0..NODES).map(|site| async move {
            let (mut connection, rng) =
                (patient(&*self.connections, site), Rng::seeded(self.env.rng.next()));
            let mut times: BTreeMap<u64, Vec<f64>> = BTreeMap::new();
            while times.is_empty() || clock.now() < until {
                for kind in 0..kinds {
                    // Without random pauses, the clients would fall into step with the batches.
                    sleep(self.settings.rtt.mul_f64(ratio(rng.below(50), 100))).await;
                    let began = clock.now();
                    request(&mut *connection, site, kind).await?;
                    times.entry(kind).or_default().push(clock.now().since(began).as_secs_f64());
                }
            }
            Ok(self.latency(what, site, times.into_values().filter_map(median)))
        });
        try_join_all(clients).await
    }

    pub(super) async fn writes_and_reads(&self) -> Result<Vec<Figure>, String> {
        let writes = self.at_each_site("write", NODES, async |connection, site, group| {
            self.write(connection, self.key(site, group)).await
        });
        let reads =
            self.at_each_site("read beside writes", NODES, async |connection, site, group| {
                self.read(connection, self.key(site + 1, group)).await
            });
        let (writes, reads) = tokio::try_join!(writes, reads)?;
        Ok(writes.into_iter().chain(reads).collect())
    }

    /// Lets each site write once to each group that it does not lead. No two sites wake the same group.
    pub(super) async fn idle_writes(&self) -> Result<Vec<Figure>, String> {
        let what = &format!("write after {} idle seconds", self.settings.idle.as_secs_f64());
        let clients = (0..NODES).map(|site| async move {
            self.write(&mut *patient(&*self.connections, site), self.key(site, site)).await?;
            let mut times = Vec::new();
            for group in site + 1..site + NODES {
                sleep(self.settings.idle).await;
                let (mut connection, began) =
                    (patient(&*self.connections, site), self.env.clock.now());
                self.write(&mut *connection, self.key(site, group)).await?;
                times.push(self.env.clock.now().since(began).as_secs_f64());
                self.read(&mut *patient(&*self.connections, group), self.key(site, group)).await?;
            }
            Ok(self.latency(what, site, times.into_iter()))
        });
        try_join_all(clients).await
    }

    pub(super) async fn transactions(&self) -> Result<Vec<Figure>, String> {
        let (ledger, pairs) = (Ledger::default(), NODES * (NODES - 1));
        let figures =
            self.at_each_site("two-group transaction", pairs, async |connection, site, pair| {
                // Each pair has its own keys, and so meets no lock of the previous transaction.
                let [from, to] = [pair, pair + 1 + pair / NODES]
                    .map(|group| format!("{}/{pair}", self.key(site, group)));
                let outcome = connection.transfer(&from, &to).await;
                ledger.record([from, to], &outcome);
                outcome.map_err(|why| format!("a transaction failed: {why}"))
            });
        let figures = figures.await?;
        all_right(ledger.audit(&*self.connections).await?).map(|()| figures)
    }

    pub(super) async fn orders(&self) -> Result<Vec<Figure>, String> {
        // The group with the lowest slot decides a transaction without a lock, so the highest is the worst case.
        let mut groups = [0, 1, 2];
        groups.sort_by_key(|group| self.tags.get(group));
        let [one, other, stock] = groups.map(|group| self.key(0, group));
        self.contend("orders on one hot key", Accounts::Orders { stock, prefixes: [one, other] })
            .await
    }

    pub(super) async fn transfers(&self) -> Result<Vec<Figure>, String> {
        let accounts = Accounts::Random { prefix: "hot/", count: HOT_ACCOUNTS };
        self.contend(&format!("transfers on {HOT_ACCOUNTS} hot keys"), accounts).await
    }

    async fn contend(&self, what: &str, accounts: Accounts) -> Result<Vec<Figure>, String> {
        let duration = self.settings.duration;
        let load = TransferLoad {
            callers: HOT_CALLERS,
            accounts,
            warmup: duration / 2,
            duration,
            is_blind: false,
        };
        let result = load.run(Arc::clone(&self.connections), &[], self.env).await?.phase;
        all_right(result.wrong)?;
        let counts = &result.operations;
        let figures = [
            ("committed", "/s", Some(result.per_second())),
            ("p50", "ms", (counts.ok > 0).then(|| result.quantile_ms(0.5))),
            ("not applied", "requests", Some(ratio(counts.not_applied, 1))),
            ("unknown outcome", "requests", Some(ratio(counts.unknown, 1))),
        ];
        Ok(figures
            .map(|(name, unit, value)| Figure { what: format!("{what}: {name}"), unit, value })
            .into())
    }
}

fn all_right(wrong_balances: u64) -> Result<(), String> {
    match wrong_balances {
        0 => Ok(()),
        wrong => Err(format!("{wrong} balances contradict the outcomes of their transactions")),
    }
}
