//! The connection options of a command: endpoints, timeout, and notes while it waits.
//!
//! Promises: a command whose endpoints all refuse connections ends after a second, unless `--timeout`
//! is given. A command that takes long prints the reason.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use clap::Args;
use clap::builder::FalseyValueParser;

use super::secret::Derived;
use super::{CommandError, print};
use crate::limits;
use tetrarch_client::{
    Client, ClientError, ClientFiles, ClientOptions, ClientTls, ConnectionOptions, RetryPolicy,
};
use tetrarch_local_cluster::Credentials;
use tetrarch_runtime::whole_file::{self, SMALL_FILE_BYTES_MAX};
use tetrarch_runtime::{Env, SecretFile, causes, redacted_path};

/// The default timeout of a request.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The default timeout of a request with megabytes. On a slow link a shorter one would end each try
/// before its body has arrived, and the repetitions would add to the load.
const BULK_TIMEOUT: Duration = Duration::from_secs(60);

/// The endpoints and the timeout.
#[derive(Clone, Debug, Args)]
pub(super) struct ConnectionArgs {
    /// Nodes of the cluster, as HOST:PORT or URLs, separated by commas or given several times.
    /// HOST:PORT means https:// with --ca-file or --cert-file, and with a token unless HOST is loopback.
    #[arg(long = "endpoint", env = "TETRARCH_ENDPOINTS", value_delimiter = ',')]
    #[arg(default_value = "127.0.0.1:7101")]
    pub(super) endpoints: Vec<String>,
    /// Sends requests only to the endpoints, never to the addresses that the nodes advertise.
    #[arg(long, env = "TETRARCH_ENDPOINTS_ONLY", value_parser = FalseyValueParser::new())]
    pub(super) endpoints_only: bool,
    #[command(flatten)]
    pub(super) credentials: CredentialArgs,
    /// The timeout of a request with all its retries: `500ms`, `5s` or seconds [default: 5s, but 1s
    /// when no node listens; 60s for a restore].
    #[arg(long, value_parser = super::duration)]
    timeout: Option<Duration>,
    /// Whether the command sends megabytes in a request.
    #[arg(skip)]
    pub(super) is_bulk: bool,
}

/// The files for TLS, and the file with the token.
#[derive(Clone, Debug, Args)]
pub(super) struct CredentialArgs {
    /// The CA certificates to trust [default: the system's].
    #[arg(long, env = "TETRARCH_CA_FILE", value_name = "FILE")]
    pub(super) ca_file: Option<PathBuf>,
    /// The client certificate, for mutual TLS.
    #[arg(long, env = "TETRARCH_CERT_FILE", value_name = "FILE", requires = "key_file")]
    pub(super) cert_file: Option<PathBuf>,
    /// The private key of the client certificate.
    #[arg(long, env = "TETRARCH_KEY_FILE", value_name = "FILE", requires = "cert_file")]
    pub(super) key_file: Option<PathBuf>,
    /// A file with the token to authenticate with [default: the token in TETRARCH_TOKEN].
    #[arg(long, env = "TETRARCH_TOKEN_FILE", value_name = "FILE")]
    pub(super) token_file: Option<PathBuf>,
    /// The cluster secret, which gives the CA to trust and the admin token, unless other flags do.
    #[arg(long, env = "TETRARCH_SECRET_FILE", value_name = "FILE")]
    pub(super) secret_file: Option<PathBuf>,
    /// What follows from that file, once it has been read.
    #[arg(skip)]
    pub(super) derived: Arc<OnceLock<Derived>>,
    /// The token from the token file, if it is a pipe. A command may create several clients, but can read a pipe only once.
    #[arg(skip)]
    pub(super) token_of_file: ReadToken,
}

/// A token that has been read, shared by all copies of the arguments.
#[derive(Clone, Default)]
pub(super) struct ReadToken(Arc<OnceLock<String>>);

impl fmt::Debug for ReadToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ReadToken")
    }
}

impl CredentialArgs {
    /// Reads the files.
    pub(super) fn read(&self) -> Result<Credentials, CommandError> {
        Ok(Credentials { connections: self.connections()?, token: self.token()? })
    }

    /// Reads the files for TLS. Without any, clients trust the authorities of the system.
    pub(super) fn connections(&self) -> Result<ConnectionOptions, CommandError> {
        let mut connections = ConnectionOptions::default();
        let mut files = ClientFiles::default();
        files.authority.clone_from(&self.ca_file);
        files.certificate.clone_from(&self.cert_file);
        files.key.clone_from(&self.key_file);
        let tls = match self.secret()?.filter(|_| self.ca_file.is_none()) {
            Some(secret) => {
                secret.authority.client(self.cert_file.as_deref().zip(self.key_file.as_deref()))
            }
            None if files == ClientFiles::default() => return Ok(connections),
            None => ClientTls::load(&files),
        };
        connections.tls = Some(tls.map_err(|error| CommandError::usage(causes(&error)))?);
        Ok(connections)
    }

    /// Returns what follows from the cluster secret. Its file is read once, since it may be a pipe.
    fn secret(&self) -> Result<Option<&Derived>, CommandError> {
        let Some(file) = &self.secret_file else { return Ok(None) };
        if let Some(derived) = self.derived.get() {
            return Ok(Some(derived));
        }
        let derived = Derived::read(file)?;
        Ok(Some(self.derived.get_or_init(|| derived)))
    }

    /// Returns the token. There is no flag for it: every user of a machine sees the arguments of
    /// its processes.
    fn token(&self) -> Result<Option<String>, CommandError> {
        if let Some(path) = &self.token_file {
            // A regular file is read each time, since its token may have been rotated.
            if path.is_file() {
                return read_token(path).map(Some);
            }
            if let Some(token) = self.token_of_file.0.get() {
                return Ok(Some(token.clone()));
            }
            let token = read_token(path)?;
            return Ok(Some(self.token_of_file.0.get_or_init(|| token).clone()));
        }
        // The variable may have been filled from a file with a byte-order mark.
        let token = std::env::var_os("TETRARCH_TOKEN").filter(|token| !token.is_empty());
        let token = token.map(|token| {
            let text = SecretFile::from(token.into_encoded_bytes()).text();
            text.map_err(|_no_text| CommandError::usage("TETRARCH_TOKEN is no text: set it again"))
        });
        let token = token.transpose()?;
        match (token, self.secret()?) {
            (None, Some(secret)) if self.cert_file.is_none() => {
                Ok(Some(secret.admin_token.clone()))
            }
            (token, _) => Ok(token),
        }
    }
}

/// Reads the token in a file.
pub(super) fn read_token(path: &Path) -> Result<String, CommandError> {
    let bytes = whole_file::read(path, SMALL_FILE_BYTES_MAX).map_err(|error| CommandError {
        code: 2,
        ..CommandError::file("read", &redacted_path(path), &error)
    })?;
    let refused =
        |why: &str| CommandError::usage(format!("{} has no token: {why}", path.display()));
    match SecretFile::from(bytes).text() {
        Err(error) => Err(refused(&error.to_string())),
        Ok(token) if token.is_empty() => Err(refused("it is empty")),
        Ok(token) if !token.bytes().all(|byte| byte.is_ascii_graphic()) => {
            Err(refused("a token is one line of printable characters without spaces"))
        }
        Ok(token) => Ok(token),
    }
}

impl ConnectionArgs {
    pub(super) fn client(&self, env: &Env) -> Result<Client, CommandError> {
        self.build(env, &self.credentials()?, self.endpoints.clone(), self.endpoints_only)
    }

    /// Reads the files for TLS and the token.
    pub(super) fn credentials(&self) -> Result<Credentials, CommandError> {
        self.credentials.read()
    }

    /// Creates a client that sends requests only to this node.
    pub(super) fn client_at(&self, env: &Env, endpoint: &str) -> Result<Client, CommandError> {
        self.build(env, &self.credentials()?, vec![endpoint.to_owned()], true)
    }

    /// Returns the timeout of a request.
    pub(super) fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(if self.is_bulk { BULK_TIMEOUT } else { TIMEOUT })
    }

    /// Creates a client with the timeout of the command.
    pub(super) fn build(
        &self,
        env: &Env,
        credentials: &Credentials,
        endpoints: Vec<String>,
        pinned: bool,
    ) -> Result<Client, CommandError> {
        let options = ClientOptions { endpoints, timeout: self.timeout(), pinned };
        let refused_for = self.timeout.is_none().then_some(limits::COMMAND_REFUSED_MAX);
        let policy = RetryPolicy { refused_for, notify: Some(print_waiting::<ClientError>) };
        let client = credentials.client(options, env);
        let client = client.map_err(|error| CommandError::usage(error.to_string()))?;
        Ok(client.with_retry_policy(policy))
    }
}

static HAS_JSON_NOTES: AtomicBool = AtomicBool::new(false);

/// Selects JSON for notes, as for the results and errors of the chosen command.
pub(super) fn set_json_notes(is_json: bool) {
    HAS_JSON_NOTES.store(is_json, Ordering::Relaxed);
}

/// Prints a warning, in the format of the chosen command.
pub(super) fn print_warning(text: &str) {
    if HAS_JSON_NOTES.load(Ordering::Relaxed) {
        print::note(serde_json::json!({"warning": text}));
    } else {
        print::note(format!("warning: {text}"));
    }
}

/// Prints why a command takes long.
pub(super) fn print_waiting<T: fmt::Display>(cause: &T) {
    if HAS_JSON_NOTES.load(Ordering::Relaxed) {
        print::note(serde_json::json!({"waiting": cause.to_string()}));
    } else {
        print::note(format!("still trying: {cause}"));
    }
}
