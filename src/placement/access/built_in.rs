//! The roles that every cluster has. The catalog does not store them.
//!
//! A stored role takes the place of a built-in one of the same name, except of `admin`: clusters may have had
//! roles named `backup` or `monitor` before these were built in.

use bytes::Bytes;

use super::{ADMIN_ROLE, Right, Rule};

/// A role that every cluster has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BuiltInRole {
    /// Has all permissions.
    Admin,
    /// Reads all keys, users and roles, and records backups.
    Backup,
    /// Sees the names and figures of all namespaces, and no key.
    Monitor,
}

impl BuiltInRole {
    /// All of them.
    pub const ALL: [Self; 3] = [Self::Admin, Self::Backup, Self::Monitor];

    /// Returns the role with this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|role| role.name() == name)
    }

    /// Returns the name of the role.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Admin => ADMIN_ROLE,
            Self::Backup => "backup",
            Self::Monitor => "monitor",
        }
    }

    /// Returns what the role allows, for people.
    pub const fn summary(self) -> &'static str {
        match self {
            Self::Admin => "all permissions",
            Self::Backup => "read all keys, create backups",
            Self::Monitor => "metrics and health, no keys",
        }
    }

    /// Returns its rule. One without permissions only shows that the namespaces exist.
    pub(super) fn rule(self) -> Rule {
        let rights = match self {
            Self::Admin => Right::ALL.into(),
            Self::Backup => [Right::Read].into(),
            Self::Monitor => [].into(),
        };
        Rule { namespace: "*".to_owned(), prefix: Bytes::new(), rights }
    }
}
