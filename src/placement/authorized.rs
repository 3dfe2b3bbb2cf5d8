//! Changes of the catalog that a client asks for, with the client's rights checked when they are applied.
//!
//! Why it exists: a node checks the rights of a request by its own catalog, and a revocation can enter the
//! log of the system group before the request does. Promises: a change that follows a revocation in the log
//! is refused. The end of a token is not checked here, since there is no clock.

use serde::{Deserialize, Serialize};

use super::access::{AccessState, Right, TokenHash};
use super::catalog::Catalog;
use super::command::{CatalogCommand, CatalogReply, RejectionCode};

/// What a client has presented to prove who it is. New variants go to the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Proof {
    /// Nothing, since the cluster required nothing.
    None,
    /// A token with this hash.
    Token(TokenHash),
    /// A certificate with this user's name.
    Certificate(String),
}

impl AccessState {
    /// Returns whether a proof allows a change of the catalog.
    fn allows_change(&self, by: &Proof, command: &CatalogCommand) -> bool {
        if !self.is_required {
            return true;
        }
        let user = match by {
            Proof::None => None,
            Proof::Token(hash) => self.tokens.get(hash).map(|token| &token.user),
            Proof::Certificate(user) => Some(user),
        };
        let Some(grant) = user.and_then(|user| self.grant(user)) else { return false };
        match command {
            CatalogCommand::CreateNamespace { name, .. }
            | CatalogCommand::ChangeNamespace { name, .. }
            | CatalogCommand::DeleteNamespace { name }
            | CatalogCommand::SwitchNamespace { name, .. }
            | CatalogCommand::StepSwitch { name, .. } => grant.allows_namespace(Right::Admin, name),
            _ => grant.allows_cluster(),
        }
    }
}

impl Catalog {
    /// Applies a command if the proof allows it.
    pub(super) fn apply_authorized(
        &mut self,
        by: &Proof,
        command: &CatalogCommand,
    ) -> CatalogReply {
        if self.access.allows_change(by, command) {
            return self.apply(command);
        }
        let reason = "the client lost the right to this change while the request waited".to_owned();
        CatalogReply::Refused { code: RejectionCode::NotAllowed, reason }
    }
}
