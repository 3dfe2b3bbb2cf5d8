//! Proposes changes of the catalog for the drivers that run at the leader of the system group.

use bytes::Bytes;

use crate::limits::CATALOG_PROPOSE_MAX;
use crate::raft::groups::Groups;
use tetrarch_model::{Command, GroupId, Reply};
use tetrarch_placement::{CatalogCommand, CatalogReply};

/// Proposes a change of the catalog, and logs why it failed; returns whether it was made.
pub(crate) async fn propose(groups: &Groups, command: &CatalogCommand) -> bool {
    let deadline = groups.env().clock.now() + CATALOG_PROPOSE_MAX;
    let bytes = Command::Catalog(command.encode()).encode();
    match groups.propose(GroupId::SYSTEM, bytes, deadline).await {
        // Every catalog command can be repeated, and the next tick repeats it.
        Err(error) => {
            tracing::info!(?command, %error, "catalog command failed, retrying");
            false
        }
        Ok(proposed) => {
            let refusal = refusal(&proposed.reply);
            if let Some(reason) = &refusal {
                tracing::warn!(?command, reason, "the catalog rejected a command");
            }
            refusal.is_none()
        }
    }
}

fn refusal(reply: &Bytes) -> Option<String> {
    let Ok(Reply::Catalog(reply)) = Reply::decode(reply) else { return None };
    match CatalogReply::decode(&reply) {
        Ok(CatalogReply::Refused { reason, .. }) => Some(reason),
        Ok(CatalogReply::Done { .. } | CatalogReply::Namespace { .. }) | Err(_) => None,
    }
}
