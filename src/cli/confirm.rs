//! Asks the user before a change that cannot be undone.
//!
//! Promises: only a terminal on standard input is asked, and a script's input is never read. A script goes on, unless
//! the command has the flag `--yes`, which it must then give.

use std::io::{IsTerminal, stdin};

use super::{CommandError, print};

/// Returns whether there is a user to ask. Without one, a command skips the reads that only its question needs.
pub(super) fn has_terminal() -> bool {
    stdin().is_terminal()
}

/// Says what is about to happen, and fails unless the user types yes. A script goes on.
pub(super) fn ask(what: &str) -> Result<(), CommandError> {
    if has_terminal() { require(what) } else { Ok(()) }
}

/// Does the same for a command whose `--yes` was not given, so a script fails.
pub(super) fn require(what: &str) -> Result<(), CommandError> {
    require_answer(what, "yes", &["yes", "y"])
}

/// Does the same, but the user must type the name of what is deleted.
pub(super) fn require_name(what: &str, name: &str) -> Result<(), CommandError> {
    require_answer(what, "its name", &[name])
}

fn require_answer(what: &str, wanted: &str, accepted: &[&str]) -> Result<(), CommandError> {
    if !has_terminal() {
        return Err(CommandError::usage(format!("{what}; give --yes to confirm")));
    }
    print::note(format!("{what}; type {wanted} to continue:"));
    let mut typed = String::new();
    if stdin().read_line(&mut typed).is_ok() && accepted.contains(&typed.trim()) {
        return Ok(());
    }
    Err(CommandError::failed("not confirmed; nothing was changed"))
}
