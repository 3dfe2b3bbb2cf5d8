//! The command line of the harness.
//!
//! Promises: the exit code is 0 for valid, 1 for an anomaly, 2 for unknown, which is no pass, and 3
//! when the harness failed. `--json` prints exactly one JSON object on one line.

mod args;
pub mod check;
mod print;
mod self_test;
mod test;
mod test_all;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

use crate::checker::Checker;
use crate::checker::verdict::Validity;
use crate::jobs::on_a_runtime;
use crate::workload;

/// The exit code when the harness failed.
const FAILED: u8 = 3;

#[derive(Debug, Parser)]
#[command(name = "tetrarch-jepsen", version, about, max_term_width = 100)]
#[command(after_help = "Exit codes: 0 valid, 1 an anomaly, 2 unknown (which is no pass), \
                        3 the harness could not do its work.")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run one test: a workload on a cluster into which a nemesis injects faults
    Test(test::TestArgs),
    /// Run every workload with every nemesis, and show the table of verdicts
    TestAll(test_all::TestAllArgs),
    /// Test the harness: activate each bug of a server with planted bugs, which the harness must
    /// find
    SelfTest(self_test::SelfTestArgs),
    /// Check a history of this harness or of another tool
    Check(check::CheckArgs),
}

/// Parses the command line, runs the command, and returns the exit code.
pub fn main() -> ExitCode {
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => {
            drop(error.print());
            let is_help = !error.use_stderr();
            return ExitCode::from(if is_help { 0 } else { FAILED });
        }
    };
    tetrarch_testkit::process::raise_open_files();
    let done = match cli.command {
        Command::Test(args) => on_a_runtime(test::test(args)),
        Command::TestAll(args) => on_a_runtime(test_all::test_all(args)),
        Command::SelfTest(args) => on_a_runtime(self_test::self_test(args)),
        Command::Check(args) => {
            let checked = check::check(&args, &checkers_for, &mut anstream::stdout().lock());
            // If standard output is closed, the exit code still says that there is no verdict.
            return ExitCode::from(checked.unwrap_or(FAILED));
        }
    };
    match done.unwrap_or_else(|error| Err(error.to_string())) {
        Ok(validity) => ExitCode::from(code(validity)),
        Err(why) => {
            print::complain(&why);
            ExitCode::from(FAILED)
        }
    }
}

/// Returns the checkers of a workload.
fn checkers_for(workload: &str) -> Option<Vec<Box<dyn Checker>>> {
    workload::by_name(workload).map(|workload| workload.checkers())
}

/// Returns the exit code of a verdict.
fn code(validity: Validity) -> u8 {
    match validity {
        Validity::Valid => 0,
        Validity::Invalid => 1,
        Validity::Unknown => 2,
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_command_line_is_well_formed() {
        Cli::command().debug_assert();
    }

    #[test]
    fn only_valid_ends_with_zero() {
        assert_eq!(code(Validity::Valid), 0);
        assert_eq!(code(Validity::Invalid), 1);
        assert_eq!(code(Validity::Unknown), 2);
    }
}
