//! The credentials of a client: a fixed token, a token file, or a certificate.
//!
//! Promises: after a 401, files are read again. A token file that cannot be read leaves the last token in use.
//! A token goes without TLS only to loopback, or to a cluster of which the user wrote an endpoint with `http://`.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use hyper::header::HeaderValue;
use parking_lot::Mutex;

use super::{Client, ClientError, ClientFiles, ClientOptions, ClientTls, Inner, InvalidToken};
use tetrarch_runtime::SecretFile;
use tetrarch_runtime::whole_file::{self, SMALL_FILE_BYTES_MAX};

const UNAUTHENTICATED: &str = "unauthenticated";

/// The token that the clones of a client share.
pub(super) type Authorization = Arc<Token>;

#[derive(Debug)]
pub(super) struct Token {
    /// The `Authorization` header of every request. Its value is not shown by `Debug`.
    header: Mutex<HeaderValue>,
    file: Option<PathBuf>,
}

impl From<&Token> for HeaderValue {
    fn from(token: &Token) -> Self {
        token.header.lock().clone()
    }
}

fn header_of(token: &str) -> Result<HeaderValue, InvalidToken> {
    let header = HeaderValue::try_from(format!("Bearer {}", token.trim()));
    let mut header = header.map_err(|_invalid| InvalidToken)?;
    header.set_sensitive(true);
    Ok(header)
}

fn read_header(file: &Path) -> io::Result<HeaderValue> {
    let text = SecretFile::from(whole_file::read(file, SMALL_FILE_BYTES_MAX)?).text();
    let token = text.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    let header = if token.is_empty() { Err(InvalidToken) } else { header_of(&token) };
    header.map_err(|invalid| io::Error::new(io::ErrorKind::InvalidData, invalid))
}

impl Client {
    /// Returns the client with this token, which authenticates it to a cluster that requires
    /// authentication. An endpoint `HOST:PORT` then means `https://`, unless `HOST` is loopback.
    ///
    /// # Errors
    ///
    /// When the token has characters that no token has.
    pub fn with_token(self, token: &str) -> Result<Self, InvalidToken> {
        let token = Token { header: Mutex::new(header_of(token)?), file: None };
        Ok(Self { authorization: Some(Arc::new(token)), ..self.protecting_tokens() })
    }

    /// Returns the client with the token in a file, which it reads again when a node refuses the token. Open watches
    /// and mirrors wait until the file has a valid one.
    ///
    /// # Errors
    ///
    /// When the file cannot be read now, or has no token.
    pub fn with_token_file(self, file: impl Into<PathBuf>) -> io::Result<Self> {
        let file = file.into();
        let token = Token { header: Mutex::new(read_header(&file)?), file: Some(file) };
        Ok(Self { authorization: Some(Arc::new(token)), ..self.protecting_tokens() })
    }

    /// Returns the client with the endpoints to which it may send a token. If they differ, it shares nothing with its
    /// former clones, and starts with their session.
    pub(super) fn protecting_tokens(mut self) -> Self {
        let inner = &self.inner;
        if inner.token_endpoints != inner.options.endpoints {
            let endpoints = inner.token_endpoints.clone();
            let options = ClientOptions { endpoints: endpoints.clone(), ..inner.options.clone() };
            let mut connections = inner.connections.clone();
            if connections.tls.is_none() {
                // If the system trusts no CA, each request fails and says so.
                connections.tls = ClientTls::load(&ClientFiles::default()).ok();
            }
            let secure = Inner::new(connections, options, endpoints, &inner.env);
            if let Some(session) = inner.session.get() {
                secure.session.take(&session);
            }
            self.inner = Arc::new(secure);
        }
        self.inner.selector.protect_tokens();
        self
    }

    /// Returns the `Authorization` header that the next request gets.
    pub(super) fn authorization_header(&self) -> Option<HeaderValue> {
        self.authorization.as_deref().map(HeaderValue::from)
    }

    /// Reads the credentials again after an endpoint has refused them. Returns whether there is another token now.
    pub(super) async fn reload_credentials(
        &self,
        endpoint: &str,
        refused: Option<&HeaderValue>,
    ) -> bool {
        let Some(token) = &self.authorization else {
            if self.has_credentials_file() {
                // Only a new connection presents a new certificate.
                self.inner.http.pools.discard(endpoint);
            }
            return false;
        };
        let Some(file) = token.file.clone() else { return false };
        let read = self.inner.env.tasks.blocking(move || read_header(&file));
        let Ok(header) = read.await else { return false };
        let is_new = refused != Some(&header);
        *token.header.lock() = header;
        is_new
    }

    fn has_credentials_file(&self) -> bool {
        match (&self.authorization, &self.inner.connections.tls) {
            (Some(token), _) => token.file.is_some(),
            (None, Some(tls)) => tls.config(&[]).client_auth_cert_resolver.has_certs(),
            (None, None) => false,
        }
    }

    /// Whether an error ends a watch, mirror or lock waiter that is open: a node has refused it, and neither time nor
    /// new credentials in a file can change that. A response that is not a node's is never permanent.
    pub(super) fn is_permanent(&self, error: &ClientError) -> bool {
        let awaits_file = error.code() == Some(UNAUTHENTICATED) && self.has_credentials_file();
        !error.is_retryable() && !awaits_file
    }
}
