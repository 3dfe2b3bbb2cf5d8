//! The random choices of tests.
//!
//! Promises: the seed is fixed unless `TETRARCH_SEED` sets another, and is printed before it is used.
//! The interleaving is not reproducible; the processes under test have their own clocks and threads.

use tetrarch_testkit::{SEED_VARIABLE, seed};

/// Returns a test's random number generator, and prints its seed.
pub(crate) fn seeded() -> fastrand::Rng {
    let seed = seed();
    println!("  {SEED_VARIABLE}={seed}");
    fastrand::Rng::with_seed(seed)
}
