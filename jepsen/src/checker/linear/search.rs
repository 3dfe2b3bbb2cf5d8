//! The limit, the outcome and the fast hash function that the searches share.
//!
//! Why there is a separate hash function: the keys are a few machine words from a trusted source;
//! the standard function takes most of the time of a search.

use std::hash::{BuildHasherDefault, Hasher};

/// The outcome of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// There is a valid order.
    Linearizable,
    /// There is none; with the position at which the history became impossible, if it is known.
    Refuted(Option<usize>),
    /// The search reached its limit.
    Unfinished,
}

/// The number of steps between two checks of the time.
const STEPS_PER_CHECK: u64 = 1 << 12;

/// The limit of a search.
pub(super) struct Limit<'a> {
    steps: u64,
    most: u64,
    stop: &'a (dyn Fn() -> bool + Sync),
}

impl<'a> Limit<'a> {
    /// Creates a limit of so many steps, which also ends when `stop` returns true.
    pub(super) fn new(most: u64, stop: &'a (dyn Fn() -> bool + Sync)) -> Self {
        Self { steps: 0, most, stop }
    }

    /// Counts a step; returns whether the limit is reached.
    pub(super) fn reached(&mut self) -> bool {
        self.steps += 1;
        self.steps > self.most || (self.steps.is_multiple_of(STEPS_PER_CHECK) && (self.stop)())
    }
}

/// A hash function for small keys of machine words.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Mix(u64);

/// Builds [`Mix`].
pub(super) type Fast = BuildHasherDefault<Mix>;

impl Hasher for Mix {
    fn finish(&self) -> u64 {
        self.0 ^ (self.0 >> 32)
    }

    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word.iter_mut().zip(chunk).for_each(|(to, from)| *to = *from);
            self.write_u64(u64::from_le_bytes(word));
        }
    }

    fn write_u32(&mut self, number: u32) {
        self.write_u64(u64::from(number));
    }

    fn write_u64(&mut self, number: u64) {
        self.0 = (self.0.rotate_left(23) ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    fn write_usize(&mut self, number: usize) {
        self.write(&number.to_le_bytes());
    }
}
