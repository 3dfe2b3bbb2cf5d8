//! Tests that the verification detects errors of the store and of the oracle.
//!
//! A store in memory executes each workload, without errors and with one error of the store or of
//! the oracle, which must be detected.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

use super::*;
use crate::arrivals::tests::stepping_env;
use crate::distributions::{ZIPF, Zipf};
use crate::load::dispatch::OperationRunner;
use crate::load::operation_source::WorkloadLoad;
use crate::load::workload::OperationPicker;
use crate::oracle::{OracleBug, WriteOracle};
use crate::targets::{Change, ReadValue, Replaces, StoreLossCount, Target, WriteAck};
use tetrarch_runtime::{Instant, boxed};

/// An error of the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum StoreBug {
    #[default]
    None,
    /// One write in so many is acknowledged and not executed.
    Drops(u64),
    /// Of the writes whose condition fails, one in so many is executed, beginning with the first.
    IgnoresCondition(u64),
    /// One write in so many is refused, and executed all the same.
    RefusesAndDoes(u64),
    /// Reads at the other sites return the value before the newest write.
    Lags,
    /// It reports writes that no client had read as replaced by clients that had read them.
    HidesLosses,
    /// Of the overwrites, it executes all, acknowledges one in so many, and counts a loss for each.
    SeldomAnswers(u64),
}

#[derive(Clone, Debug)]
struct StoredValue {
    value: Bytes,
    revision: u64,
    before: Option<Bytes>,
}

/// A store with one node that three sites use; with `lww` it ranks writes and reports the lost
/// ones.
#[derive(Debug, Default)]
struct Memory {
    lww: bool,
    bug: StoreBug,
    values: Mutex<BTreeMap<String, StoredValue>>,
    fates: Mutex<BTreeMap<String, Fate>>,
    revision: AtomicU64,
    conflicts: AtomicU64,
}

impl Memory {
    fn view(&self, key: &str) -> ReadView {
        let value = self.values.lock().get(key).map(|stored| stored.value.clone());
        ReadView {
            values: value.map(|value| ReadValue { value, name: None }).into_iter().collect(),
            token: None,
        }
    }

    fn put(
        &self,
        key: &str,
        value: Bytes,
        replaces: Replaces<'_>,
    ) -> Result<WriteAck, OperationError> {
        let mut values = self.values.lock();
        let revision = 1 + self.revision.fetch_add(1, Ordering::Relaxed);
        let old = values.get(key).cloned();
        let matches = match replaces {
            Replaces::Anything => true,
            Replaces::Seen(view) => view.token == old.as_ref().map(|old| old.revision.to_string()),
        };
        let due = |every: u64| revision.is_multiple_of(every);
        let conflicts = self.conflicts.fetch_add(u64::from(!matches), Ordering::Relaxed);
        let ignores = matches!(self.bug, StoreBug::IgnoresCondition(every) if conflicts.is_multiple_of(every));
        if !matches && !self.lww && !ignores {
            return Err(OperationError::ConditionFailed);
        }
        let name = format!("w{revision}");
        if let (Some(old), true) = (&old, self.lww) {
            let lost = !matches && self.bug != StoreBug::HidesLosses;
            let fate = if lost { Fate::Lost } else { Fate::Superseded };
            self.fates.lock().insert(format!("w{}", old.revision), fate);
        }
        let ack = WriteAck { name: self.lww.then_some(name), order: Some(revision), proof: None };
        if matches!(self.bug, StoreBug::Drops(every) if due(every)) {
            return Ok(ack);
        }
        let is_late =
            old.is_some() && matches!(self.bug, StoreBug::SeldomAnswers(every) if !due(every));
        let before = old.map(|old| old.value);
        values.insert(key.to_owned(), StoredValue { value, revision, before });
        if matches!(self.bug, StoreBug::RefusesAndDoes(every) if due(every)) {
            return Err(OperationError::NotApplied("so it says".to_owned()));
        }
        if is_late { Err(OperationError::unknown("timed out")) } else { Ok(ack) }
    }
}

#[boxed]
impl Target for Memory {
    fn sites(&self) -> u64 {
        3
    }

    async fn read(&self, site: u64, key: &str) -> Result<ReadView, OperationError> {
        // Lets other operations come between a read and the following write.
        tokio::task::yield_now().await;
        let stored = self.values.lock().get(key).cloned();
        Ok(stored.map_or_else(ReadView::default, |stored| {
            let old = (self.bug == StoreBug::Lags && site > 1).then_some(stored.before).flatten();
            let name = self.lww.then(|| format!("w{}", stored.revision));
            let read_value = ReadValue { value: old.unwrap_or(stored.value), name };
            ReadView { values: vec![read_value], token: Some(stored.revision.to_string()) }
        }))
    }

    async fn write(
        &self,
        _site: u64,
        key: &str,
        value: Bytes,
        replaces: Replaces<'_>,
    ) -> Result<WriteAck, OperationError> {
        tokio::task::yield_now().await;
        self.put(key, value, replaces)
    }

    async fn change(
        &self,
        _site: u64,
        key: &str,
        change: &Change,
    ) -> Result<WriteAck, OperationError> {
        let view = self.view(key);
        let mut fields = fields_of(&view);
        match change {
            Change::Add(amount) => {
                return self.put(
                    key,
                    (integer_of(&view) + amount).to_string().into(),
                    Replaces::Anything,
                );
            }
            Change::Edit { add, remove } => {
                fields.extend(add.iter().map(|item| (item.clone(), true.into())));
                fields.retain(|item, _| !remove.contains(item));
            }
            Change::Field { name, value } => drop(fields.insert(name.clone(), value.clone())),
        }
        self.put(key, serde_json::to_vec(&fields).unwrap().into(), Replaces::Anything)
    }

    async fn take_one(&self, site: u64, key: &str) -> Result<Option<WriteAck>, OperationError> {
        match integer_of(&self.view(key)) {
            0 => Ok(None),
            _ => self.change(site, key, &Change::Add(-1)).await.map(Some),
        }
    }

    async fn transfer(&self, _: u64, from: &str, to: &str) -> Result<WriteAck, OperationError> {
        for (key, amount) in [(from, -1), (to, 1)] {
            let stored = self.values.lock().get(key).map(|stored| stored.value.clone());
            let balance =
                stored.map_or(0, |text| std::str::from_utf8(&text).unwrap().parse().unwrap());
            self.put(key, (balance + amount).to_string().into(), Replaces::Anything)?;
        }
        Ok(WriteAck::default())
    }

    async fn fate(&self, _key: &str, name: &str) -> Result<Option<Fate>, OperationError> {
        Ok(Some(self.fates.lock().get(name).copied().unwrap_or(Fate::Current)))
    }

    async fn store_loss_count(&self) -> Result<Option<StoreLossCount>, OperationError> {
        let lost = count(self.fates.lock().len());
        let counts = matches!(self.bug, StoreBug::SeldomAnswers(_));
        Ok(counts.then_some(StoreLossCount { direct: lost, effective: lost }))
    }
}

/// Runs a load on a store, and verifies it.
async fn verified_run(memory: Memory, workload: Workload, oracle_bug: Option<OracleBug>) -> Run {
    // The oracle orders writes and reads by their times, which must differ.
    let env = stepping_env();
    let keys = workload.keys().min(50);
    let mut oracle = WriteOracle::new(keys, workload.fields());
    oracle.values.oracle_bug = oracle_bug;
    let mode = match memory.bug {
        _ if memory.lww => Mode::Lww,
        StoreBug::IgnoresCondition(_) => Mode::LinearizableCas,
        _ => Mode::Linearizable,
    };
    let (target, value_bytes, probe) = (Arc::new(memory), 32, None);
    let runner =
        WorkloadRunner { env: env.clone(), target, oracle, mode, workload, value_bytes, probe };
    for key in 0..keys {
        if workload.is_ycsb() {
            // The store may have errors from the first write on.
            drop(runner.write_blind(1, key, true, value_bytes).await);
        } else if workload == Workload::Inventory {
            let stock = STOCK.to_string().into();
            drop(runner.target.write(1, &runner.key(key), stock, Replaces::Anything).await);
        }
    }
    let filled = runner.oracle.acked();

    let stats = RunStats::new(3, env.clock.now(), Instant(u64::MAX), mode.has_fresh_reads());
    let picker = OperationPicker::new(workload, workload.reads(), Zipf::new(keys, ZIPF), keys);
    let load = WorkloadLoad::new(runner, stats, picker, 11);
    let site = |site: u64| {
        let load = &load;
        async move {
            for _ in 0..400 {
                let operation = load.choose(site);
                load.run(site, operation, load.runner.env.clock.now(), false).await;
            }
        }
    };
    // Two at each site.
    tokio::join!(site(1), site(2), site(3), site(1), site(2), site(3));
    let mut run = Run::default();
    verify(&load.runner, &load.stats, filled, &mut run).await;
    run
}

const ALL: [Workload; 7] = [
    Workload::YcsbA,
    Workload::YcsbF,
    Workload::Counter,
    Workload::Cart,
    Workload::Profile,
    Workload::Inventory,
    Workload::Transfer,
];

#[tokio::test(start_paused = true)]
async fn correct_store_passes_every_workload() {
    for workload in ALL {
        let run = verified_run(Memory::default(), workload, None).await;
        assert!(run.verified.checked > 20, "{workload}: {:?}", run.verified);
        assert_eq!(run.verified.wrong, 0, "{workload}: {:?}", run.verified);
        assert_eq!(run.verified.blurred, 0, "{workload}");
    }
}

#[tokio::test(start_paused = true)]
async fn last_writer_wins_changes_the_total_of_money() {
    let run =
        verified_run(Memory { lww: true, ..Memory::default() }, Workload::Transfer, None).await;
    let money = run.money.unwrap();
    assert!(money.created > 0 && run.verified.wrong == 0, "{money:?}: {:?}", run.verified);
    assert_eq!(money.total, money.created.cast_signed() - money.destroyed.cast_signed());
}

#[tokio::test(start_paused = true)]
async fn dropped_write_is_detected() {
    for workload in ALL {
        let memory = Memory { bug: StoreBug::Drops(23), ..Memory::default() };
        let run = verified_run(memory, workload, None).await;
        assert!(run.verified.wrong > 0, "{workload}: {:?}", run.verified);
        assert!(!run.verified.examples.is_empty(), "and said in words");
    }
}

#[tokio::test(start_paused = true)]
async fn ignored_condition_is_detected() {
    for workload in [Workload::Counter, Workload::Cart] {
        let memory = Memory { bug: StoreBug::IgnoresCondition(3), ..Memory::default() };
        let run = verified_run(memory, workload, None).await;
        assert!(run.verified.wrong > 0, "{workload}: {:?}", run.verified);
    }
}

#[tokio::test(start_paused = true)]
async fn applied_refusal_is_detected() {
    for workload in [Workload::YcsbA, Workload::Counter] {
        let memory = Memory { bug: StoreBug::RefusesAndDoes(7), ..Memory::default() };
        let run = verified_run(memory, workload, None).await;
        assert!(run.verified.wrong > 0, "{workload}: {:?}", run.verified);
    }
}

#[tokio::test(start_paused = true)]
async fn stale_linearizable_read_is_detected() {
    let memory = Memory { bug: StoreBug::Lags, ..Memory::default() };
    let run = verified_run(memory, Workload::YcsbA, None).await;
    assert!(run.verified.wrong > 0, "{:?}", run.verified);
    let reported = run.verified.examples.iter().any(|text| text.contains("lacked"));
    assert!(reported, "{:?}", run.verified.examples);
}

#[tokio::test(start_paused = true)]
async fn lww_losses_are_counted_and_allowed() {
    for workload in ALL {
        let run = verified_run(Memory { lww: true, ..Memory::default() }, workload, None).await;
        assert_eq!(run.verified.wrong, 0, "{workload}: {:?}", run.verified);
        if workload == Workload::YcsbA {
            assert_eq!(run.lost_updates(), Some(0.0), "blind writes are overwritten in every mode");
        } else if workload == Workload::YcsbF {
            let loss = run.loss.unwrap();
            assert!(loss.direct > 0.0 && loss.effective >= loss.direct, "{loss:?}");
        }
    }
    let sums =
        verified_run(Memory { lww: true, ..Memory::default() }, Workload::Counter, None).await;
    assert!(sums.counter.unwrap().error > 0.0);
}

#[tokio::test(start_paused = true)]
async fn unacknowledged_writes_raise_no_loss_above_all_writes() {
    for workload in ALL.into_iter().filter(|workload| *workload != Workload::Transfer) {
        let memory = Memory { lww: true, bug: StoreBug::SeldomAnswers(4), ..Memory::default() };
        let loss = verified_run(memory, workload, None).await.loss.unwrap();
        assert!(loss.direct <= 1.0 && loss.effective <= 1.0, "{workload}: {loss:?}");
        assert!((0.9..=1.0).contains(&loss.metered_effective.unwrap()), "{workload}: {loss:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn unreported_losses_are_detected() {
    let memory = Memory { lww: true, bug: StoreBug::HidesLosses, ..Memory::default() };
    let run = verified_run(memory, Workload::YcsbF, None).await;
    assert!(run.verified.wrong > 0, "{:?}", run.verified);
    let reported = run.verified.examples.iter().any(|text| text.contains("by lineage"));
    assert!(reported, "{:?}", run.verified.examples);
}

#[tokio::test(start_paused = true)]
async fn planted_oracle_bug_is_detected() {
    for workload in [Workload::YcsbA, Workload::YcsbF, Workload::Profile] {
        for oracle_bug in [OracleBug::Forgets(50), OracleBug::Denies(50)] {
            let run = verified_run(Memory::default(), workload, Some(oracle_bug)).await;
            assert!(run.verified.wrong > 0, "{workload}, {oracle_bug:?}: {:?}", run.verified);
            let reported = run.verified.examples.iter().any(|text| text.contains("in the oracle"));
            assert!(reported, "{:?}", run.verified.examples);
        }
    }
}
