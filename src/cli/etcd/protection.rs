//! Compares who can read the keys before and after a copy.

use tetrarch_placement::{ADMIN_ROLE, matches_pattern};
use tetrarch_wire::{AuthRule, AuthView};

/// How an etcd protects its keys.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Protection {
    pub(super) has_tls: bool,
    pub(super) needs_credentials: bool,
    pub(super) has_roles: bool,
}

/// How the cluster does.
#[derive(Debug)]
pub(super) struct ClusterProtection {
    pub(super) has_tls: bool,
    pub(super) auth: AuthView,
}

fn more_open(is_so: bool, reason: &str) -> Option<String> {
    is_so.then(|| format!("THE TARGET IS MORE OPEN THAN THE SOURCE: {reason}"))
}

impl ClusterProtection {
    /// Returns the warnings for a copy from an etcd into a namespace.
    pub(super) fn as_target(&self, etcd: Protection, name: &str) -> Vec<String> {
        let (is_required, readers) = (self.auth.required, self.wildcard_readers(name));
        let wide = format!(
            "a role for several namespaces lets these users read {name}: {}; check them with `tetrarch auth`",
            readers.join(", ")
        );
        let roles = "etcd's users and roles are not copied, and a certificate from etcd-trusted-ca can use all keys: \
            to restrict clients, create their users with `tetrarch auth` instead";
        let warnings = [
            more_open(etcd.needs_credentials && is_required && !readers.is_empty(), &wide),
            more_open(
                etcd.has_tls && !self.has_tls,
                "etcd uses TLS, but the cluster is reached without it; see docs/guides/security.md",
            ),
            etcd.has_roles.then(|| roles.to_owned()),
        ];
        warnings.into_iter().flatten().collect()
    }

    /// Returns the warning for a copy to an etcd.
    pub(super) fn as_source(&self, etcd: Protection) -> Option<String> {
        let plain = "the cluster uses TLS, but etcd does not; start it with --cert-file";
        more_open(self.has_tls && !etcd.has_tls, plain)
    }

    /// Returns the users, except administrators, who can read a namespace by a rule that does not name it.
    fn wildcard_readers(&self, name: &str) -> Vec<&str> {
        let reads = |rule: &AuthRule| {
            rule.namespace != name
                && matches_pattern(&rule.namespace, name)
                && rule.rights.iter().any(|right| right == "read" || right == "watch")
        };
        let roles: Vec<_> =
            self.auth.roles.iter().filter(|role| role.rules.iter().any(reads)).collect();
        let users = self.auth.users.iter().filter(|user| {
            user.roles.iter().all(|role| role != ADMIN_ROLE)
                && roles.iter().any(|it| user.roles.contains(&it.role))
        });
        users.map(|user| user.user.as_str()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_loss_of_protection_is_reported() {
        let cluster = |has_tls, required: bool, namespace: &str| {
            let auth = serde_json::json!({
                "required": required, "tokens": [], "users": [{"user": "ann", "roles": ["r"]}],
                "roles": [{"role": "r", "rules": [{"namespace": namespace, "rights": ["read"]}]}],
            });
            ClusterProtection { has_tls, auth: serde_json::from_value(auth).unwrap() }
        };
        let (open, closed) = (
            Protection::default(),
            Protection { has_tls: true, needs_credentials: true, has_roles: false },
        );
        assert!(cluster(false, false, "*").as_target(open, "n").is_empty());
        assert!(cluster(true, true, "n").as_target(closed, "n").is_empty());
        for (cluster, text) in
            [(cluster(false, true, "n"), "TLS"), (cluster(true, true, "*"), ": ann;")]
        {
            assert!(
                matches!(&cluster.as_target(closed, "n")[..], [only] if only.contains(text)),
                "{text}"
            );
        }
        assert_eq!(
            [open, closed].map(|etcd| cluster(true, true, "n").as_source(etcd).is_some()),
            [true, false]
        );
    }
}
