//! Runs the client commands of the server's binary, such as `backup`, against the cluster under test.
//!
//! Promises: a command uses only the addresses that the clients use, so no link fault affects it. In a
//! secure cluster it acts as the administrator. Its process ends with the harness.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::Value as Json;
use tetrarch_testkit::process::dies_with_us;
use tetrarch_testkit::server;

use crate::node_urls::NodeUrls;

/// The time limit of a command whose output is awaited.
const DONE_WITHIN: Duration = Duration::from_secs(180);

/// What a command needs to reach the cluster.
#[derive(Clone, Debug)]
pub struct CommandLine {
    /// The server's binary.
    pub binary: PathBuf,
    /// The directory for the files of commands.
    pub dir: PathBuf,
    /// The nodes that clients use.
    pub urls: NodeUrls,
    /// The variables that name the CA certificate and the token file, if the cluster is secure.
    pub environment: Vec<(&'static str, PathBuf)>,
}

impl CommandLine {
    /// Returns the URLs of the present nodes, separated by commas.
    pub fn endpoints(&self) -> String {
        let urls: Vec<String> = self.urls.all().into_values().collect();
        urls.join(",")
    }

    /// Returns a command with these arguments, which is not started yet.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let mut command = match dies_with_us().split_first() {
            Some((wrapper, flags)) => {
                let mut command = server::command(wrapper);
                command.args(flags).arg(&self.binary);
                command
            }
            None => server::command(&self.binary),
        };
        command.args(arguments).stdin(Stdio::null());
        command.env("TETRARCH_ENDPOINTS", self.endpoints());
        command.env("TETRARCH_ENDPOINTS_ONLY", "true");
        command.envs(self.environment.iter().cloned());
        command
    }

    /// Runs a command with `--json`, and returns its output.
    ///
    /// # Errors
    ///
    /// When the command fails or takes too long; the error has what it has printed.
    pub async fn json(&self, arguments: &[&str]) -> Result<Json, String> {
        let output = self.output(&[arguments, &["--json"]].concat()).await?;
        serde_json::from_slice(&output).map_err(|error| format!("the output is not JSON: {error}"))
    }

    /// Runs a command, and returns its standard output.
    ///
    /// # Errors
    ///
    /// As [`Self::json`].
    pub async fn output(&self, arguments: &[&str]) -> Result<Vec<u8>, String> {
        let mut command = tokio::process::Command::from(self.command(arguments));
        command.kill_on_drop(true);
        let Ok(output) = tokio::time::timeout(DONE_WITHIN, command.output()).await else {
            return Err(format!("the command did not end within {DONE_WITHIN:?}"));
        };
        let output = output.map_err(|error| format!("the command did not start: {error}"))?;
        if !output.status.success() {
            let errors = String::from_utf8_lossy(&output.stderr);
            return Err(format!("{}: {}", output.status, errors.trim_end()));
        }
        Ok(output.stdout)
    }
}
