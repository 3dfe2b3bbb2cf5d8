//! Users and roles in a backup, and their way back into a cluster.
//!
//! Promises: a backup has no tokens, not even their hashes. The old cluster may have revoked a token after the
//! backup, and nothing tells a restore so. A restore only adds users and roles (`plan`), so it takes no right
//! from anybody, and can be repeated.

pub(super) mod plan;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::ceilings;
use super::error::{BackupError, failed};
use super::retry::retry_read;
use tetrarch_client::{Client, ClientError};
use tetrarch_runtime::{Env, boxed};
use tetrarch_wire::{AuthRole, AuthUser, AuthView};

const NOT_READ: &str = "cannot read the cluster's users and roles";

/// Who could do what in the cluster of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedAccess {
    /// Whether requests needed a token or a certificate.
    pub required: bool,
    /// The users.
    pub users: Vec<AuthUser>,
    /// The roles, without the built-in ones.
    pub roles: Vec<AuthRole>,
    /// The bytes of each ceiling, by its pattern. Only a backup has them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ceilings: BTreeMap<String, u64>,
}

impl SavedAccess {
    /// Reads the users and roles of a cluster.
    ///
    /// # Errors
    ///
    /// When the cluster does not answer, or the client is no administrator.
    #[boxed]
    pub async fn read(client: &Client) -> Result<Self, BackupError> {
        Self::request(client).await.map_err(failed(NOT_READ))
    }

    /// Does what [`Self::read`] does, with the ceilings, and waits for a node that restarts.
    pub(super) async fn read_for_backup(client: &Client, env: &Env) -> Result<Self, BackupError> {
        let access = retry_read(NOT_READ, env, || Self::request(client)).await?;
        let ceilings = retry_read(ceilings::NOT_READ, env, || ceilings::read(client)).await?;
        Ok(Self { ceilings, ..access })
    }

    async fn request(client: &Client) -> Result<Self, ClientError> {
        let AuthView { required, users, roles, .. } = client.auth().await?;
        Ok(Self { required, users, roles, ceilings: BTreeMap::new() })
    }
}
