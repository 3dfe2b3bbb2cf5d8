//! Local clusters whose nodes are child processes of this process.
//!
//! Why it exists: `tetrarch dev` and `tetrarch bench compare` both run clusters of real processes,
//! which can be killed and must never outlive the process that started them.
//!
//! Promises: a child is `tetrarch serve` of the same executable. It ends when its parent ends, for
//! any reason, since the parent holds the child's standard input open. Its output is kept in a log
//! file. The caller decides on TLS and tokens, never the environment of the parent.
//!
//! Relies on: `serve --stop-with-stdin`.

mod credentials;
pub mod limits;
mod node_process;
mod regions;
mod secure_files;

use std::path::PathBuf;

use tetrarch_client::{Client, ClientError};
use tetrarch_runtime::{Env, boxed};

pub use credentials::{Credentials, CredentialsError, plain_address};
pub use node_process::{
    NodeCommand, NodeProcess, pause_process, processors_of_node, resume_process,
};
pub use regions::{Regions, RegionsError};
pub use secure_files::{Protection, SecureFiles, SecureFilesError};

/// An error of a local cluster.
#[derive(Debug, thiserror::Error)]
pub enum LocalClusterError {
    /// The path of this executable is unknown.
    #[error("cannot find the path of this executable: {0}")]
    Executable(std::io::Error),
    /// A file cannot be written.
    #[error("{} cannot be written: {source}", path.display())]
    File {
        /// Its path.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The certificates or the token could not be made or read.
    #[error(transparent)]
    SecureFiles(#[from] SecureFilesError),
    /// There is no client with the credentials of the cluster.
    #[error(transparent)]
    Credentials(#[from] CredentialsError),
    /// A process could not be started, or its state could not be read.
    #[error("node {node}: {source}")]
    Process {
        /// The node.
        node: u64,
        /// The cause.
        source: std::io::Error,
    },
    /// A node ended unexpectedly.
    #[error("{0}")]
    Ended(String),
    /// Nodes did not become ready in time.
    #[error("not ready within {seconds} s: {nodes}")]
    NotReady {
        /// The time limit.
        seconds: u64,
        /// The nodes, with their log files.
        nodes: String,
    },
    /// There is no free port for a node.
    #[error("no port is free: {0}")]
    Port(std::io::Error),
    /// A request to a node failed.
    #[error("a request to node {node} failed: {source}")]
    Disobeyed {
        /// The node.
        node: u64,
        /// The node's error.
        source: ClientError,
    },
}

/// Waits until every child reports that it is ready.
///
/// # Errors
///
/// When a child ended, or the time limit passed.
#[boxed]
pub async fn wait_ready(
    clients: &[Client],
    children: &mut [NodeProcess],
    env: &Env,
) -> Result<(), LocalClusterError> {
    let seconds = limits::DEV_READY_SECONDS;
    let deadline = env.clock.now() + std::time::Duration::from_secs(seconds);
    loop {
        for child in children.iter_mut() {
            if let Some(status) = child.ended()? {
                return Err(LocalClusterError::Ended(child.exit_message(&status)));
            }
        }
        let requests = clients
            .iter()
            .flat_map(|client| client.endpoints().iter().map(move |url| client.ready(url)));
        let answers = futures_util::future::join_all(requests).await;
        if answers.iter().all(|ready| *ready) {
            return Ok(());
        }
        if env.clock.now() > deadline {
            let late: Vec<_> = children
                .iter()
                .zip(&answers)
                .filter(|(_, ready)| !**ready)
                .map(|(child, _)| format!("node {} (log: {})", child.node, child.log.display()))
                .collect();
            return Err(LocalClusterError::NotReady { seconds, nodes: late.join(", ") });
        }
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
}
