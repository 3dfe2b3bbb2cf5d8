//! Users and roles in a backup, and their way back into a cluster.
//!
//! Promises: a backup has no tokens, not even their hashes. The old cluster may have revoked a token after the
//! backup, and nothing tells a restore so. A restore only adds users and roles (`plan`), so it takes no right
//! from anybody, and can be repeated.

mod plan;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};

use tetrarch_client::{Client, ClientError};
use tetrarch_runtime::Env;
use tetrarch_wire::{AuthRole, AuthUser, AuthView, RoleChange, UserChange};

use super::error::{BackupError, failed};
use super::retry::retry_read;
pub use plan::{AccessPlan, LeftOut};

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
}

/// Why users and roles were not restored.
#[derive(Debug, thiserror::Error)]
pub enum AccessError {
    /// The cluster would have too many users or roles.
    #[error("the cluster would have more than {max} {what}: delete some of its {what} first")]
    TooMany {
        /// `users` or `roles`.
        what: &'static str,
        /// The limit.
        max: usize,
    },
    /// The cluster did not confirm a user or role.
    #[error("cannot create the {what} {name}")]
    Create {
        /// `user` or `role`.
        what: &'static str,
        /// Its name.
        name: String,
        /// The cause.
        #[source]
        source: ClientError,
    },
}

impl SavedAccess {
    /// Reads the users and roles of a cluster; `None` if its node runs release 0.1.0, which has none.
    ///
    /// # Errors
    ///
    /// When the cluster does not answer, or the client is no administrator.
    pub async fn read(client: &Client) -> Result<Option<Self>, BackupError> {
        Self::request(client).await.map_err(failed(NOT_READ.to_owned()))
    }

    /// Does what [`Self::read`] does, and waits for a node that restarts.
    pub(super) async fn read_with_retries(
        client: &Client,
        env: &Env,
    ) -> Result<Option<Self>, BackupError> {
        retry_read(NOT_READ, env, || Self::request(client)).await
    }

    async fn request(client: &Client) -> Result<Option<Self>, ClientError> {
        match client.auth().await {
            Ok(AuthView { required, users, roles, .. }) => {
                Ok(Some(Self { required, users, roles }))
            }
            Err(error) if error.code() == Some("not_found") => Ok(None),
            Err(error) => Err(error),
        }
    }
}

impl AccessPlan {
    /// Creates the roles, and then the users.
    ///
    /// # Errors
    ///
    /// When the cluster does not confirm one. The next plan has what is still missing.
    pub async fn apply(&self, client: &Client) -> Result<(), AccessError> {
        let failed = |what, name: &String| {
            let name = name.clone();
            move |source| AccessError::Create { what, name, source }
        };
        for AuthRole { role, rules } in &self.roles {
            let change = RoleChange { rules: rules.clone() };
            client.put_role(role, &change).await.map_err(failed("role", role))?;
        }
        for AuthUser { user, roles } in &self.users {
            let change = UserChange { roles: roles.clone() };
            client.put_user(user, &change).await.map_err(failed("user", user))?;
        }
        Ok(())
    }
}
