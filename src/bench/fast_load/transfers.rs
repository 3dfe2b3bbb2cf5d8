//! A closed load of transfers, and the check of their accounts.
//!
//! Promises: a rate counts only the transfers that were acknowledged within the duration, so a store gains nothing from
//! the time in which its queue drains. Every account must agree with the outcomes of its transfers, and their sum must be 0.
//! Relies on: accounts that no earlier load has used.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::driver::total_cpu_us;
use super::phase_result::PhaseResult;
use super::{LoadConnection, LoadConnections, on_threads};
use crate::arrivals::start_before;
use crate::limits::{
    BENCH_AUDITS_MAX, BENCH_CHECK_CONCURRENCY, BENCH_FAILURE_PAUSE, BENCH_GAP_WAIT_MAX,
};
use crate::stats::ratio;
use crate::targets::OperationError;
use tetrarch_runtime::{Env, Instant, Rng};

/// The callers of a load on hot keys.
pub(crate) const HOT_CALLERS: u64 = 64;
/// The accounts of transfers that always meet.
pub(crate) const HOT_ACCOUNTS: u64 = 10;

/// Returns the number in a value, which is 0 for a missing key.
pub(crate) fn balance(value: Option<&[u8]>) -> Option<i64> {
    value.map_or(Some(0), |value| std::str::from_utf8(value).ok()?.parse().ok())
}

/// The accounts of a load.
#[derive(Clone, Debug)]
pub(crate) enum Accounts {
    /// Any two of `count`, which is at least two.
    Random { prefix: &'static str, count: u64 },
    /// From one key to a new key, which has either prefix.
    Orders { stock: String, prefixes: [String; 2] },
}

impl Accounts {
    fn draw(&self, rng: &Rng) -> [String; 2] {
        match self {
            Self::Random { prefix, count } => {
                let from = rng.below(*count);
                let to = (from + 1 + rng.below(count - 1)) % count;
                [from, to].map(|number| format!("{prefix}{number}"))
            }
            Self::Orders { stock, prefixes: [one, other] } => {
                let prefix = if rng.below(2) == 0 { one } else { other };
                [stock.clone(), format!("{prefix}{}", rng.next())]
            }
        }
    }
}

/// The lowest and the highest balance that each account may have.
#[derive(Debug, Default)]
pub(crate) struct Ledger(Mutex<BTreeMap<String, (i64, i64)>>);

impl Ledger {
    /// Records the outcome of a transfer.
    pub(crate) fn record(&self, accounts: [String; 2], result: &Result<(), OperationError>) {
        let changes = match result {
            Ok(()) => [(-1, -1), (1, 1)],
            Err(OperationError::Unknown(_)) => [(-1, 0), (0, 1)],
            Err(OperationError::NotApplied(_) | OperationError::ConditionFailed) => [(0, 0); 2],
        };
        let mut all = self.0.lock();
        for (account, (low, high)) in accounts.into_iter().zip(changes) {
            let range = all.entry(account).or_default();
            *range = (range.0 + low, range.1 + high);
        }
    }

    /// Reads all accounts. Returns the number of wrong balances, or 1 if only their sum is wrong.
    pub(crate) async fn audit(&self, connections: &dyn LoadConnections) -> Result<u64, String> {
        let accounts = Vec::from_iter(self.0.lock().clone());
        let share = accounts.len().div_ceil(BENCH_CHECK_CONCURRENCY).max(1);
        for _ in 0..BENCH_AUDITS_MAX {
            let shares = (0..).zip(accounts.chunks(share)).map(|(number, accounts)| async move {
                let (mut connection, mut found) = (patient(connections, number), Vec::new());
                for (account, (low, high)) in accounts {
                    let read = connection.get(account).await;
                    let read =
                        read.map_err(|why| format!("{account} cannot be read back: {why}"))?;
                    found.push(balance(read).filter(|balance| (low..=high).contains(&balance)));
                }
                Ok::<_, String>(found)
            });
            let balances = try_join_all(shares).await?.concat();
            let wrong = balances.iter().filter(|balance| balance.is_none()).count();
            if wrong > 0 || balances.iter().flatten().sum::<i64>() == 0 {
                return Ok(wrong as u64);
            }
        }
        Ok(1)
    }
}

/// Returns a connection that outwaits the store's own time limit, and so learns the outcome of a late request.
pub(crate) fn patient(connections: &dyn LoadConnections, number: u64) -> Box<dyn LoadConnection> {
    let mut connection = connections.connection(number);
    connection.set_time_limit(BENCH_GAP_WAIT_MAX);
    connection
}

/// A load of transfers.
#[derive(Clone, Debug)]
pub(crate) struct TransferLoad {
    pub(crate) callers: u64,
    pub(crate) accounts: Accounts,
    /// The time before the duration, in which nothing is counted.
    pub(crate) warmup: Duration,
    pub(crate) duration: Duration,
    /// Whether a batch of two PUTs stands for a transfer. There are no balances to check then.
    pub(crate) is_blind: bool,
}

/// The result of such a load.
#[derive(Debug, Default)]
pub(crate) struct TransferResult {
    pub(crate) phase: PhaseResult,
    /// The number of accounts that were checked.
    pub(crate) checked: u64,
    tries: u64,
}

impl TransferResult {
    /// Returns the tries for one successful transfer, including those of the transfers that failed.
    pub(crate) fn tries_per_transfer(&self) -> Option<f64> {
        let successes = self.phase.operations.latency.count();
        (successes > 0).then(|| ratio(self.tries, successes))
    }
}

struct TransferDriver {
    load: TransferLoad,
    env: Env,
    connections: Arc<dyn LoadConnections>,
    counted_from: Instant,
    ledger: Ledger,
    result: Mutex<TransferResult>,
}

impl TransferLoad {
    /// Runs the load and checks the accounts; fails if they cannot be read.
    pub(crate) async fn run(
        self,
        connections: Arc<dyn LoadConnections>,
        pids: &[u32],
        env: &Env,
    ) -> Result<TransferResult, String> {
        let driver = Arc::new(TransferDriver {
            counted_from: env.clock.now() + self.warmup,
            load: self,
            env: env.clone(),
            connections,
            ledger: Ledger::default(),
            result: Mutex::default(),
        });
        let shared = Arc::clone(&driver);
        let work =
            on_threads(env, driver.load.callers, move |number| Arc::clone(&shared).work(number));
        let cpu_us = async {
            sleep(driver.load.warmup).await;
            let before = total_cpu_us(pids)?;
            sleep(driver.load.duration).await;
            total_cpu_us(pids)?.checked_sub(before)
        };
        let (_, cpu_us) = tokio::join!(work, cpu_us);
        let mut result = std::mem::take(&mut *driver.result.lock());
        result.phase.cpu_us = cpu_us;
        result.phase.seconds = driver.load.duration.as_secs_f64();
        result.phase.wrong = driver.ledger.audit(&*driver.connections).await?;
        result.checked = driver.ledger.0.lock().len() as u64;
        Ok(result)
    }
}

impl TransferDriver {
    async fn work(self: Arc<Self>, number: u64) {
        let (rng, mut connection) = (Rng::seeded(number), patient(&*self.connections, number));
        let until = self.counted_from + self.load.duration;
        while let Some(began) = start_before(&self.env, until) {
            let retries = connection.retries();
            let outcome = self.transfer(&mut *connection, self.load.accounts.draw(&rng)).await;
            let now = self.env.clock.now();
            if now >= self.counted_from {
                let TransferResult { phase, tries, .. } = &mut *self.result.lock();
                *tries += 1 + connection.retries() - retries;
                match &outcome {
                    Ok(()) => {
                        phase.operations.record_success(u64::from(now <= until), now.since(began));
                    }
                    Err(error) => phase.record_failure(1, error),
                }
            }
            if outcome.is_err() {
                sleep(BENCH_FAILURE_PAUSE).await;
            }
        }
    }

    async fn transfer(
        &self,
        connection: &mut dyn LoadConnection,
        [from, to]: [String; 2],
    ) -> Result<(), OperationError> {
        if self.load.is_blind {
            connection.add(&from, b"-1");
            connection.add(&to, b"1");
            return connection.send().await.map(drop);
        }
        let outcome = connection.transfer(&from, &to).await;
        self.ledger.record([from, to], &outcome);
        outcome
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use tetrarch_runtime::boxed;

    /// A store with the balances of the accounts `from` and `to`.
    #[derive(Clone, Copy, Debug)]
    struct Balances([&'static str; 2]);

    impl LoadConnections for Balances {
        fn sites(&self) -> u64 {
            1
        }

        fn connection(&self, _: u64) -> Box<dyn LoadConnection> {
            Box::new(*self)
        }
    }

    #[boxed]
    impl LoadConnection for Balances {
        async fn put(&mut self, _: &str, _: &[u8]) -> Result<(), OperationError> {
            panic!("an audit writes nothing")
        }

        async fn get(&mut self, key: &str) -> Result<Option<&[u8]>, OperationError> {
            Ok(Some(self.0[usize::from(key == "to")].as_bytes()))
        }
    }

    #[tokio::test]
    async fn audit_finds_lost_refused_and_partial_transfers() {
        let ledger = Ledger::default();
        for outcome in
            [Ok(()), Err(OperationError::unknown("")), Err(OperationError::not_applied(""))]
        {
            ledger.record(["from", "to"].map(str::to_owned), &outcome);
        }
        for (balances, wrong) in [
            (["-1", "1"], 0),
            (["-2", "2"], 0),
            (["0", "0"], 2),
            (["-3", "3"], 2),
            (["-2", "1"], 1),
            (["-1", "x"], 1),
        ] {
            assert_eq!(ledger.audit(&Balances(balances)).await, Ok(wrong), "{balances:?}");
        }
    }
}
