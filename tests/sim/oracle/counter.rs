//! The oracle of a counter to which clients add, each time with an idempotency key and repeated
//! until the outcome is certain.
//!
//! A read returns at least what was acknowledged before, and at most what was sent so far, and
//! never decreases; at the end, when all outcomes are certain, it is exact.

/// The known state of a counter.
#[derive(Debug, Default)]
pub struct Counter {
    sent: u64,
    acknowledged: u64,
    floor: u64,
}

impl Counter {
    /// Returns the minimum that an operation which begins now must return.
    pub fn floor(&self) -> u64 {
        self.floor.max(self.acknowledged)
    }

    /// Records the start of an addition.
    pub fn begin(&mut self, amount: u64) {
        self.sent += amount;
    }

    /// Records an acknowledged addition, with the sum in its response.
    pub fn done(&mut self, amount: u64, sum: u64) -> Result<(), String> {
        self.acknowledged += amount;
        self.shown(sum)
    }

    /// Checks a linearizable read; `floor` was complete when it began.
    pub fn read(&mut self, sum: u64, floor: u64) -> Result<(), String> {
        if sum < floor {
            return Err(format!("{sum} was shown after {floor}"));
        }
        self.shown(sum)
    }

    fn shown(&mut self, sum: u64) -> Result<(), String> {
        if sum > self.sent {
            return Err(format!("no request applied twice: {sum} of {} asked for", self.sent));
        }
        self.floor = self.floor.max(sum);
        Ok(())
    }

    /// Checks the final sum, when every addition was acknowledged.
    pub fn at_end(&self, sum: u64) -> Result<(), String> {
        if self.sent == self.acknowledged && sum != self.sent {
            return Err(format!("the sum is {sum}, and {} was added", self.sent));
        }
        Ok(())
    }
}
