//! The administrator whose token or its hash the settings give: founds authentication, and is the way back for an owner of
//! the machines who has lost every other token.
//!
//! Promises: the cluster requires tokens and accepts this one, for as long as a node runs with the
//! setting. Relies on the catalog, which stores only the token's hash.

use std::fmt;
use std::path::Path;

use super::error::AppError;
use crate::app::limits::{ADMIN_TOKEN_RETRY, ADMIN_TOKEN_TIMEOUT};
use tetrarch_admin::{Admin, TOKEN_FILE_LABEL};
use tetrarch_config::Config;
use tetrarch_http::HttpService;
use tetrarch_http::limits::{TOKEN_BYTES_MAX, TOKEN_BYTES_MIN};
use tetrarch_http::request::access::is_token;
use tetrarch_peer::ClusterSecret;
use tetrarch_placement::{AccessCommand, AccessState, TokenEntry, TokenHash};
use tetrarch_runtime::{causes, read_secret, redacted_path};
use tetrarch_service::{Context, ErrorKind, Outcome, token_hash};

/// The user whom the token proves.
const USER: &str = "admin";

/// The token of the administrator.
#[derive(Clone)]
pub struct AdminToken {
    hash: TokenHash,
    /// The token itself; `None` if the settings give only its hash.
    text: Option<String>,
}

impl fmt::Debug for AdminToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AdminToken")
    }
}

impl AdminToken {
    /// Reads the token that the settings name, or derives it from the cluster secret.
    pub(super) fn load(config: &Config) -> Result<Option<Self>, AppError> {
        let security = &config.security;
        let secret = security.secret.as_ref().filter(|_| security.derives_admin_token);
        let text = match (&security.admin_token_file, secret) {
            (Some(file), _) => read_token(file, "admin-token-file")?,
            (None, Some(secret)) => ClusterSecret::load(&secret.file)?.admin_token(),
            (None, None) => {
                return Ok(security.admin_token_hash.map(|hash| Self { hash, text: None }));
            }
        };
        Ok(Some(Self { hash: token_hash(text.as_bytes()), text: Some(text) }))
    }

    pub(super) fn text(&self) -> Option<&str> {
        self.text.as_deref()
    }
}

/// Reads the token in the file that a setting names.
pub(super) fn read_token(file: &Path, setting: &'static str) -> Result<String, AppError> {
    let failed = |reason| AppError::Token {
        setting,
        file: redacted_path(file).display().to_string(),
        reason,
    };
    let read = read_secret(file);
    let token = read.map_err(|error| failed(causes(&error)))?;
    match token.text() {
        Err(error) => Err(failed(error.to_string())),
        Ok(token) if is_token(token.as_bytes()) => Ok(token),
        Ok(_) => Err(failed(format!(
            "it must have one line of {TOKEN_BYTES_MIN} to {TOKEN_BYTES_MAX} printable characters \
             without spaces, such as `openssl rand -hex 32` prints"
        ))),
    }
}

/// Returns whether tokens are required, and the one with this hash proves an administrator.
fn accepts(access: &AccessState, hash: TokenHash, now_ms: u64) -> bool {
    let token = access.tokens.get(&hash).filter(|token| !token.has_expired(now_ms));
    let grant = token.and_then(|token| access.grant(&token.user));
    access.is_required && grant.is_some_and(|grant| grant.allows_cluster())
}

/// Lets the cluster require tokens and accept this one, now and after every change.
pub(super) async fn keep(admin: Admin, api: HttpService, token: AdminToken) {
    let service = admin.service();
    let (mut last_refusal, mut audited) = (None, None);
    let hash = token.hash;
    loop {
        let now_ms = service.env().clock.wall_ms();
        if service.catalog().is_some_and(|catalog| !accepts(&catalog.access, hash, now_ms)) {
            if audited.is_none() {
                audited = api.audit_token_file(USER, &hash.id()).await;
            }
            let clock = &service.env().clock;
            let context = Context::new(clock.now() + ADMIN_TOKEN_TIMEOUT, "admin-token-file");
            let token = TokenEntry {
                user: USER.to_owned(),
                label: TOKEN_FILE_LABEL.to_owned(),
                created_ms: clock.wall_ms(),
                expires_ms: None,
            };
            let command = AccessCommand::RequireFromReserve { hash, token };
            if let Some(audited) = &mut audited {
                audited.outcome = Outcome::Unknown;
            }
            let result = admin.change_access(command, &context).await;
            let outcome =
                result.as_ref().map_or_else(|error| error.outcome(), |_| Outcome::Applied);
            if let Some(audited) = &mut audited {
                audited.outcome = outcome;
            }
            if outcome != Outcome::NotApplied {
                audited = None;
            }
            match result.map_err(|error| error.kind) {
                Ok(_) => tracing::info!(user = USER, "the cluster requires tokens"),
                // Waiting does not help here.
                Err(ErrorKind::Refused { code, reason }) => {
                    if last_refusal.replace(code) != Some(code) {
                        tracing::error!(
                            reason,
                            "the cluster refuses the token of admin-token-file"
                        );
                    }
                }
                Err(error) => tracing::info!(%error, "cannot require tokens yet, retrying"),
            }
        } else {
            audited = None;
        }
        tokio::time::sleep(ADMIN_TOKEN_RETRY).await;
    }
}
