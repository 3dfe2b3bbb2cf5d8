//! Clients of all kinds that work without a pause while nodes are upgraded: keys, locks, leases, and
//! eventual namespaces.
//!
//! They use the client library, as programs do: it tries the next node where that is safe. What it
//! reports as failed has failed for the program. Every client also checks each response.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tetrarch::client::{
    Client, ClientError, ClientOptions, LockOptions, Patch, ReadMode, WriteOptions,
};
use tetrarch::runtime::Env;
use tetrarch::wire::NamespaceCreate;
use tokio::task::JoinSet;

use crate::support::cluster::Cluster;
use crate::support::digests;
use crate::support::wait::wait_until;

/// The kinds of clients; each kind has its own namespace, or keys of its own.
const KINDS: [Kind; 6] =
    [Kind::Keys, Kind::Keys, Kind::Locks, Kind::Locks, Kind::Leases, Kind::Eventual];

/// The keys that each client of [`Kind::Keys`] and [`Kind::Eventual`] writes.
const KEYS: u64 = 16;

/// The limit of a call with all its tries: the default of the command line.
const CALL_MAX: Duration = Duration::from_secs(30);

/// The pause of a client between two rounds. It limits the rate of the load; nothing waits for it.
const PAUSE: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Keys,
    Locks,
    Leases,
    Eventual,
}

/// What the clients share.
#[derive(Debug, Default)]
struct Shared {
    must_stop: AtomicBool,
    /// The rounds that each client has completed.
    rounds: [AtomicU64; KINDS.len()],
    /// The failed requests and wrong responses.
    failures: Mutex<Vec<String>>,
    /// The greatest token of the lock so far, while nobody holds it.
    token: Mutex<u64>,
    /// The acknowledged additions to the eventual counter.
    added: AtomicU64,
}

/// The running clients.
#[derive(Debug)]
pub(super) struct Clients {
    client: Client,
    shared: Arc<Shared>,
    tasks: JoinSet<BTreeMap<(&'static str, String), String>>,
}

fn client(endpoints: Vec<String>, pinned: bool) -> Client {
    let options = ClientOptions { endpoints, timeout: CALL_MAX, pinned };
    Client::new(options, &Env::system()).unwrap()
}

impl Clients {
    /// Creates the eventual namespaces and starts the clients.
    pub(super) async fn start(cluster: &Cluster) -> Self {
        let client = client(cluster.all_urls(), false);
        for (name, data_type) in [("notes", "lww"), ("visits", "counter")] {
            let wanted = NamespaceCreate {
                name: name.to_owned(),
                mode: Some("eventual".to_owned()),
                data_type: Some(data_type.to_owned()),
                ..NamespaceCreate::default()
            };
            client.create_namespace(&wanted).await.unwrap();
        }
        let shared = Arc::<Shared>::default();
        let mut tasks = JoinSet::new();
        for (index, kind) in KINDS.into_iter().enumerate() {
            // Each client knows the nodes in another order, and has its own connections.
            let mut urls = cluster.all_urls();
            urls.rotate_left(index % 3);
            let worker = Worker {
                client: self::client(urls, false),
                shared: Arc::clone(&shared),
                index,
                written: BTreeMap::new(),
            };
            tasks.spawn(worker.work(kind));
        }
        Self { client, shared, tasks }
    }

    /// Waits until every client has completed more rounds, and fails at once if a request has failed.
    pub(super) async fn progress(&self, rounds: u64) {
        let completed = || self.shared.rounds.iter().map(|count| count.load(Ordering::Relaxed));
        let before: Vec<u64> = completed().collect();
        wait_until("every client makes progress", async || {
            self.assert_no_failure();
            let is_late = |(now, before): (u64, &u64)| now < before + rounds;
            match completed().zip(&before).position(is_late) {
                Some(late) => Err(format!("client {late} ({:?}) waits", KINDS[late])),
                None => Ok(()),
            }
        })
        .await;
    }

    fn assert_no_failure(&self) {
        let failures = self.shared.failures.lock();
        assert!(failures.is_empty(), "{} failures: {failures:#?}", failures.len());
    }

    /// Stops the clients, and compares what each node has with what was acknowledged.
    pub(super) async fn stop_and_check(mut self, cluster: &Cluster) {
        self.shared.must_stop.store(true, Ordering::Relaxed);
        let mut written = BTreeMap::new();
        while let Some(keys) = self.tasks.join_next().await {
            written.extend(keys.expect("a client does not panic"));
        }
        self.assert_no_failure();
        let rounds: Vec<u64> =
            self.shared.rounds.iter().map(|count| count.load(Ordering::Relaxed)).collect();
        println!("  0 failed requests in {rounds:?} rounds of {KINDS:?}");
        for url in cluster.all_urls() {
            let here = client(vec![url.clone()], true);
            for ((ns, key), value) in &written {
                expect(&here, ns, key, value).await;
            }
            let added = self.shared.added.load(Ordering::Relaxed).to_string();
            expect(&here, "visits", "home", &added).await;
        }
        println!("  {} keys are the same at every node", written.len());
        digests::agree(cluster).await;
        drop(self.client);
    }
}

/// Waits until a node has this value: eventual namespaces converge later.
async fn expect(here: &Client, ns: &str, key: &str, value: &str) {
    wait_until(&format!("{ns}/{key} is {value} at {:?}", here.endpoints()), async || {
        match here.get(ns, key.as_bytes(), ReadMode::Usual).await {
            Ok(Some(found)) if found.value == value.as_bytes() => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
}

/// One client.
struct Worker {
    client: Client,
    shared: Arc<Shared>,
    index: usize,
    /// The last acknowledged value of each key that only this client writes.
    written: BTreeMap<(&'static str, String), String>,
}

impl Worker {
    async fn work(mut self, kind: Kind) -> BTreeMap<(&'static str, String), String> {
        let mut round = 0;
        while !self.shared.must_stop.load(Ordering::Relaxed) {
            round += 1;
            let done = match kind {
                Kind::Keys => self.keys(round).await,
                Kind::Locks => self.lock().await,
                Kind::Leases => self.lease(round).await,
                Kind::Eventual => self.eventual(round).await,
            };
            if let Err(wrong) = done {
                let wrong = format!("client {} ({kind:?}), round {round}: {wrong}", self.index);
                println!("  {wrong}");
                self.shared.failures.lock().push(wrong);
                break;
            }
            self.shared.rounds[self.index].fetch_add(1, Ordering::Relaxed);
            tokio::time::sleep(PAUSE).await;
        }
        self.written
    }

    /// Writes a key on the condition that it still has the last value, and reads it.
    async fn keys(&mut self, round: u64) -> Result<(), String> {
        let key = format!("client-{}/{}", self.index, round % KEYS);
        let value = format!("{round}");
        let found = self.get("default", &key, ReadMode::Linearizable).await?;
        let expected = self.written.get(&("default", key.clone()));
        if found.as_ref().map(|(value, _)| value) != expected {
            return Err(format!("{key} has {found:?} instead of {expected:?}"));
        }
        let options = WriteOptions {
            if_none_match: found.is_none().then(|| "*".to_owned()),
            if_match: found.and_then(|(_, etag)| etag),
            content_type: Some("text/plain".to_owned()),
            ..WriteOptions::default()
        };
        let put = self.client.put_with("default", key.as_bytes(), value.clone().into(), &options);
        put.await.map_err(|error| failed("put", &key, &error))?;
        let session = self.get("default", &key, ReadMode::Session).await?;
        if session.as_ref().map(|(value, _)| value) != Some(&value) {
            return Err(format!("{key} has {session:?} instead of {value} in the session"));
        }
        self.written.insert(("default", key), value);
        Ok(())
    }

    /// Holds a lock that another client wants too.
    async fn lock(&self) -> Result<(), String> {
        let options = LockOptions { wait: CALL_MAX, ..LockOptions::default() };
        let guard = self.client.lock("default", "shared", &options).await;
        let guard = guard.map_err(|error| failed("lock", "shared", &error))?;
        let token = guard.token();
        {
            let Some(mut last) = self.shared.token.try_lock() else {
                return Err("two clients hold the lock".to_owned());
            };
            if token <= *last {
                return Err(format!("token {token} after {last}", last = *last));
            }
            *last = token;
        }
        guard.release().await.map_err(|error| failed("release", "shared", &error))
    }

    /// Writes a key that lives as long as its lease.
    async fn lease(&self, round: u64) -> Result<(), String> {
        let key = format!("leased/{}", round % KEYS);
        let near = Some(("default", &*key));
        let keeper = self.client.keep_lease(Duration::from_secs(60), near).await;
        let keeper = keeper.map_err(|error| failed("grant", &key, &error))?;
        let mine = WriteOptions { lease: Some(keeper.id().to_owned()), ..WriteOptions::default() };
        let put = self.client.put_with("default", key.as_bytes(), "here".into(), &mine).await;
        put.map_err(|error| failed("put", &key, &error))?;
        let renewed = self.client.renew_lease(keeper.id()).await;
        renewed.map_err(|error| failed("renew", &key, &error))?;
        if self.get("default", &key, ReadMode::Linearizable).await?.is_none() {
            return Err(format!("{key} is gone before its lease"));
        }
        keeper.revoke().await.map_err(|error| failed("revoke", &key, &error))?;
        match self.get("default", &key, ReadMode::Linearizable).await? {
            None => Ok(()),
            Some(_) => Err(format!("{key} is still there after its lease")),
        }
    }

    /// Writes an eventual key, reads one, and adds to a counter.
    async fn eventual(&mut self, round: u64) -> Result<(), String> {
        let key = format!("note-{}", round % KEYS);
        let value = format!("{round}");
        let put = self.client.put("notes", key.as_bytes(), value.clone().into()).await;
        put.map_err(|error| failed("put", &key, &error))?;
        self.written.insert(("notes", key.clone()), value);
        self.get("notes", &key, ReadMode::Usual).await?;
        let added = self.client.patch("visits", b"home", &Patch::Add(1.into())).await;
        added.map_err(|error| failed("add", "home", &error))?;
        self.shared.added.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    async fn get(
        &self,
        ns: &str,
        key: &str,
        mode: ReadMode,
    ) -> Result<Option<(String, Option<String>)>, String> {
        let found = self.client.get(ns, key.as_bytes(), mode).await;
        let found = found.map_err(|error| failed("get", key, &error))?;
        Ok(found.map(|row| (String::from_utf8_lossy(&row.value).into_owned(), row.etag)))
    }
}

fn failed(what: &str, key: &str, error: &ClientError) -> String {
    format!("{what} {key}: {error}: {error:?}")
}
