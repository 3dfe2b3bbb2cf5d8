//! The credentials for the second cluster of `ns bridge --to` and `ns export --since-of`.
//!
//! Promises: the second cluster gets neither the token nor the client certificate of the first one.

pub(super) mod open_target;

use std::path::PathBuf;

use clap::Args;

use super::CommandError;
use super::connection::{ConnectionArgs, CredentialArgs, ReadToken, read_token};
use tetrarch_client::{Client, ClientError};
use tetrarch_local_cluster::{Credentials, plain_address};
use tetrarch_runtime::Env;

/// The files for the other cluster.
#[derive(Debug, Args)]
#[allow(clippy::struct_field_names, reason = "the fields are the names of the flags")]
pub(super) struct OtherClusterArgs {
    /// A file with the token for the other cluster.
    #[arg(long, value_name = "FILE")]
    other_token_file: Option<PathBuf>,
    /// The CA certificates of the other cluster [default: --ca-file].
    #[arg(long, value_name = "FILE")]
    other_ca_file: Option<PathBuf>,
    /// The client certificate for the other cluster.
    #[arg(long, value_name = "FILE", requires = "other_key_file")]
    other_cert_file: Option<PathBuf>,
    /// The private key of that certificate.
    #[arg(long, value_name = "FILE", requires = "other_cert_file")]
    other_key_file: Option<PathBuf>,
}

impl OtherClusterArgs {
    /// Creates a client for each endpoint of the other cluster. `own` has the options of the first one.
    pub(super) fn clients(
        &self,
        own: &ConnectionArgs,
        endpoints: &[String],
        env: &Env,
    ) -> Result<Vec<Client>, CommandError> {
        let credentials = self.credentials(own, endpoints)?;
        let client = |endpoint: &String| own.build(env, &credentials, vec![endpoint.clone()], true);
        endpoints.iter().map(client).collect()
    }

    /// Reads the credentials for the other cluster.
    pub(super) fn credentials(
        &self,
        own: &ConnectionArgs,
        endpoints: &[String],
    ) -> Result<Credentials, CommandError> {
        // With files for TLS, a client sends its token to no `http://` endpoint.
        let is_plain = endpoints.iter().all(|url| plain_address(url).is_some());
        let own_ca_file = own.credentials.ca_file.clone().filter(|_| !is_plain);
        let files = CredentialArgs {
            ca_file: self.other_ca_file.clone().or(own_ca_file),
            cert_file: self.other_cert_file.clone(),
            key_file: self.other_key_file.clone(),
            token_file: None,
            secret_file: None,
            derived: std::sync::Arc::default(),
            token_of_file: ReadToken::default(),
        };
        let token = self.other_token_file.as_deref().map(read_token).transpose()?;
        Ok(Credentials { connections: files.connections()?, token })
    }
}

/// Returns the text of an error that came from this endpoint of the other cluster.
pub(super) fn error_text(endpoint: &str, error: &ClientError) -> String {
    let advice = match error.code() {
        Some("unauthenticated") => ": name the file of a token for it with --other-token-file",
        _ => "",
    };
    format!("the other cluster at {endpoint}: {error}{advice}")
}
