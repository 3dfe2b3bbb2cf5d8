//! Refuses to restore or copy protected data into a cluster that serves clients without credentials.
//!
//! Promises: every command that knows its source to be protected asks here before it sends data, and has the same flag.

use clap::Args;

use crate::CommandError;
use tetrarch_client::{Client, ClientError};

/// How an operator protects a cluster.
pub(crate) const REQUIRE_TOKENS: &str = "run `tetrarch auth require --out admin.token`";

/// The flag for an intended open copy.
#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct OpenTargetArgs {
    /// Copies protected data even into a cluster that everybody can read.
    #[arg(long)]
    allow_open: bool,
}

impl OpenTargetArgs {
    /// Fails unless the user allows an open copy. `danger` says who is protected and who is open, and `remedy` how to
    /// protect the target.
    pub(crate) fn permit(self, danger: &str, remedy: &str) -> Result<(), CommandError> {
        if self.allow_open {
            return Ok(());
        }
        Err(CommandError::failed(format!(
            "{danger}, so the data was not sent: {remedy}. If everybody may read the data, add --allow-open"
        )))
    }
}

/// Returns whether a cluster serves clients without credentials.
pub(crate) async fn is_open(client: &Client) -> Result<bool, ClientError> {
    Ok(client.auth_self().await?.user.is_none())
}
