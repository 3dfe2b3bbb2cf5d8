//! Runs programs for tests: the command line under test, and tools of the system.
//!
//! Promises: a failure contains the program's output.

use std::process::{Command, Output, Stdio};

use tetrarch_testkit::prerequisite;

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

/// Runs a tool of the system until it ends; the error is its output.
pub(crate) fn tool(program: &str, args: &[&str]) -> Result<String, String> {
    let output = Command::new(program)
        .args(args)
        .stdin(Stdio::null())
        .output()
        .map_err(|error| format!("{program} cannot be started: {error}"))?;
    let ran = ran(&output);
    if ran.success {
        Ok(ran.stdout)
    } else {
        Err(format!("{program} {}: {}{}", args.join(" "), ran.stdout, ran.stderr))
    }
}

/// Checks that a tool is on `PATH`; returns `None` if the test is left out.
pub(crate) fn require_tool(program: &str, debian_package: &str) -> Option<()> {
    let found = tool("sh", &["-c", "command -v \"$0\"", program]).map(drop);
    let advice = format!("it is not on PATH; Debian has it in the package {debian_package}");
    prerequisite(program, found.map_err(|_missing| advice))
}

fn ran(output: &Output) -> ProgramOutput {
    ProgramOutput {
        success: output.status.success(),
        code: output.status.code(),
        stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
        stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
    }
}
