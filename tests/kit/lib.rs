//! What the tests of all packages and the harness share: the seed, the check of prerequisites, and
//! the parts of a cluster of real processes. It imports none of the server's code.
//!
//! Promises: a run without variables makes the same random choices each time. A test that is left
//! out says so, and in CI it fails.

pub mod disk;
pub mod fault_proxy;
pub mod ports;
pub mod process;
pub mod server;
pub mod tools;

use std::env;
use std::fmt::Display;
use std::io::Write;

/// The variable that sets the seed of every test of a run.
pub const SEED_VARIABLE: &str = "TETRARCH_SEED";
/// The seed of a run that sets none.
const DEFAULT_SEED: u64 = 1;

/// Returns the seed of this run: `TETRARCH_SEED`, or a fixed one.
pub fn seed() -> u64 {
    number(SEED_VARIABLE, DEFAULT_SEED)
}

/// Returns the number in a variable, or `default` if the variable is not set.
///
/// # Panics
///
/// If the variable has another text, since the test would run with a value that nobody meant.
pub fn number(variable: &str, default: u64) -> u64 {
    let Ok(text) = env::var(variable) else { return default };
    let number = text.parse();
    assert!(number.is_ok(), "{variable} must be a whole number, not {text:?}");
    number.unwrap_or(default)
}

/// Returns what a test needs from the machine, or tells the user that the test is left out.
///
/// The message bypasses the capture of the test's output. Pass only the lack of a prerequisite as
/// an error: any other failure of a setup must fail the test.
///
/// # Panics
///
/// If the prerequisite is missing and the variable `CI` is set.
pub fn prerequisite<T>(what: &str, found: Result<T, impl Display>) -> Option<T> {
    let is_required = env::var_os("CI").is_some_and(|value| !value.is_empty());
    check(what, found, is_required, &mut std::io::stderr())
}

/// A capability of Linux, with the number of its bit.
#[derive(Clone, Copy, Debug)]
pub enum Capability {
    /// Allows creating network devices.
    NetAdmin = 12,
    /// Allows mounts and namespaces.
    SysAdmin = 21,
}

/// Checks a capability, since root lacks some in a container; returns `None` if the test is left out.
pub fn require_capability(capability: Capability) -> Option<()> {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    let mask = mask.and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok());
    let found = mask.filter(|mask| mask & (1 << capability as u32) != 0).map(drop);
    prerequisite(
        "root on Linux",
        found.ok_or(format!("the process lacks the capability {capability:?}")),
    )
}

fn check<T>(
    what: &str,
    found: Result<T, impl Display>,
    is_required: bool,
    output: &mut impl Write,
) -> Option<T> {
    let reason = match found {
        Ok(value) => return Some(value),
        Err(reason) => reason,
    };
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("a test");
    assert!(!is_required, "{test} needs {what}: {reason}. With CI set, no test is left out");
    let line = format!("LEFT OUT: {test} needs {what}: {reason}\n");
    output.write_all(line.as_bytes()).expect("the output of the tests is writable");
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_prerequisite_is_reported_with_its_test() {
        let mut output = Vec::new();
        assert_eq!(check("root", Ok::<_, &str>(7), true, &mut output), Some(7));
        assert!(output.is_empty());
        assert_eq!(check("root", Err::<(), _>("the user is 1000"), false, &mut output), None);
        let text = String::from_utf8(output).unwrap();
        assert!(text.starts_with("LEFT OUT: ") && text.ends_with("needs root: the user is 1000\n"));
    }

    #[test]
    #[should_panic(expected = "no test is left out")]
    fn a_missing_prerequisite_fails_in_ci() {
        check("root", Err::<(), _>("the user is 1000"), true, &mut Vec::new());
    }
}
