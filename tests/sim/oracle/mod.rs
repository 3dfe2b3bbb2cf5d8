//! The oracles: they check the responses to clients.
//!
//! Why it exists: each response contains the log position that it reflects, so it can be checked as
//! soon as it arrives, without a search over histories.
//!
//! Promises: a wrong response ends the run with a message that says what was expected.

mod counter;
mod list;
mod pair;
mod register;

#[cfg(test)]
mod tests;

pub use counter::Counter;
pub use list::List;
pub use pair::Pair;
pub use register::{Register, Write};
