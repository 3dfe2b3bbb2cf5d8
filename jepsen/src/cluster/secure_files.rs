//! The certificates of a secure cluster, and the token of its administrator.
//!
//! Why it exists: each node needs a certificate of its own, also if it joins later. The command `cert`
//! of the server's binary makes them, because it is under test too. Promises: the token is only in a
//! file, and in no argument of a process.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use tokio::process::Command;

use super::{ClusterError, ClusterOptions};
use crate::http_client::{Credentials, Token};

/// A directory with an authority, the certificates that it has signed, and the administrator's token.
#[derive(Clone, Debug)]
pub(super) struct SecureFiles {
    binary: PathBuf,
    dir: PathBuf,
    credentials: Credentials,
}

impl SecureFiles {
    /// Makes an authority and a token for a new cluster.
    pub(super) async fn create(options: &ClusterOptions) -> Result<Self, ClusterError> {
        let (binary, dir) = (options.binary.clone(), options.dir.join("secure"));
        let what = "no certificates can be made for the cluster";
        make_certificate(&binary, &["ca"], &dir).await.map_err(ClusterError::io(what))?;
        let token = Token::random();
        let what = "the administrator's token cannot be written";
        write_token(&admin_token(&dir), &token).map_err(ClusterError::io(what))?;
        let credentials =
            Credentials::new(&authority(&dir), token).map_err(ClusterError::Broken)?;
        Ok(Self { binary, dir, credentials })
    }

    /// Returns the credentials of the administrator.
    pub(super) fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// Makes the certificate of a node, which clients reach at this address, unless it has one.
    pub(super) async fn certify(&self, node: u64, host: IpAddr) -> io::Result<()> {
        if self.certificate(node).exists() {
            return Ok(());
        }
        let words = ["node", &node.to_string(), "--host", &host.to_string()];
        make_certificate(&self.binary, &words, &self.dir).await
    }

    /// Returns the flags of `serve` for a node.
    pub(super) fn flags(&self, node: u64) -> [(&'static str, PathBuf); 4] {
        [
            ("--tls-cert", self.certificate(node)),
            ("--tls-key", self.dir.join(format!("node-{node}-key.pem"))),
            ("--tls-ca", authority(&self.dir)),
            ("--admin-token-file", admin_token(&self.dir)),
        ]
    }

    /// Returns the environment in which a client command acts as the administrator.
    pub(super) fn client_environment(&self) -> Vec<(&'static str, PathBuf)> {
        vec![
            ("TETRARCH_CA_FILE", authority(&self.dir)),
            ("TETRARCH_TOKEN_FILE", admin_token(&self.dir)),
        ]
    }

    fn certificate(&self, node: u64) -> PathBuf {
        self.dir.join(format!("node-{node}.pem"))
    }
}

fn authority(dir: &Path) -> PathBuf {
    dir.join("ca.pem")
}

fn admin_token(dir: &Path) -> PathBuf {
    dir.join("admin.token")
}

/// Runs `tetrarch cert`.
async fn make_certificate(binary: &Path, words: &[&str], dir: &Path) -> io::Result<()> {
    let mut command = Command::new(binary);
    command.arg("cert").args(words).arg(dir).stdin(Stdio::null()).kill_on_drop(true);
    let output = command.output().await?;
    if output.status.success() {
        return Ok(());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    let command = words.join(" ");
    Err(io::Error::other(format!("tetrarch cert {command}: {}", errors.trim_end())))
}

fn write_token(file: &Path, token: &Token) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(file)?;
    writeln!(file, "{}", token.text())
}
