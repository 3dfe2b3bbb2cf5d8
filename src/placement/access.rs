//! Who may do what: users, their tokens and roles, as a part of the catalog.
//!
//! Promises: a token is stored as its hash only. A rule names rights, a pattern of namespaces and a
//! prefix of keys; what no rule allows is forbidden. Everything here is pure: whether a token has
//! expired is decided by the caller's time.

mod built_in;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use data_encoding::HEXLOWER;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use tetrarch_model::end_of_prefix;

pub use built_in::BuiltInRole;

/// The role that every cluster has: all rights everywhere. It cannot be changed.
pub const ADMIN_ROLE: &str = "admin";

/// Users, tokens and roles.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessState {
    /// Whether requests need a token or a certificate.
    pub is_required: bool,
    /// The rules of each role that is no [`BuiltInRole`].
    pub roles: BTreeMap<String, Vec<Rule>>,
    /// The roles of each user.
    pub users: BTreeMap<String, BTreeSet<String>>,
    /// The tokens, by their hashes.
    pub tokens: BTreeMap<TokenHash, TokenEntry>,
    /// The epoch at which each user was created, if the catalog had format 3 then. It tells a user from
    /// a deleted one of the same name.
    #[serde(skip)]
    pub created: BTreeMap<String, u64>,
}

/// The SHA-256 of a token.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TokenHash(pub [u8; 32]);

/// Returns the hash under which the catalog knows a token.
pub fn token_hash(token: &[u8]) -> TokenHash {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest(&SHA256, token).as_ref());
    TokenHash(hash)
}

/// How many bytes of a hash name its token.
const TOKEN_ID_BYTES: usize = 6;

impl TokenHash {
    /// Returns whether a text has the form of an [id](Self::id).
    pub fn is_id(text: &str) -> bool {
        let is_digit = |byte: u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        text.len() == 2 * TOKEN_ID_BYTES && text.bytes().all(is_digit)
    }

    /// Returns the name of the token in lists and commands. It says nothing about the token.
    pub fn id(&self) -> String {
        let (id, _) = self.0.split_at(TOKEN_ID_BYTES);
        HEXLOWER.encode(id)
    }
}

impl fmt::Debug for TokenHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TokenHash({})", self.id())
    }
}

/// What the catalog knows of a token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenEntry {
    /// The user whom it proves.
    pub user: String,
    /// What it is for, in the words of its creator.
    pub label: String,
    /// When it was created, in milliseconds since 1970.
    pub created_ms: u64,
    /// When it ends, in milliseconds since 1970; `None` for never.
    pub expires_ms: Option<u64>,
}

impl TokenEntry {
    /// Returns whether the token has ended.
    pub fn has_expired(&self, now_ms: u64) -> bool {
        self.expires_ms.is_some_and(|end| end <= now_ms)
    }
}

/// What a role allows in some namespaces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    /// The name of a namespace. Each `*` in it stands for any characters.
    pub namespace: String,
    /// The beginning of the keys; empty for all keys.
    pub prefix: Bytes,
    /// What is allowed.
    pub rights: BTreeSet<Right>,
}

/// A right. New rights go to the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Right {
    /// Read keys and scan them.
    Read,
    /// Set keys.
    Write,
    /// Delete keys.
    Delete,
    /// Follow changes.
    Watch,
    /// Acquire and release locks.
    Lock,
    /// Create, change, switch and delete namespaces. For all namespaces: also nodes, settings, users
    /// and roles.
    Admin,
}

impl Right {
    /// All rights.
    pub const ALL: [Self; 6] =
        [Self::Read, Self::Write, Self::Delete, Self::Watch, Self::Lock, Self::Admin];

    /// Returns the name of the right.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Delete => "delete",
            Self::Watch => "watch",
            Self::Lock => "lock",
            Self::Admin => "admin",
        }
    }

    /// Returns the right with this name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|right| right.name() == name)
    }
}

impl Rule {
    fn is_for(&self, right: Right, namespace: &str) -> bool {
        self.rights.contains(&right) && matches_pattern(&self.namespace, namespace)
    }
}

/// Returns whether a name matches a pattern in which each `*` stands for any characters.
pub fn matches_pattern(pattern: &str, name: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else { return pattern == name };
    let Some(mut name) = name.strip_prefix(first) else { return false };
    let mut parts = rest.split('*');
    let last = parts.next_back().unwrap_or_default();
    for part in parts {
        let Some((_, after)) = name.split_once(part) else { return false };
        name = after;
    }
    name.ends_with(last)
}

/// A role with its rules.
#[derive(Debug, PartialEq, Eq)]
struct Role {
    name: String,
    rules: Vec<Rule>,
    built_in: Option<BuiltInRole>,
}

/// The rules of the roles of a user, in the order of their names. Users share the roles that they have in
/// common.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rules(Vec<Arc<Role>>);

impl Rules {
    /// Returns all rules.
    pub fn iter(&self) -> impl Iterator<Item = &Rule> {
        self.0.iter().flat_map(|role| &role.rules)
    }
}

/// Everything that one user may do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The user's name.
    pub user: String,
    created: Option<u64>,
    rules: Rules,
}

/// What precedes the name in the certificate of an etcd client. No user has a colon in its name.
const ETCD_CLIENT: &str = "etcd-ca:";

impl Grant {
    /// Returns what a certificate from the CA of etcd's clients allows: the use of all keys of one namespace.
    pub fn of_etcd_client(name: &str, namespace: &str) -> Self {
        let rights = [Right::Read, Right::Write, Right::Delete, Right::Watch, Right::Lock].into();
        let rules = vec![Rule { namespace: namespace.to_owned(), prefix: Bytes::new(), rights }];
        let role = Arc::new(Role { name: ETCD_CLIENT.to_owned(), rules, built_in: None });
        Self { user: format!("{ETCD_CLIENT}{name}"), created: None, rules: Rules(vec![role]) }
    }

    /// Returns a name that no earlier or later user has. The clients of etcd's CA share one, and so their leases.
    pub fn identity(&self) -> String {
        match self.created {
            None if self.user.starts_with(ETCD_CLIENT) => ETCD_CLIENT.to_owned(),
            Some(epoch) => format!("{}\0{epoch}", self.user),
            None => self.user.clone(),
        }
    }

    /// Returns whether the user has this right for a key.
    pub fn allows_key(&self, right: Right, namespace: &str, key: &[u8]) -> bool {
        let mut rules = self.rules.iter().filter(|rule| rule.is_for(right, namespace));
        rules.any(|rule| key.starts_with(&rule.prefix))
    }

    /// Returns whether the user has this right for all keys from `from` to before `to`; `None` means
    /// that the range has no end.
    pub fn allows_range(
        &self,
        right: Right,
        namespace: &str,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> bool {
        let mut rules = self.rules.iter().filter(|rule| rule.is_for(right, namespace));
        rules.any(|rule| {
            rule.prefix.is_empty()
                || from.starts_with(&rule.prefix)
                    && match (to, end_of_prefix(&rule.prefix)) {
                        (Some(to), Some(end)) => end >= to,
                        (_, None) => true,
                        (None, Some(_)) => false,
                    }
        })
    }

    /// Returns whether the user has this right for all keys of a namespace.
    pub fn allows_namespace(&self, right: Right, namespace: &str) -> bool {
        let mut rules = self.rules.iter().filter(|rule| rule.is_for(right, namespace));
        rules.any(|rule| rule.prefix.is_empty())
    }

    /// Returns whether the user has this right for some keys of a namespace.
    pub fn allows_some_keys(&self, right: Right, namespace: &str) -> bool {
        self.rules.iter().any(|rule| rule.is_for(right, namespace))
    }

    /// Returns whether the user has any right in a namespace, and so may know that it exists.
    pub fn knows_namespace(&self, namespace: &str) -> bool {
        self.rules.iter().any(|rule| matches_pattern(&rule.namespace, namespace))
    }

    /// Returns whether the user may administer the cluster.
    pub fn allows_cluster(&self) -> bool {
        let is_all = |rule: &Rule| rule.namespace == "*" && rule.prefix.is_empty();
        self.rules.iter().any(|rule| is_all(rule) && rule.rights.contains(&Right::Admin))
    }

    /// Returns whether the user may create backups.
    pub fn allows_backup(&self) -> bool {
        let is_backup = |role: &Arc<Role>| role.built_in == Some(BuiltInRole::Backup);
        self.allows_cluster() || self.rules.0.iter().any(is_backup)
    }

    /// Returns the rules, for people.
    pub fn rules(&self) -> &Rules {
        &self.rules
    }

    /// Returns whether this is the same user as in an earlier grant, with every role and rule of that one.
    pub fn includes(&self, earlier: &Self) -> bool {
        let roles = &self.rules.0;
        let is_kept = |old: &Arc<Role>| {
            let found = roles.binary_search_by(|role| role.name.cmp(&old.name));
            let role = found.ok().and_then(|at| roles.get(at));
            let role = role.filter(|role| role.built_in == old.built_in);
            role.is_some_and(|role| old.rules.iter().all(|rule| role.rules.contains(rule)))
        };
        self.user == earlier.user && earlier.rules.0.iter().all(is_kept)
    }
}

impl AccessState {
    /// Returns what a user may do; `None` if there is no such user.
    pub fn grant(&self, user: &str) -> Option<Grant> {
        let roles = self.users.get(user)?.iter().map(|role| self.role(role));
        let created = self.created.get(user).copied();
        Some(Grant { user: user.to_owned(), created, rules: Rules(roles.collect()) })
    }

    /// Returns what each user may do. The rules of a role are in memory once, however many users have it.
    pub fn grants(&self) -> impl Iterator<Item = Grant> {
        let mut shared: BTreeMap<&str, Arc<Role>> = BTreeMap::new();
        self.users.iter().map(move |(user, names)| {
            let mut roles = Vec::with_capacity(names.len());
            for name in names {
                roles.push(Arc::clone(shared.entry(name).or_insert_with(|| self.role(name))));
            }
            Grant {
                user: user.clone(),
                created: self.created.get(user).copied(),
                rules: Rules(roles),
            }
        })
    }

    fn role(&self, name: &str) -> Arc<Role> {
        let built_in = self.built_in(name);
        let rules = match built_in {
            Some(role) => vec![role.rule()],
            None => self.roles.get(name).cloned().unwrap_or_default(),
        };
        Arc::new(Role { name: name.to_owned(), rules, built_in })
    }

    /// Returns the built-in role that a name stands for in this cluster.
    pub(super) fn built_in(&self, name: &str) -> Option<BuiltInRole> {
        BuiltInRole::named(name).filter(|_| !self.roles.contains_key(name))
    }

    /// Returns whether a user has [`ADMIN_ROLE`].
    pub(super) fn has_admin(&self) -> bool {
        self.users.values().any(|roles| roles.contains(ADMIN_ROLE))
    }
}

#[cfg(test)]
mod tests;
