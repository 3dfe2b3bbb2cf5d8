//! The credentials of a client: whom it trusts, and the token that it sends.

use std::fmt;

use tetrarch_client::{
    Client, ClientError, ClientOptions, ClientTls, ConnectionOptions, InvalidToken,
};
use tetrarch_runtime::Env;

/// The credentials of a client.
#[derive(Clone, Default)]
pub struct Credentials {
    /// The options of its connections, with its TLS.
    pub connections: ConnectionOptions,
    /// Its token, if it sends one.
    pub token: Option<String>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { connections, token } = self;
        let mut shown = f.debug_struct("Credentials");
        shown.field("connections", connections).field("has_token", &token.is_some()).finish()
    }
}

/// Why there is no client with these credentials.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    /// An endpoint is not valid, or the client has no authority to trust.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The token has characters that no token has.
    #[error(transparent)]
    Token(#[from] InvalidToken),
}

impl Credentials {
    /// Returns whether the client has files for TLS.
    pub fn has_tls_files(&self) -> bool {
        self.connections.tls.as_ref().is_some_and(ClientTls::has_files)
    }

    /// Creates a client with these credentials. With a token and files for TLS, all its endpoints begin
    /// with `https://`, so that callers that make their own connections use TLS too.
    ///
    /// # Errors
    ///
    /// When an endpoint or the token is not valid.
    pub fn client(
        &self,
        mut options: ClientOptions,
        env: &Env,
    ) -> Result<Client, CredentialsError> {
        if self.token.is_some() && self.has_tls_files() {
            for endpoint in &mut options.endpoints {
                if let Some(address) = plain_address(endpoint) {
                    *endpoint = format!("https://{address}");
                }
            }
        }
        let client = Client::with_connections(self.connections.clone(), options, env)?;
        Ok(match &self.token {
            Some(token) => client.with_token(token)?,
            None => client,
        })
    }
}

/// Returns what follows `http://` in an endpoint; `None` if it has another scheme or none.
pub fn plain_address(endpoint: &str) -> Option<&str> {
    let (scheme, address) = endpoint.trim().split_once("://")?;
    scheme.eq_ignore_ascii_case("http").then_some(address)
}
