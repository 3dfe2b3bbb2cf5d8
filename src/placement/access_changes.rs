//! Changes of the catalog that decide who may do what.
//!
//! Promises: as [`change`](super::change). Once authentication is required, there is always a user
//! with the role [`ADMIN_ROLE`].

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::access::{ADMIN_ROLE, AccessState, Rule, TokenEntry, TokenHash};
use super::catalog::Catalog;
use super::change::{CatalogRejection, Change, refuse};
use super::command::RejectionCode;
use super::legacy::LegacyFeature;
use crate::limits::{
    ACCESS_LABEL_BYTES_MAX, ACCESS_NAME_BYTES_MAX, ACCESS_PREFIX_BYTES_MAX, ACCESS_RESERVE,
    NAMESPACE_NAME_BYTES_MAX, ROLES_MAX, RULES_MAX, TOKENS_MAX, USERS_MAX,
};

/// A change of users, tokens or roles. New variants go to the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessCommand {
    /// Requires authentication, and makes sure that the user of this token is an administrator.
    Require {
        /// The token's hash.
        hash: TokenHash,
        /// The token; its user is created if there is none.
        token: TokenEntry,
    },
    /// Serves requests without a token again. Users, tokens and roles stay.
    Open,
    /// Creates a role, or replaces its rules.
    SetRole {
        /// Its name.
        name: String,
        /// Its rules.
        rules: Vec<Rule>,
    },
    /// Deletes a role that no user has.
    DeleteRole {
        /// Its name.
        name: String,
    },
    /// Creates a user, or replaces the user's roles.
    SetUser {
        /// The user's name.
        name: String,
        /// The user's roles.
        roles: BTreeSet<String>,
    },
    /// Deletes a user with all tokens.
    DeleteUser {
        /// The user's name.
        name: String,
    },
    /// Adds a token. Tokens that have expired when it was created are removed.
    AddToken {
        /// The token's hash.
        hash: TokenHash,
        /// The token.
        token: TokenEntry,
    },
    /// Revokes a token.
    RevokeToken {
        /// Its id, see [`TokenHash::id`].
        id: String,
    },
    /// Does what [`AccessCommand::Require`] does, also at the limits of users and tokens: it is the way back
    /// when every token is lost. The catalog must have format 3.
    RequireFromReserve {
        /// The token's hash.
        hash: TokenHash,
        /// The token; its user is created if there is none.
        token: TokenEntry,
    },
}

impl AccessCommand {
    /// Returns whether a command of this kind can take a right from a client.
    pub fn can_take_rights(&self) -> bool {
        !matches!(self, Self::Open | Self::DeleteRole { .. } | Self::AddToken { .. })
    }

    /// Returns whether the command changes this state, and only adds to it.
    pub fn only_adds_to(&self, access: &AccessState) -> bool {
        match self {
            Self::SetUser { name, roles } => {
                access.users.get(name).is_none_or(|old| old != roles && old.is_subset(roles))
            }
            Self::SetRole { name, .. } if access.built_in(name).is_some() => false,
            Self::SetRole { name, rules } => (access.roles.get(name))
                .is_none_or(|old| old != rules && old.iter().all(|rule| rules.contains(rule))),
            _ => false,
        }
    }
}

impl Catalog {
    pub(super) fn apply_to_access(
        &mut self,
        command: &AccessCommand,
    ) -> Result<Change, CatalogRejection> {
        let mut next = self.access.clone();
        next.apply(command, self.had(LegacyFeature::BuiltInRoles))?;
        if next == self.access {
            return Ok(Change::None);
        }
        if next.is_required && !next.has_admin() {
            return refuse(
                RejectionCode::Invalid,
                format!("no user would have the role {ADMIN_ROLE}; give it to another user first"),
            );
        }
        if self.had(LegacyFeature::CheckedRights) {
            next.created.retain(|user, _| next.users.contains_key(user));
            let new = next.users.keys().filter(|user| !self.access.users.contains_key(*user));
            next.created.extend(new.map(|user| (user.clone(), self.epoch + 1)));
        }
        self.access = next;
        Ok(Change::Made)
    }
}

impl AccessState {
    fn apply(
        &mut self,
        command: &AccessCommand,
        has_built_in_roles: bool,
    ) -> Result<(), CatalogRejection> {
        let before = self.sizes();
        let is_built_in = |role: &str| {
            role == ADMIN_ROLE || (has_built_in_roles && self.built_in(role).is_some())
        };
        match command {
            AccessCommand::Require { hash, token }
            | AccessCommand::RequireFromReserve { hash, token } => {
                check_name("user", &token.user)?;
                let roles = self.users.entry(token.user.clone()).or_default();
                roles.insert(ADMIN_ROLE.to_owned());
                self.is_required = true;
                self.add_token(*hash, token)?;
            }
            AccessCommand::Open => self.is_required = false,
            AccessCommand::SetRole { name, rules } => {
                check_name("role", name)?;
                if name == ADMIN_ROLE {
                    let reason = format!("the role {ADMIN_ROLE} has all rights and cannot change");
                    return refuse(RejectionCode::Invalid, reason);
                }
                check_rules(rules)?;
                self.roles.insert(name.clone(), rules.clone());
            }
            AccessCommand::DeleteRole { name } => {
                if is_built_in(name) {
                    let reason = format!("the role {name} cannot be deleted");
                    return refuse(RejectionCode::Invalid, reason);
                }
                if let Some((user, _)) = self.users.iter().find(|(_, roles)| roles.contains(name)) {
                    let reason = format!("user {user} has the role {name}; take it away first");
                    return refuse(RejectionCode::Invalid, reason);
                }
                if self.roles.remove(name).is_none() {
                    return unknown("role", name);
                }
            }
            AccessCommand::SetUser { name, roles } => {
                check_name("user", name)?;
                let is_known = |role: &String| is_built_in(role) || self.roles.contains_key(role);
                if let Some(role) = roles.iter().find(|role| !is_known(role)) {
                    return unknown("role", role);
                }
                self.users.insert(name.clone(), roles.clone());
            }
            AccessCommand::DeleteUser { name } => {
                if self.users.remove(name).is_none() {
                    return unknown("user", name);
                }
                self.tokens.retain(|_, token| token.user != *name);
            }
            AccessCommand::AddToken { hash, token } => {
                if !self.users.contains_key(&token.user) {
                    return unknown("user", &token.user);
                }
                self.add_token(*hash, token)?;
            }
            AccessCommand::RevokeToken { id } => {
                let before = self.tokens.len();
                self.tokens.retain(|hash, _| hash.id() != *id);
                if self.tokens.len() == before {
                    return unknown("token", id);
                }
            }
        }
        let has_reserve = matches!(command, AccessCommand::RequireFromReserve { .. });
        self.check_sizes(before, if has_reserve { ACCESS_RESERVE } else { 0 })
    }

    /// Adds a token, unless it is there already: a repeated request must not change its dates.
    fn add_token(&mut self, hash: TokenHash, token: &TokenEntry) -> Result<(), CatalogRejection> {
        if token.label.len() > ACCESS_LABEL_BYTES_MAX {
            let reason = format!("a label has at most {ACCESS_LABEL_BYTES_MAX} bytes");
            return refuse(RejectionCode::Invalid, reason);
        }
        self.tokens.retain(|_, old| !old.has_expired(token.created_ms));
        if let Some(known) = self.tokens.get(&hash) {
            if known.user == token.user {
                return Ok(());
            }
            let reason = "this token belongs to another user; create a new one";
            return refuse(RejectionCode::Invalid, reason);
        }
        if self.tokens.keys().any(|known| known.id() == hash.id()) {
            return refuse(
                RejectionCode::Invalid,
                "another token has the same id; create a new one",
            );
        }
        self.tokens.insert(hash, token.clone());
        Ok(())
    }

    /// Returns the numbers of roles, users and tokens.
    fn sizes(&self) -> [usize; 3] {
        [self.roles.len(), self.users.len(), self.tokens.len()]
    }

    /// Refuses a number that has grown beyond its limit. One that the reserve has raised beyond it must not
    /// prevent other changes.
    fn check_sizes(&self, before: [usize; 3], reserve: usize) -> Result<(), CatalogRejection> {
        let limits = [("roles", ROLES_MAX), ("users", USERS_MAX), ("tokens", TOKENS_MAX)];
        for ((what, max), (count, before)) in
            limits.into_iter().zip(self.sizes().into_iter().zip(before))
        {
            if count > max + reserve && count > before {
                let reason = format!("a cluster has at most {max} {what}; delete some first");
                return refuse(RejectionCode::TooMany, reason);
            }
        }
        Ok(())
    }
}

fn unknown<T>(what: &str, name: &str) -> Result<T, CatalogRejection> {
    // Truncated, so that a rejection stays short whatever the client sent.
    let shown: String = name.chars().take(ACCESS_NAME_BYTES_MAX).collect();
    let reason = format!("there is no {what} {shown:?}; `tetrarch auth show` lists them");
    refuse(RejectionCode::UnknownName, reason)
}

fn check_name(what: &str, name: &str) -> Result<(), CatalogRejection> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-@".contains(&byte);
    if !name.is_empty() && name.len() <= ACCESS_NAME_BYTES_MAX && name.bytes().all(is_plain) {
        return Ok(());
    }
    refuse(
        RejectionCode::Invalid,
        format!(
            "the name of a {what} has 1 to {ACCESS_NAME_BYTES_MAX} letters, digits, `.`, `_`, `-` \
             and `@`"
        ),
    )
}

fn check_rules(rules: &[Rule]) -> Result<(), CatalogRejection> {
    if rules.len() > RULES_MAX {
        let reason = format!("a role has at most {RULES_MAX} rules; make two roles of it");
        return refuse(RejectionCode::TooMany, reason);
    }
    for rule in rules {
        let is_plain = |byte: u8| {
            byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"._-*".contains(&byte)
        };
        let name = &rule.namespace;
        let reason = if name.is_empty()
            || name.len() > NAMESPACE_NAME_BYTES_MAX
            || !name.bytes().all(is_plain)
        {
            "a rule names a namespace, such as `orders`, or several, such as `team-*`".to_owned()
        } else if rule.prefix.len() > ACCESS_PREFIX_BYTES_MAX {
            format!("the prefix of a rule has at most {ACCESS_PREFIX_BYTES_MAX} bytes")
        } else if rule.rights.is_empty() {
            "a rule gives at least one right".to_owned()
        } else {
            continue;
        };
        return refuse(RejectionCode::Invalid, reason);
    }
    Ok(())
}

#[cfg(test)]
mod tests;
