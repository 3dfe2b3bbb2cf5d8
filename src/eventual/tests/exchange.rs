//! Replicas that exchange parts of their logs in any order, crash, trim their logs, and are equal
//! in the end.
//!
//! Each run prints its seed when it fails: `TETRARCH_SHARD_SEED=<seed>` runs that one alone.

use super::*;
use tetrarch_model::eventual::OpRejection;

const TYPES: [DataType; 5] =
    [DataType::Lww, DataType::Mv, DataType::Counter, DataType::Set, DataType::Map];

/// What a run does, drawn from its seed.
struct Run {
    rng: fastrand::Rng,
    data_type: DataType,
    replicas: Vec<Option<Replica>>,
    added: i64,
}

impl Run {
    fn new(seed: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let data_type = TYPES[rng.usize(0..TYPES.len())];
        let open = |node| Some(TestNode::new(node, data_type, 3).open());
        Self { rng, data_type, replicas: (1..=3).map(open).collect(), added: 0 }
    }

    fn at(&self, at: usize) -> &Replica {
        self.replicas[at].as_ref().unwrap()
    }

    fn write(&mut self) -> KeyChange {
        let (number, kind) = (self.rng.u32(0..1000), self.rng.u32(0..10));
        let name = |number: u32| text(&format!("e{}", number % 5));
        match self.data_type {
            _ if kind == 0 && self.data_type != DataType::Counter => KeyChange::Delete,
            DataType::Lww | DataType::Mv => {
                KeyChange::Put { value: text(&number.to_string()), content_type: None }
            }
            DataType::Counter => {
                let by = i64::from(number) - 500;
                self.added += by;
                KeyChange::Add(by)
            }
            DataType::Set if kind < 5 => {
                KeyChange::SetEdit { add: vec![name(number)], remove: Vec::new() }
            }
            DataType::Set => KeyChange::SetEdit { add: Vec::new(), remove: vec![name(number)] },
            DataType::Map => KeyChange::Merge(text(&match kind {
                1..=4 => format!("{{\"f{}\":{number}}}", number % 3),
                5..=7 => format!("{{\"o\":{{\"f{}\":{number}}}}}", number % 3),
                _ => format!("{{\"f{}\":null}}", number % 3),
            })),
        }
    }

    async fn step(&mut self) {
        let (from, to) = (self.rng.usize(0..3), self.rng.usize(0..3));
        match self.rng.u32(0..20) {
            0..=9 => {
                let (change, key) = (self.write(), format!("key {}", self.rng.u32(0..4)));
                let asked = self.at(from).write(&key, change).await;
                // After half a state sync, some versions cannot be removed yet.
                let refused = WriteError::Refused(OpRejection::Incomplete);
                assert!(asked.as_ref().err().is_none_or(|error| *error == refused), "{asked:?}");
            }
            10..=13 if from != to => self.send_log(from, to).await,
            14..=15 if from != to => {
                let pages = self.rng.usize(0..4);
                self.at(from).sync_to(self.at(to), pages, None).await;
            }
            16 => self.at(from).trim().unwrap(),
            17 => {
                let seed = self.rng.u64(..);
                let host = self.replicas[from].take().unwrap().crash(seed).await;
                self.replicas[from] = Some(host.open());
            }
            18 => {
                let replica = self.replicas[from].take().unwrap();
                let host = replica.host.clone();
                replica.close().await;
                self.replicas[from] = Some(host.open());
            }
            _ => self.at(from).tick().await,
        }
    }

    /// Sends a part of the log, with operations missing or out of order.
    async fn send_log(&mut self, from: usize, to: usize) {
        let Some(mut ops) = self.at(from).ops_for(self.at(to)) else { return };
        ops.truncate(self.rng.usize(0..=ops.len()));
        if self.rng.bool() {
            self.rng.shuffle(&mut ops);
        }
        let to = self.at(to);
        loop {
            let before = ops.len();
            let received = to.shard.receive(ops).await.unwrap();
            ops = received.early;
            // Early operations wait until the missing ones arrive; here, until no more are applied.
            if ops.is_empty() || ops.len() == before {
                return;
            }
        }
    }
}

async fn one(seed: u64) {
    let mut run = Run::new(seed);
    for _ in 0..60 {
        run.step().await;
    }
    let replicas: Vec<Replica> = run.replicas.into_iter().flatten().collect();
    heal(&replicas).await;
    assert_equal(&replicas);
    for replica in &replicas {
        replica.audit().await;
    }
    for key in (0..4).map(|key| format!("key {key}")) {
        for replica in &replicas {
            assert_eq!(replica.value(&key), replicas[0].value(&key), "{key}");
        }
    }
    if run.data_type == DataType::Counter {
        let sums = (0..4).filter_map(|key| replicas[0].value(&format!("key {key}")));
        let sum: i64 = sums.map(|sum| sum.parse::<i64>().unwrap()).sum();
        assert_eq!(sum, run.added, "a counter is exact");
    }
    // Every node has recorded the same losses as final.
    let mut all = Vec::new();
    for replica in &replicas {
        let page = replica.shard.conflicts(None, 10_000, Bytes::new()).await.unwrap();
        let mut lost: Vec<_> = page
            .records
            .into_iter()
            .map(|lost| (lost.key, lost.field, lost.dot, lost.by))
            .collect();
        lost.sort();
        all.push(lost);
        assert_eq!(replica.shard.totals(Bytes::new()).await.unwrap().open, 0);
        assert_eq!(replica.shard.stats().marks, 0, "the cell keeps no recorded loss");
    }
    assert!(all.iter().all(|lost| *lost == all[0]), "the losses differ: {all:?}");
}

#[test]
fn replicas_converge_in_any_delivery_order() {
    run_seeds(1..25);
}

#[test]
#[ignore = "long: runs the replicas with more seeds"]
fn replicas_converge_with_more_seeds() {
    run_seeds(25..121);
}

fn run_seeds(seeds: std::ops::Range<u64>) {
    let seed = std::env::var("TETRARCH_SHARD_SEED").ok().map(|seed| seed.parse::<u64>().unwrap());
    let seeds = seed.map_or(seeds, |seed| seed..seed + 1);
    for seed in seeds {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .build()
            .unwrap();
        let done = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            runtime.block_on(one(seed));
        }));
        assert!(done.is_ok(), "seed {seed} failed: TETRARCH_SHARD_SEED={seed} runs it alone");
    }
}
