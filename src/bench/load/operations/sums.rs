//! The operations on numbers: additions, sales and transfers.

use super::{
    ConditionalResult, OracleEntry, PendingWrite, WorkloadRunner, direct_result, integer_of,
    no_change,
};
use crate::mode::Mode;
use crate::oracle::WriteOutcome;
use crate::targets::{Change, OperationError, ReadView};

impl ConditionalResult {
    fn outcome(&self) -> WriteOutcome {
        match &self.result {
            Ok(Some(_)) => WriteOutcome::Acked,
            Ok(None) => WriteOutcome::NotApplied,
            Err(error) => WriteOutcome::of(Err(error)),
        }
    }
}

impl WorkloadRunner {
    pub(super) async fn add(&self, site: u64, key: u64, amount: i64) -> ConditionalResult {
        self.oracle.sums.begin();
        let attempts = self.change_by(site, key, amount).await;
        self.finish_counter(key, amount, &attempts);
        attempts
    }

    async fn change_by(&self, site: u64, key: u64, amount: i64) -> ConditionalResult {
        if self.mode.has_atomic_updates() {
            return direct_result(
                self.target.change(site, &self.key(key), &Change::Add(amount)).await,
            );
        }
        let sum = |view: &ReadView| {
            let value = (integer_of(view) + amount).to_string();
            Some(PendingWrite { value: value.into(), entry: OracleEntry::Outside })
        };
        self.read_modify_write(site, key, &sum).await
    }

    /// Moves one unit: in one transaction, or where there are none by a debit and then a credit.
    pub(super) async fn transfer(&self, site: u64, from: u64, to: u64) -> ConditionalResult {
        if from == to {
            return no_change();
        }
        let sums = &self.oracle.sums;
        sums.begin();
        let first = match self.mode.is_strong() {
            true => direct_result(self.target.transfer(site, &self.key(from), &self.key(to)).await),
            false => self.change_by(site, from, -1).await,
        };
        sums.note(from, -1, first.outcome());
        let is_over = self.mode.is_strong() || first.result.is_err();
        let last = if is_over { first } else { self.change_by(site, to, 1).await };
        if self.mode.is_strong() || !is_over {
            sums.note(to, 1, last.outcome());
        }
        sums.count(last.outcome());
        // The probe of visibility would look for the credit in the first account.
        let result = last.result.map(|ack| ack.map(|_| Default::default()));
        ConditionalResult { result, ..last }
    }

    pub(super) async fn sell(&self, site: u64, key: u64) -> ConditionalResult {
        self.oracle.sums.begin();
        let attempts = if self.mode == Mode::Counter {
            match self.target.read(site, &self.key(key)).await {
                Ok(view) if integer_of(&view) <= 0 => no_change(),
                Ok(_) => {
                    direct_result(self.target.change(site, &self.key(key), &Change::Add(-1)).await)
                }
                Err(error) => direct_result(Err(error)),
            }
        } else if self.mode.has_atomic_updates() {
            let result = self.target.take_one(site, &self.key(key)).await;
            ConditionalResult { result, retries: 0, read: None }
        } else {
            let modify = |view: &ReadView| {
                let remaining = integer_of(view);
                (remaining > 0).then(|| PendingWrite {
                    value: (remaining - 1).to_string().into(),
                    entry: OracleEntry::Outside,
                })
            };
            self.read_modify_write(site, key, &modify).await
        };
        self.finish_counter(key, -1, &attempts);
        attempts
    }

    fn finish_counter(&self, key: u64, amount: i64, attempts: &ConditionalResult) {
        let nothing = OperationError::NotApplied("there was nothing to sell".to_owned());
        let result = match &attempts.result {
            Ok(Some(ack)) => Ok(ack),
            Ok(None) => Err(&nothing),
            Err(error) => Err(error),
        };
        self.oracle.sums.end(key, amount, result);
    }
}
