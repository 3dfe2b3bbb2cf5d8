//! Says who can use the new cluster, and what an operator has to check.
//!
//! Why it exists: a directory may lack the last changes of users and tokens. A revocation, or the
//! requirement of tokens itself, is then undone.

use std::fmt;

use serde::Serialize;

use tetrarch_placement::Catalog;

/// The access control of the new cluster.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct AccessReport {
    /// Whether requests need a token.
    pub tokens_required: bool,
    /// The number of users.
    pub users: usize,
    /// The number of tokens.
    pub tokens: usize,
    /// Whether every acknowledged change of users, roles and tokens is certain to be there.
    pub is_complete: bool,
}

impl AccessReport {
    pub(super) fn of(catalog: &Catalog, is_complete: bool) -> Self {
        let (users, tokens) = (catalog.access.users.len(), catalog.access.tokens.len());
        Self { tokens_required: catalog.access.is_required, users, tokens, is_complete }
    }
}

impl fmt::Display for AccessReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { tokens_required, users, tokens, is_complete } = *self;
        f.write_str(match tokens_required {
            true => "access: tokens are required",
            false => {
                "access: tokens are NOT required: everybody who reaches a node can read and write"
            }
        })?;
        write!(f, " (users: {users}, tokens: {tokens})")?;
        if is_complete {
            return Ok(());
        }
        if !tokens_required {
            f.write_str(
                "\n  if the lost cluster required tokens, start the node with --admin-token-file",
            )?;
        }
        f.write_str(
            "\n  the last changes of users, roles and tokens may be missing, so a revoked token may be \
             valid again: check `tetrarch auth show` before clients connect",
        )
    }
}
