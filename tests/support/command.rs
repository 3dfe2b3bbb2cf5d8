//! Runs programs for tests: the command line under test, and tools of the system.
//!
//! Promises: a failure contains the program's output.

use std::process::{Output, Stdio};

pub(crate) use tetrarch_testkit::tools::{require_tool, tool};

use super::node::binary;

/// The result of a program.
#[derive(Debug)]
pub(crate) struct ProgramOutput {
    pub(crate) success: bool,
    pub(crate) code: Option<i32>,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

/// Runs `tetrarch` with arguments until it ends, concurrently with the test's tasks.
pub(crate) async fn tetrarch(args: &[&str]) -> ProgramOutput {
    tetrarch_with(&[], args).await
}

/// Runs `tetrarch` with further variables in its environment.
pub(crate) async fn tetrarch_with(variables: &[(&str, String)], args: &[&str]) -> ProgramOutput {
    let mut command = binary();
    command.envs(variables.iter().cloned()).args(args).stdin(Stdio::null());
    let output = tokio::process::Command::from(command).output().await.expect("the binary starts");
    ran(&output)
}

fn ran(output: &Output) -> ProgramOutput {
    ProgramOutput {
        success: output.status.success(),
        code: output.status.code(),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}
