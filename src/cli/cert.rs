//! `tetrarch cert`: makes the certificates of a cluster.
//!
//! Promises: no file is overwritten, and only its owner can read a key. Each command prints the next
//! one.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};

use super::quote::argument;
use super::{CommandError, print};
use tetrarch_config::units::{DAYS, duration_in};
use tetrarch_model::NodeId;
use tetrarch_runtime::{Env, causes};
use tetrarch_tls::{CertificateDirectory, CreateError};

/// How long a certificate is valid by default, as in `--days`.
pub(super) const VALIDITY: Duration = Duration::from_secs(730 * 86_400);

#[derive(Debug, Subcommand)]
pub(super) enum CertCommand {
    /// Creates the cluster's certificate authority (CA), which signs all other certificates: ca.pem and ca-key.pem.
    Ca {
        /// The directory for the files.
        dir: PathBuf,
    },
    /// Creates a node's certificate, signed by the CA in the directory.
    Node(NodeArgs),
    /// Creates a client certificate for mutual TLS, signed by the CA in the directory.
    Client(ClientArgs),
}

#[derive(Debug, Args)]
pub(super) struct NodeArgs {
    /// The id of the node.
    #[arg(value_parser = clap::value_parser!(u64).range(1..=u64::from(u32::MAX)))]
    node: u64,
    /// The directory with the CA.
    dir: PathBuf,
    /// The names and IP addresses by which clients reach the node, separated by commas or given
    /// several times.
    #[arg(long = "host", value_name = "NAME_OR_IP", value_delimiter = ',', required = true)]
    hosts: Vec<String>,
    #[command(flatten)]
    validity: ValidityArgs,
}

#[derive(Debug, Args)]
pub(super) struct ClientArgs {
    /// The name of the user.
    user: String,
    /// The directory with the CA.
    dir: PathBuf,
    #[command(flatten)]
    validity: ValidityArgs,
}

#[derive(Debug, Args)]
struct ValidityArgs {
    /// The number of days for which the certificate is valid.
    #[arg(long, default_value = "730", value_parser = duration_in(DAYS, 1..=3_650))]
    days: Duration,
}

pub(super) fn run(command: CertCommand, env: &Env) -> Result<(), CommandError> {
    let directory = |dir: &PathBuf| CertificateDirectory::new(dir, &*env.clock);
    match command {
        CertCommand::Ca { dir } => {
            let created = directory(&dir).create_authority().map_err(failed)?;
            report(&created.certificate, &created.key);
            let dir = argument(dir.display());
            print::note("keep ca-key.pem secret: its owner can impersonate any node and user");
            print::note(format!("next: tetrarch cert node 1 --host NAME_OR_IP {dir}"));
        }
        CertCommand::Node(NodeArgs { node, dir, hosts, validity }) => {
            let created = directory(&dir).create_node(NodeId(node), &hosts, validity.days);
            let created = created.map_err(failed)?;
            note_shorter_validity(&directory(&dir), validity.days);
            report(&created.certificate, &created.key);
            print::note(format!(
                "next: replace the files of a running node with these, or start one: tetrarch serve --node {node} \
                 --tls-cert {} --tls-key {} --tls-ca {} ...",
                argument(created.certificate.display()),
                argument(created.key.display()),
                argument(created.authority.display())
            ));
        }
        CertCommand::Client(ClientArgs { user, dir, validity }) => {
            let directory = directory(&dir);
            let created = directory.create_client(&user, validity.days).map_err(failed)?;
            note_shorter_validity(&directory, validity.days);
            report(&created.certificate, &created.key);
            print::note(format!(
                "next: tetrarch cluster status --endpoint https://HOST:PORT --ca-file {} --cert-file {} \
                 --key-file {}",
                argument(directory.authority().display()),
                argument(created.certificate.display()),
                argument(created.key.display())
            ));
        }
    }
    Ok(())
}

/// Prints a note if a new certificate ends earlier than was asked for.
fn note_shorter_validity(directory: &CertificateDirectory, wanted: Duration) {
    if let Some(left) = directory.authority_left().filter(|left| *left < wanted) {
        let days = left.as_secs() / 86_400;
        print::note(format!("the certificate expires with its CA, in {days} days"));
    }
}

/// Prints the names of new files.
fn report(certificate: &Path, key: &Path) {
    print::line(certificate.display());
    print::line(key.display());
}

#[allow(clippy::needless_pass_by_value, reason = "it is the argument of `map_err`")]
pub(super) fn failed(error: CreateError) -> CommandError {
    let text = causes(&error);
    if matches!(error, CreateError::Name { .. }) {
        CommandError::usage(text)
    } else {
        CommandError::failed(text)
    }
}
