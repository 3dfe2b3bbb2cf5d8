//! The connection options of a command: endpoints, timeout, and notes while it waits.
//!
//! Promises: an empty environment variable counts as unset, for every command. A command whose
//! endpoints all refuse connections ends after a second, unless `--timeout` is given. A command
//! that takes long prints the reason.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use clap::builder::{FalseyValueParser, Resettable};
use clap::{Args, Command};

use super::{CommandError, print};
use crate::limits;
use tetrarch_client::{
    Client, ClientError, ClientFiles, ClientOptions, ClientTls, ConnectionOptions, RetryPolicy,
};
use tetrarch_local_cluster::Credentials;
use tetrarch_runtime::{Env, causes};

/// The default timeout of a request.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The endpoints and the timeout.
#[derive(Clone, Debug, Args)]
pub(super) struct ConnectionArgs {
    /// Nodes of the cluster, as HOST:PORT or URLs, separated by commas or given several times.
    #[arg(long = "endpoint", env = "TETRARCH_ENDPOINTS", value_delimiter = ',')]
    #[arg(default_value = "http://127.0.0.1:7101")]
    pub(super) endpoints: Vec<String>,
    /// Sends requests only to the endpoints, never to the addresses that the nodes advertise.
    #[arg(long, env = "TETRARCH_ENDPOINTS_ONLY", value_parser = FalseyValueParser::new())]
    endpoints_only: bool,
    #[command(flatten)]
    credentials: CredentialArgs,
    /// The timeout of a request with all its retries: `500ms`, `5s` or seconds [default: 5s, but 1s
    /// when no node listens].
    #[arg(long, value_parser = super::duration)]
    timeout: Option<Duration>,
}

/// The files for endpoints that begin with `https://`, and the file with the token.
#[derive(Clone, Debug, Args)]
pub(super) struct CredentialArgs {
    /// The certificates of the authorities to trust, for endpoints with https:// [default: those of
    /// the system].
    #[arg(long, env = "TETRARCH_CA_FILE", value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// The certificate of the user, for endpoints with https://.
    #[arg(long, env = "TETRARCH_CERT_FILE", value_name = "FILE", requires = "key_file")]
    cert_file: Option<PathBuf>,
    /// The key of the certificate.
    #[arg(long, env = "TETRARCH_KEY_FILE", value_name = "FILE", requires = "cert_file")]
    key_file: Option<PathBuf>,
    /// A file with the token that proves who you are [default: the token in TETRARCH_TOKEN].
    #[arg(long, env = "TETRARCH_TOKEN_FILE", value_name = "FILE")]
    token_file: Option<PathBuf>,
}

impl CredentialArgs {
    /// Reads the files.
    pub(super) fn read(&self) -> Result<Credentials, CommandError> {
        Ok(Credentials { connections: self.connections()?, token: self.token()? })
    }

    /// Reads the files for TLS. Without any, clients trust the authorities of the system.
    fn connections(&self) -> Result<ConnectionOptions, CommandError> {
        let mut connections = ConnectionOptions::default();
        let mut files = ClientFiles::default();
        files.authority.clone_from(&self.ca_file);
        files.certificate.clone_from(&self.cert_file);
        files.key.clone_from(&self.key_file);
        if files == ClientFiles::default() {
            return Ok(connections);
        }
        let tls = ClientTls::load(&files).map_err(|error| CommandError::usage(causes(&error)))?;
        connections.tls = Some(tls);
        Ok(connections)
    }

    /// Returns the token. There is no flag for it: every user of a machine sees the arguments of
    /// its processes.
    fn token(&self) -> Result<Option<String>, CommandError> {
        let Some(path) = &self.token_file else {
            return Ok(std::env::var("TETRARCH_TOKEN").ok().filter(|token| !token.is_empty()));
        };
        let read = std::fs::read_to_string(path);
        let token = read.map_err(|error| CommandError {
            code: 2,
            ..CommandError::file("read", path, &error)
        })?;
        match token.trim() {
            "" => Err(CommandError::usage(format!("{} has no token: it is empty", path.display()))),
            token => Ok(Some(token.to_owned())),
        }
    }
}

impl ConnectionArgs {
    pub(super) fn client(&self, env: &Env) -> Result<Client, CommandError> {
        self.build(env, self.endpoints.clone(), self.endpoints_only)
    }

    /// Reads the files for TLS and the token.
    pub(super) fn credentials(&self) -> Result<Credentials, CommandError> {
        self.credentials.read()
    }

    /// Creates a client that sends requests only to this node.
    pub(super) fn client_at(&self, env: &Env, endpoint: &str) -> Result<Client, CommandError> {
        self.build(env, vec![endpoint.to_owned()], true)
    }

    /// Creates a client that sends requests only to the node with this address.
    pub(super) fn node(&self, env: &Env, address: &str) -> Result<Client, ClientError> {
        let is_tls = self.endpoints.iter().any(|endpoint| endpoint.starts_with("https://"));
        let scheme = if is_tls { "https" } else { "http" };
        let endpoint = format!("{scheme}://{address}");
        // The files were read for the client of the cluster, so this fails only for the address.
        self.client_at(env, &endpoint).map_err(|_error| ClientError::Endpoint { endpoint })
    }

    fn build(
        &self,
        env: &Env,
        endpoints: Vec<String>,
        pinned: bool,
    ) -> Result<Client, CommandError> {
        let options = ClientOptions { endpoints, timeout: self.timeout.unwrap_or(TIMEOUT), pinned };
        let refused_for = self.timeout.is_none().then_some(limits::COMMAND_REFUSED_MAX);
        let policy = RetryPolicy { refused_for, notify: Some(print_cause) };
        let client = self.credentials()?.client(options, env);
        let client = client.map_err(|error| CommandError::usage(error.to_string()))?;
        Ok(client.with_retry_policy(policy))
    }
}

static HAS_JSON_NOTES: AtomicBool = AtomicBool::new(false);

/// Selects JSON for notes, as for the results and errors of the chosen command.
pub(super) fn set_json_notes(is_json: bool) {
    HAS_JSON_NOTES.store(is_json, Ordering::Relaxed);
}

/// Prints why a request takes long.
fn print_cause(cause: &ClientError) {
    if HAS_JSON_NOTES.load(Ordering::Relaxed) {
        print::note(serde_json::json!({"waiting": cause.to_string()}));
    } else {
        print::note(format!("still trying: {cause}"));
    }
}

/// Treats empty variables as unset: a script or unit file that clears a setting writes `NAME=`.
pub(super) fn without_empty_variables(command: Command) -> Command {
    let is_empty = |name: &std::ffi::OsStr| std::env::var_os(name).is_some_and(|v| v.is_empty());
    command
        .mut_args(|arg| match arg.get_env().is_some_and(is_empty) {
            true => arg.env(Resettable::Reset),
            false => arg,
        })
        .mut_subcommands(without_empty_variables)
}
