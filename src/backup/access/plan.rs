//! Decides which users and roles of a backup a restore creates.
//!
//! Promises: no user or role of the cluster changes. No new user gets a role that differs from the one in the
//! backup. With a selection of namespaces, a new role has in each restored namespace the rights that it had in
//! the original, and none elsewhere.

use std::collections::BTreeSet;

use serde::Serialize;

use super::SavedAccess;
use crate::manifest::Selection;
use tetrarch_client::{Client, ClientError};
use tetrarch_placement::access::matches_pattern;
use tetrarch_placement::limits::{ROLES_MAX, RULES_MAX, USERS_MAX};
use tetrarch_placement::{ADMIN_ROLE, Right};
use tetrarch_runtime::boxed;
use tetrarch_wire::{AuthRole, AuthRule, AuthUser, RoleChange, UserChange};

/// What a restore does with the users and roles of a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessPlan {
    /// The roles to create.
    pub roles: Vec<AuthRole>,
    /// The users to create.
    pub users: Vec<AuthUser>,
    /// What the cluster will not have as the backup has it.
    pub left_out: Vec<LeftOut>,
}

/// A user or role that is not restored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct LeftOut {
    /// `user` or `role`.
    pub kind: &'static str,
    /// Its name.
    pub name: String,
    /// Why, and what to do.
    pub reason: String,
}

impl AccessPlan {
    /// Compares the users and roles of a backup with those that a cluster has at present.
    ///
    /// # Errors
    ///
    /// When the cluster has no capacity for them.
    pub fn new(
        saved: &SavedAccess,
        present: &SavedAccess,
        selection: &Selection,
    ) -> Result<Self, AccessError> {
        let mut plan = Self::default();
        let replaced = |it: &&AuthRole| saved.uses_built_in(&it.role) && selection.is_empty();
        for AuthRole { role, .. } in present.roles.iter().filter(replaced) {
            let reason = "it is built in, but the cluster has a role of its own with this name";
            plan.leave_out("role", role, reason.to_owned());
        }
        let mut relevant = BTreeSet::new();
        for AuthRole { role, rules } in &saved.roles {
            let rules = if selection.is_empty() { rules.clone() } else { narrow(rules, selection) };
            if selection.is_empty() || !rules.is_empty() {
                relevant.insert(role.as_str());
                plan.add_role(AuthRole { role: role.clone(), rules }, present);
            }
        }
        for AuthUser { user, roles } in &saved.users {
            let is_kept = |role: &&String| selection.is_empty() || relevant.contains(role.as_str());
            let kept: Vec<String> = roles.iter().filter(is_kept).cloned().collect();
            let exists = present.users.iter().any(|known| known.user == *user);
            if selection.is_empty() || !roles.iter().any(|role| role == ADMIN_ROLE) {
                if selection.is_empty() || !kept.is_empty() {
                    plan.add_user(AuthUser { user: user.clone(), roles: kept }, present);
                }
            } else if !exists {
                let reason = "the role admin reaches beyond the namespaces of --ns; create the user \
                    with `tetrarch auth set-user`";
                plan.leave_out("user", user, reason.to_owned());
            }
        }
        for (what, new, old, max) in [
            ("roles", plan.roles.len(), present.roles.len(), ROLES_MAX),
            ("users", plan.users.len(), present.users.len(), USERS_MAX),
        ] {
            if new > 0 && new + old > max {
                return Err(AccessError::TooMany { what, max });
            }
        }
        Ok(plan)
    }

    fn add_role(&mut self, wanted: AuthRole, present: &SavedAccess) {
        let reason = match present.roles.iter().find(|known| known.role == wanted.role) {
            Some(known) if have_same_items(&known.rules, &wanted.rules) => return,
            Some(_) => {
                "the cluster has it with other rules, which stay; change them with `tetrarch auth \
                set-role`"
                    .to_owned()
            }
            None if present.uses_built_in(&wanted.role) => {
                "users of the cluster have the built-in role of this name; create it under another \
                 name with `tetrarch auth set-role`"
                    .to_owned()
            }
            None if wanted.rules.len() > RULES_MAX => format!(
                "it would need more than {RULES_MAX} rules for the namespaces of --ns; create it with \
                 `tetrarch auth set-role`"
            ),
            None => return self.roles.push(wanted),
        };
        self.leave_out("role", &wanted.role, reason);
    }

    fn add_user(&mut self, wanted: AuthUser, present: &SavedAccess) {
        let is_left_out = |role: &&String| {
            self.left_out.iter().any(|left| left.kind == "role" && left.name == **role)
        };
        let known = present.users.iter().find(|known| known.user == wanted.user);
        let reason = match (known, wanted.roles.iter().find(is_left_out)) {
            (Some(known), _) if have_same_items(&known.roles, &wanted.roles) => return,
            (Some(_), _) => format!(
                "the cluster has it with other roles than [{}], which stay; change them with `tetrarch \
                 auth set-user`",
                wanted.roles.join(", ")
            ),
            (None, Some(role)) => format!(
                "its role {role} is not restored; create the user with `tetrarch auth set-user`"
            ),
            (None, None) => return self.users.push(wanted),
        };
        self.leave_out("user", &wanted.user, reason);
    }

    fn leave_out(&mut self, kind: &'static str, name: &str, reason: String) {
        self.left_out.push(LeftOut { kind, name: name.to_owned(), reason });
    }
}

impl SavedAccess {
    /// Returns whether a user has this role although it is not stored.
    fn uses_built_in(&self, role: &str) -> bool {
        self.roles.iter().all(|stored| stored.role != role)
            && self.users.iter().flat_map(|user| &user.roles).any(|name| name == role)
    }
}

fn have_same_items<T: PartialEq>(one: &[T], other: &[T]) -> bool {
    one.iter().all(|item| other.contains(item)) && other.iter().all(|item| one.contains(item))
}

/// Returns the rules for the selected namespaces under their new names. They have no patterns: a pattern may
/// miss a new name, or match one whose original it did not match.
fn narrow(rules: &[AuthRule], selection: &Selection) -> Vec<AuthRule> {
    let mut narrowed: Vec<AuthRule> = Vec::new();
    for (old, new) in selection {
        for rule in rules.iter().filter(|rule| matches_pattern(&rule.namespace, old)) {
            let rule = AuthRule { namespace: new.clone(), ..rule.clone() };
            let has_same_keys = |known: &&mut AuthRule| {
                (&known.namespace, &known.prefix, &known.prefix64)
                    == (&rule.namespace, &rule.prefix, &rule.prefix64)
            };
            match narrowed.iter_mut().find(has_same_keys) {
                Some(known) => {
                    known.rights.extend(rule.rights);
                    // The cluster lists rights in this order.
                    known.rights.sort_by_key(|name| Right::from_name(name));
                    known.rights.dedup();
                }
                None => narrowed.push(rule),
            }
        }
    }
    narrowed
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

impl AccessPlan {
    /// Creates the roles, and then the users.
    ///
    /// # Errors
    ///
    /// When the cluster does not confirm one. The next plan has what is still missing.
    #[boxed]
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
