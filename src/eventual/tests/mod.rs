//! Tests of shards on simulated disks that lose what was not synced. The tests carry operations
//! between them.
//!
//! Each replica is a log that a task beside it drives, a state without threads, and a shard. The
//! test advances the clock, so nothing waits for real time.

mod actors;
mod changed_keys;
mod clocks;
mod crash;
mod exchange;
mod expiry;
mod idempotency;
mod large_keys;
mod losses;
mod registry;
mod removals;
mod retry_model;
mod single;
mod sync;
mod take_backs;
mod write_fence;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio_util::sync::CancellationToken;

use super::clock_offsets::ClockOffsets;
use super::shard::open::{ShardConfig, open};
use super::shard::types::{ReadError, ShardWriteResult, WriteError, WriteRequest, decode_op};
use super::shard::{Shard, ShardSettings};
use tetrarch_model::eventual::{
    DataType, Dot, KeyChange, KeyContent, KeyView, Member, Members, Op,
};
use tetrarch_model::{NamespaceId, NodeId};
use tetrarch_placement::NamespaceLimits;
use tetrarch_runtime::clock::ManualClock;
use tetrarch_runtime::metrics::Metrics;
use tetrarch_runtime::{Clock, Env, Instant, Rng, Tasks};
use tetrarch_storage::disk::SimDisk;
use tetrarch_storage::log::{Log, LogMetrics, LogOptions};
use tetrarch_storage::state::{State, StateMetrics, StateOptions};

/// A day in 2026, so that ages can be computed.
const START: Duration = Duration::from_secs(1_780_000_000);

thread_local! {
    /// The cells that scans have decoded on this thread.
    pub(crate) static CELLS_SCANNED: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// A node's disk and identity, which all of its runs share.
#[derive(Clone)]
struct TestNode {
    node: u64,
    short_incarnation: u32,
    disk: SimDisk,
    clock: Arc<TestClock>,
    data_type: DataType,
    nodes: u64,
    has_older_peer: bool,
}

/// A manual clock whose wall time can also jump by itself.
#[derive(Debug, Default)]
struct TestClock {
    manual: ManualClock,
    ahead_ms: AtomicI64,
}

impl TestClock {
    fn advance(&self, time: Duration) {
        self.manual.advance(time);
    }

    fn jump_hours(&self, hours: i64) {
        self.ahead_ms.fetch_add(hours * 3_600_000, Ordering::Relaxed);
    }
}

impl Clock for TestClock {
    fn now(&self) -> Instant {
        self.manual.now()
    }

    fn wall_ms(&self) -> u64 {
        self.manual.wall_ms().saturating_add_signed(self.ahead_ms.load(Ordering::Relaxed))
    }
}

/// One run of a replica.
struct Replica {
    host: TestNode,
    shard: Shard,
    log: Log,
    clocks: Arc<ClockOffsets>,
    driver: CancellationToken,
}

fn text(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// Returns the settings for the members 1 to `nodes`.
fn settings(nodes: u64) -> ShardSettings {
    let all = (1..=nodes).map(|node| Member { node, short_incarnation: 7 }).collect();
    ShardSettings {
        members: Members { version: nodes, all },
        nodes: Arc::new((1..=nodes).map(NodeId).collect()),
        lasting: Arc::new((1..=nodes).map(NodeId).collect()),
        removed: Arc::default(),
        readers: Arc::default(),
        connects_all: true,
        is_reader: false,
        limits: NamespaceLimits::default(),
        access_mode: super::AccessMode::ReadWrite,
        replica_state: super::ReplicaState::Complete,
        syncs_requests: true,
        epoch: 1,
    }
}

impl TestNode {
    fn new(node: u64, data_type: DataType, nodes: u64) -> Self {
        let clock = Arc::new(TestClock::default());
        clock.advance(START);
        Self {
            node,
            short_incarnation: 7,
            disk: SimDisk::new(),
            clock,
            data_type,
            nodes,
            has_older_peer: true,
        }
    }

    fn env(&self) -> Env {
        Env {
            clock: Arc::clone(&self.clock) as Arc<dyn Clock>,
            rng: Arc::new(Rng::seeded(self.disk.syncs() + self.node)),
            tasks: Tasks::inline(),
        }
    }

    fn open_storage(&self, env: &Env) -> Option<(Log, State)> {
        let metrics = Metrics::default();
        let options = LogOptions {
            segment_bytes: 64 * 1024,
            cache_bytes: 1024,
            segments_soft_max: 3,
            inline: true,
            ..LogOptions::default()
        };
        let disk = Arc::new(self.disk.clone());
        let log_metrics = LogMetrics::new(&metrics);
        let log = Log::open(disk.clone(), PathBuf::from("log"), options, env, log_metrics).ok()?;
        let (options, metrics) = (StateOptions::default(), StateMetrics::new(&metrics));
        let state = State::open(disk, None, options, env, metrics, &|_| {}).ok()?;
        Some((log, state))
    }

    /// Starts a run; `None` if the disk is dead.
    fn try_open(&self) -> Option<Replica> {
        let env = self.env();
        let (log, state) = self.open_storage(&env)?;
        let clocks = Arc::new(ClockOffsets::default());
        let shard_config = ShardConfig {
            namespace: NamespaceId(5),
            data_type: self.data_type,
            member: Member { node: self.node, short_incarnation: self.short_incarnation },
            log: log.clone(),
            state: state.clone(),
            env: env.clone(),
            clocks: Arc::clone(&clocks),
            stored_epoch: Arc::new(u64::MAX.into()),
            has_older_peer: Arc::new(self.has_older_peer.into()),
            settings: settings(self.nodes),
        };
        let (shard, worker) = open(shard_config).unwrap();
        drop(env.tasks.spawn_to_end("shard", worker.run()));
        let driver = drive(&env, &log);
        Some(Replica { host: self.clone(), shard, log, clocks, driver })
    }

    fn open(&self) -> Replica {
        self.try_open().expect("the disk works")
    }
}

/// Writes what the log is given until the token is cancelled.
fn drive(env: &Env, log: &Log) -> CancellationToken {
    let driver = CancellationToken::new();
    let (stop, log) = (driver.clone(), log.clone());
    env.tasks.spawn("driver", async move {
        while !stop.is_cancelled() {
            log.drive();
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    });
    driver
}

impl Replica {
    fn request(&self, key: &str, change: KeyChange) -> WriteRequest {
        WriteRequest {
            quota: None,
            key: text(key),
            change,
            context: None,
            idempotency_key: None,
            return_view: false,
            deadline: self.host.clock.now() + Duration::from_secs(60),
        }
    }

    async fn write(&self, key: &str, change: KeyChange) -> Result<ShardWriteResult, WriteError> {
        self.shard.write(self.request(key, change)).await
    }

    /// Writes with the idempotency key of this number.
    async fn write_as(&self, number: u64, key: &str, change: KeyChange) -> ShardWriteResult {
        let idempotency_key = Some((number, 1));
        self.shard
            .write(WriteRequest { idempotency_key, ..self.request(key, change) })
            .await
            .unwrap()
    }

    /// Removes the nodes above this id from the members.
    fn remove_nodes_above(&self, last: u64) {
        let removed =
            Arc::new(&settings(self.host.nodes).members.all - &settings(last).members.all);
        self.shard.set_settings(ShardSettings { removed, ..settings(last) });
    }

    async fn put(&self, key: &str, value: &str) -> Dot {
        self.try_put(key, value).await.unwrap().dot
    }

    async fn try_put(&self, key: &str, value: &str) -> Result<ShardWriteResult, WriteError> {
        self.write(key, KeyChange::Put { value: text(value), content_type: None }).await
    }

    fn shown(&self, key: &str) -> KeyView {
        self.shard.read(key.as_bytes()).unwrap().0
    }

    /// Returns the value of a register or the sum of a counter.
    fn value(&self, key: &str) -> Option<String> {
        let text = |bytes: Bytes| String::from_utf8(bytes.to_vec()).unwrap();
        match self.shown(key).content {
            KeyContent::Missing => None,
            KeyContent::Value(sibling) => Some(text(sibling.value)),
            KeyContent::Siblings(siblings) => {
                let mut values: Vec<_> = siblings.into_iter().map(|s| text(s.value)).collect();
                values.sort();
                Some(values.join("|"))
            }
            KeyContent::Text(sum) => Some(sum),
            KeyContent::Json(json) => Some(text(json)),
        }
    }

    /// Returns all operations of the log that another replica lacks; `None` if the log does not
    /// reach back so far.
    fn ops_for(&self, other: &Self) -> Option<Vec<Op>> {
        let has = other.shard.vector();
        let mut next = self.shard.first_missing_entry(&has)?;
        let mut ops = Vec::new();
        while next <= self.shard.log_tail() {
            let logged = self.shard.read_ops(next, 1 << 20).unwrap();
            next = logged.next;
            let missing = logged.ops.into_iter().filter(|op| !has.covers(op.dot));
            ops.extend(missing.map(|op| decode_op(&op.bytes).unwrap()));
        }
        Some(ops)
    }

    /// Sends everything to another replica: operations, or else a state sync.
    async fn send_to(&self, other: &Self) {
        match self.ops_for(other) {
            Some(ops) => {
                let received = other.shard.receive(ops).await.unwrap();
                assert_eq!(received.early, Vec::new(), "a log is in causal order");
            }
            None => assert!(self.sync_to(other, usize::MAX, None).await),
        }
    }

    /// Sends the operations of this node alone, as a stream in a mesh does. Those that must wait are dropped.
    async fn send_own_to(&self, other: &Self) {
        let mut ops = self.ops_for(other).unwrap_or_default();
        ops.retain(|op| op.dot.actor.node == self.host.node);
        other.shard.receive(ops).await.unwrap();
    }

    /// Sends a state sync of at most `pages` pages; returns whether it was completed.
    async fn sync_to(
        &self,
        other: &Self,
        pages: usize,
        buckets: Option<Arc<super::BucketSet>>,
    ) -> bool {
        let heads = self.shard.heads();
        let (mut from, mut first) = (None, None);
        let mut received = crate::shard::state_sync::LossesFirst::default();
        for _ in 0..pages {
            let page = self.shard.snapshot_page(from, buckets.clone(), 600).await.unwrap();
            first.get_or_insert_with(|| page.vector.clone());
            from = page.to.clone();
            other.shard.merge(&mut received, page).await.unwrap();
            if from.is_none() {
                self.send_requests_to(other).await;
                other.shard.finish_state_sync(first.unwrap(), heads).await.unwrap();
                return true;
            }
        }
        false
    }

    async fn send_requests_to(&self, other: &Self) {
        if self.shard.settings().syncs_requests {
            let has = (*other.shard.vector()).clone();
            let page = self.shard.request_page(None, has).await.unwrap();
            assert_eq!(page.next, None, "tests have few records");
            other.shard.merge_requests(page.requests).await.unwrap();
        }
    }

    /// Advances the clock and runs what is due.
    async fn tick(&self) {
        self.host.clock.advance(Duration::from_secs(2));
        self.shard.tick();
        // The queue handles an empty batch after the tick. On a dead disk it fails, and the next
        // command reports that.
        drop(self.shard.receive(Vec::new()).await);
    }

    /// Checks that the digests in memory match the rows.
    async fn audit(&self) {
        let audit = self.shard.audit().await.unwrap().expect("nothing is written");
        assert_eq!(audit.wrong, Vec::<usize>::new(), "node {}", self.host.node);
    }

    /// Trims the log to half of its bytes.
    fn trim(&self) -> Result<(), ReadError> {
        let group = super::storage_group_id(NamespaceId(5));
        let bytes = self.log.stats().live_bytes.get(&group).copied().unwrap_or(0);
        self.shard.trim(bytes, bytes / 2)
    }

    async fn close(self) {
        self.shard.close(true).await;
        self.driver.cancel();
    }

    /// Ends the process. The seed decides what the disk keeps.
    async fn crash(self, seed: u64) -> TestNode {
        self.driver.cancel();
        // The log is no longer driven, so the worker would wait for ever for the write under way.
        self.host.disk.die_at_sync(self.host.disk.syncs() + 1);
        self.log.drive();
        self.shard.close(false).await;
        self.host.disk.power_cut(seed);
        self.host
    }
}

/// Sends everything everywhere, until no replica learns anything new.
async fn heal(replicas: &[Replica]) {
    for _round in 0..4 {
        for from in replicas {
            for to in replicas {
                if from.host.node != to.host.node {
                    from.send_to(to).await;
                }
            }
        }
        for replica in replicas {
            replica.tick().await;
        }
    }
    for from in replicas {
        for to in replicas {
            if from.host.node != to.host.node {
                from.send_to(to).await;
            }
        }
    }
}

fn assert_equal(replicas: &[Replica]) {
    let digests: Vec<_> = replicas.iter().map(|replica| replica.shard.digest()).collect();
    for digest in &digests {
        assert!(digest.settled);
        assert_eq!(digest.vector, digests[0].vector);
        assert_eq!(digest.root, digests[0].root, "equal vectors, unequal digests");
        assert!(digest.losses == digests[0].losses, "losses differ");
    }
}
