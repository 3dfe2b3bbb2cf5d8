//! Warnings about changes of access that are valid, and hardly what their sender means.
//!
//! Why it exists: a node and the command line give the same warnings. Promises: a warning is ASCII, and
//! quotes nothing that a client has sent.

use super::{AuthView, RoleChange};

/// The response header with a warning about a change that was made. It may occur several times.
pub const KV_WARNING: &str = "kv-warning";

/// The warning about a token whose time to live is zero.
pub const ZERO_TTL_WARNING: &str = "the ttl is 0, so the token has expired already; leave the ttl out for a token that never expires";

/// Returns the warning about the name of a user or role.
pub fn name_warning(name: &str) -> Option<&'static str> {
    matches!(name, "." | "..").then_some(
        "most HTTP clients remove `.` and `..` from a path, so they cannot change or delete this name",
    )
}

impl RoleChange {
    /// Returns the warnings about the rules.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for (number, rule) in (1..).zip(&self.rules) {
            let prefix = rule.prefix.as_deref().unwrap_or_default();
            if prefix.contains('*') {
                warnings.push(format!(
                    "rule {number}: a `*` in a prefix is not a wildcard; a prefix without it allows all keys that \
                     start with the prefix"
                ));
            }
            let has_prefix =
                !prefix.is_empty() || rule.prefix64.as_ref().is_some_and(|p| !p.is_empty());
            // Who gives all rights for some keys does not ask for `admin` in particular.
            let has = |name: &str| rule.rights.iter().any(|right| right == name);
            let is_all = ["read", "write", "delete", "watch", "lock"].into_iter().all(has);
            if has_prefix && has("admin") && !is_all {
                warnings.push(format!(
                    "rule {number}: `admin` allows nothing in a rule with a prefix, since it is a permission for \
                     whole namespaces"
                ));
            }
        }
        warnings
    }
}

impl AuthView {
    /// Returns the warning about revoking the token with this id.
    pub fn revocation_warning(&self, id: &str) -> Option<&'static str> {
        let is_admin_role = |name: &String| {
            let rules = self.roles.iter().filter(|role| role.role == *name).flat_map(|r| &r.rules);
            let mut whole = rules.filter(|rule| rule.prefix.is_none() && rule.prefix64.is_none());
            name == "admin"
                || whole
                    .any(|rule| rule.namespace == "*" && rule.rights.iter().any(|r| r == "admin"))
        };
        let admins = self.users.iter().filter(|user| user.roles.iter().any(is_admin_role));
        let admins: Vec<&String> = admins.map(|user| &user.user).collect();
        let mut tokens = self.tokens.iter().filter(|token| admins.contains(&&token.user));
        let is_last = tokens.next().is_some_and(|token| token.id == id) && tokens.next().is_none();
        (self.required && is_last).then_some(
            "this was the last token of an administrator: without a certificate of one, only a restart of a \
             node with --admin-token-file gives access again",
        )
    }
}
