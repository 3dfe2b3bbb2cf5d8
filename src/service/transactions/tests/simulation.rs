//! Random transactions, reads and writes, while commands are late, repeated or lost and nodes die.
//!
//! `TETRARCH_SEED` sets the first seed, and `TETRARCH_TXN_SEEDS` their number.

use std::cell::{Cell, RefCell};

use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::history::{Operation, check};
use super::*;
use tetrarch_model::NodeId;
use tetrarch_model::rows::{DECISIONS_KEY, LOCKS_KEY};
use tetrarch_runtime::Rng;

const KEYS: usize = 6;

/// The clients and the operations of each, for even seeds and for odd ones, in which the keys are hot.
const LOADS: [(usize, usize); 2] = [(6, 8), (24, 3)];

/// The seeds of the short test, and of the long one.
const SEEDS: [u64; 2] = [40, 1_000];

/// The key of each step, and whether the step appends to it.
type Steps = Vec<(usize, bool)>;

struct Run {
    world: Arc<World>,
    rng: Rng,
    nodes: RefCell<Vec<Node>>,
    operations: RefCell<Vec<Operation>>,
    /// The longest length of each list that a client has seen.
    seen: RefCell<[usize; KEYS]>,
    resolved: Cell<u64>,
    batched: Cell<u64>,
    kills: watch::Sender<u64>,
}

fn name(key: usize) -> Bytes {
    format!("list-{key}").into()
}

fn list_of(row: Option<&Row>) -> Vec<usize> {
    let text = row.map_or("", |row| std::str::from_utf8(&row.value).unwrap());
    text.split_terminator(',').map(|number| number.parse().unwrap()).collect()
}

impl Run {
    fn below(&self, bound: usize) -> usize {
        usize::try_from(self.rng.below(bound as u64)).unwrap()
    }

    /// Returns an operation that appends to some keys and reads others, and the key of its condition.
    fn draw(&self, number: usize) -> (TxnRequest, Steps, Option<(usize, usize)>) {
        let mut keys: Vec<usize> = (0..KEYS).collect();
        let mut take = || keys.swap_remove(self.below(keys.len()));
        let steps: Vec<_> = (0..=self.below(3)).map(|_| (take(), self.below(3) > 0)).collect();
        let tested = (self.below(3) == 0).then(take).map(|key| (key, self.seen.borrow()[key]));
        let patch = WriteOp::Patch { patch: Patch::Append(format!("{number},").into()) };
        let step = |(key, appends): &(usize, bool)| KeyStep {
            key: name(*key),
            step: if *appends { Step::Write(patch.clone().into()) } else { Step::Get },
        };
        let test = |(key, length)| Comparison {
            key: name(key),
            test: KeyTest::Version(Cmp::Eq, length as u64),
        };
        let (compare, then) =
            (tested.map(test).into_iter().collect(), steps.iter().map(step).collect());
        (TxnRequest { compare, then, or_else: Vec::new() }, steps, tested)
    }

    /// Executes a request at a random node; `None` if that node dies meanwhile.
    async fn at_any_node<T>(&self, request: impl AsyncFnOnce(Service) -> T) -> Option<T> {
        let node = self.below(3);
        let (service, mut kills) =
            (self.nodes.borrow()[node].service.clone(), self.kills.subscribe());
        let killed =
            async { while kills.changed().await.is_ok() && *kills.borrow() != node as u64 {} };
        tokio::select! {
            biased;
            () = killed => None,
            result = request(service) => Some(result),
        }
    }

    async fn transact(&self) {
        let (number, began) = (self.operations.borrow().len(), Instant::now());
        let (request, steps, tested) = self.draw(number);
        let appends = steps.iter().filter(|(_, appends)| *appends).map(|(key, _)| *key).collect();
        let mut operation = Operation {
            began,
            ended: began,
            outcome: Outcome::NotApplied,
            appends,
            reads: Vec::new(),
        };
        self.operations.borrow_mut().push(operation.clone());
        let key = (self.below(2) == 0)
            .then(|| IdempotencyKey::new(format!("request-{number}").into(), [1; 16]));
        for _ in 0..if key.is_some() { 3 } else { 1 } {
            let sent = self.at_any_node(async |service| {
                let context = Context { idempotency_key: key.clone(), ..within(&service, 3_000) };
                service.txn("default", request.clone(), context).await
            });
            let reply = match sent.await {
                Some(Ok(result)) => result.reply,
                Some(Err(error)) if error.outcome() == Outcome::NotApplied => continue,
                _ => {
                    operation.outcome = Outcome::Unknown;
                    continue;
                }
            };
            operation.outcome =
                if reply.succeeded { Outcome::Applied } else { Outcome::NotApplied };
            operation.reads.extend(tested.filter(|_| reply.succeeded));
            for ((key, _), result) in steps.iter().zip(&reply.results) {
                if let KeyReply::Found(row) = result {
                    operation.reads.push((*key, list_of(row.as_ref()).len()));
                }
            }
            break;
        }
        self.operations.borrow_mut()[number] = Operation { ended: Instant::now(), ..operation };
    }

    async fn read(&self, key: usize) -> Option<Vec<usize>> {
        let began = Instant::now();
        let read = async |service: Service| {
            service.get("default", name(key), ReadMode::Linearizable, within(&service, 3_000)).await
        };
        let list = list_of(self.at_any_node(read).await?.ok()?.row.as_ref());
        let (ended, reads) = (Instant::now(), vec![(key, list.len())]);
        let operation =
            Operation { began, ended, outcome: Outcome::Applied, appends: Vec::new(), reads };
        self.operations.borrow_mut().push(operation);
        self.seen.borrow_mut()[key] = list.len();
        Some(list)
    }

    async fn client(&self, operations: usize) {
        for _ in 0..operations {
            self.transact().await;
            for _ in 0..2 {
                sleep(Duration::from_millis(1 + self.rng.below(10))).await;
                self.read(self.below(KEYS)).await;
            }
        }
    }

    /// Kills and restarts nodes, and moves the leadership.
    async fn faults(&self) {
        loop {
            sleep(Duration::from_millis(self.rng.below(1_000))).await;
            let node = self.below(3);
            self.world.kill(node as u64 + 1);
            self.kills.send_replace(node as u64);
            let old = std::mem::replace(
                &mut self.nodes.borrow_mut()[node],
                Node::start(&self.world, node as u64 + 1),
            );
            self.resolved.set(self.resolved.get() + old.resolved());
            self.batched.set(self.batched.get() + old.batched());
            self.world.leader.send_replace(Some(NodeId(1 + self.rng.below(3))));
            sleep(Duration::from_millis(700)).await;
        }
    }
}

/// Returns the number of intents that resolvers have ended, and of transactions that batches have committed.
async fn simulate(seed: u64) -> Result<(u64, u64), String> {
    let (clients, operations) = LOADS[usize::from(seed % 2 == 1)];
    let world = World::new();
    world.disturb(Some(!seed));
    let run = Run {
        nodes: RefCell::new((1..=3).map(|node| Node::start(&world, node)).collect()),
        world,
        rng: Rng::seeded(seed),
        operations: RefCell::default(),
        seen: RefCell::default(),
        resolved: Cell::new(0),
        batched: Cell::new(0),
        kills: watch::Sender::new(0),
    };
    tokio::select! {
        biased;
        _ = join_all((0..clients).map(|_| run.client(operations))) => {}
        () = run.faults() => {}
    }
    run.world.disturb(None);
    // The last late commands arrive, and their intents are ended.
    sleep(Duration::from_secs(5)).await;
    if [LOCKS_KEY, DECISIONS_KEY].iter().any(|key| !run.world.rows_at(key).is_empty()) {
        return Err("an intent or a decision is left".to_owned());
    }
    let lists: Option<Vec<_>> =
        join_all((0..KEYS).map(|key| run.read(key))).await.into_iter().collect();
    check(&run.operations.borrow(), &lists.ok_or("a key cannot be read")?)?;
    let sum = |of: fn(&Node) -> u64| run.nodes.borrow().iter().map(of).sum::<u64>();
    Ok((run.resolved.get() + sum(Node::resolved), run.batched.get() + sum(Node::batched)))
}

fn sweep(seeds: u64) {
    let (first, mut resolved, mut batched) = (tetrarch_testkit::seed(), 0, 0);
    for offset in 0..tetrarch_testkit::number("TETRARCH_TXN_SEEDS", seeds) {
        let seed = first.wrapping_add(offset);
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
        let found = runtime.unwrap().block_on(simulate(seed));
        let found = found.unwrap_or_else(|failure| panic!("seed {seed}: {failure}"));
        (resolved, batched) = (resolved + found.0, batched + found.1);
    }
    assert!(resolved > 0, "no coordinator has left an intent");
    assert!(batched > 0, "no batch has committed");
}

#[test]
fn histories_are_strictly_serializable() {
    sweep(SEEDS[0]);
}

#[test]
#[ignore = "long: 1,000 seeds"]
fn histories_of_many_seeds_are_strictly_serializable() {
    sweep(SEEDS[1]);
}
