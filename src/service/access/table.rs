//! The users and tokens of one catalog, ready to be looked up.
//!
//! Promises: a token is found by its hash, so that comparing takes the same time for any wrong token. Only
//! the part that differs from the catalog before is built anew.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use tetrarch_placement::{AccessState, Grant, Proof, TokenEntry, TokenHash};
use tetrarch_runtime::CollectBTree;

use super::admission::{Admission, Identity};
use super::{Credentials, Unauthenticated, token_hash};

/// The users and tokens of one catalog. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct AccessTable {
    pub(super) is_required: bool,
    users: Arc<BTreeMap<String, Arc<Identity>>>,
    tokens: Arc<HashMap<TokenHash, Arc<Identity>>>,
}

impl AccessTable {
    /// Creates the table. `earlier` is another state with its table, which has what both have in common.
    pub(crate) fn of(access: &AccessState, earlier: Option<(&AccessState, &Self)>) -> Self {
        if !access.is_required {
            return Self::default();
        }
        let same_users = earlier.filter(|(state, _)| {
            state.is_required && state.roles == access.roles && state.users == access.users
        });
        let users = match same_users {
            Some((state, table)) if state.tokens == access.tokens => return table.clone(),
            Some((_, table)) => Arc::clone(&table.users),
            None => Arc::new(access.grants().map(user_entry).collect_btree()),
        };
        let token = |(hash, entry): (&TokenHash, &TokenEntry)| {
            let grant = Arc::clone(&users.get(&entry.user)?.grant);
            let (proof, ends_ms) = (Proof::Token(*hash), entry.expires_ms);
            Some((*hash, Arc::new(Identity { proof, grant, ends_ms })))
        };
        let tokens = Arc::new(access.tokens.iter().filter_map(token).collect());
        Self { is_required: true, users, tokens }
    }

    /// Returns whom a proof proves.
    pub(super) fn find(&self, proof: &Proof) -> Option<&Arc<Identity>> {
        match proof {
            Proof::None => None,
            Proof::Token(hash) => self.tokens.get(hash),
            Proof::Certificate(user) => self.users.get(user),
        }
    }

    pub(super) fn admit<'a>(
        &self,
        credentials: impl FnOnce() -> Credentials<'a>,
        now_ms: impl FnOnce() -> u64,
    ) -> Result<Admission, Unauthenticated> {
        if !self.is_required {
            return Ok(Admission::anybody());
        }
        let identity = match credentials() {
            Credentials::None => Err(Unauthenticated::Missing),
            Credentials::Token(token) => (self.tokens.get(&token_hash(token)))
                .filter(|identity| identity.ends_ms.is_none_or(|end| now_ms() < end))
                .ok_or(Unauthenticated::BadToken),
            Credentials::Granted(grant) => {
                let identity =
                    Identity { proof: Proof::None, grant: Arc::clone(grant), ends_ms: None };
                return Ok(Admission::of(Arc::new(identity)));
            }
            Credentials::Node => Err(Unauthenticated::NodeCertificate),
            Credentials::Certificate(user) => {
                self.users.get(user).ok_or(Unauthenticated::UnknownUser)
            }
        };
        identity.map(|identity| Admission::of(Arc::clone(identity)))
    }
}

fn user_entry(grant: Grant) -> (String, Arc<Identity>) {
    let (user, proof) = (grant.user.clone(), Proof::Certificate(grant.user.clone()));
    (user, Arc::new(Identity { proof, grant: Arc::new(grant), ends_ms: None }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Access;

    fn state() -> AccessState {
        let mut access = AccessState { is_required: true, ..AccessState::default() };
        access.users.insert("ann".to_owned(), ["admin".to_owned()].into());
        for (token, expires_ms) in [("ever", None), ("short", Some(10))] {
            let (user, label) = ("ann".to_owned(), String::new());
            let entry = TokenEntry { user, label, created_ms: 0, expires_ms };
            access.tokens.insert(token_hash(token.as_bytes()), entry);
        }
        access
    }

    #[test]
    fn tokens_expire_and_certificates_need_a_user() {
        let mut access = state();
        let table = AccessTable::of(&access, None);
        let user = |credentials, now| {
            let admitted = table.admit(|| credentials, || now);
            admitted.map(|admission| admission.access().user().map(str::to_owned))
        };
        let ann = Ok(Some("ann".to_owned()));
        assert_eq!(user(Credentials::Token(b"ever"), u64::MAX), ann);
        assert_eq!(user(Credentials::Token(b"short"), 9), ann);
        assert_eq!(user(Credentials::Token(b"short"), 10), Err(Unauthenticated::BadToken));
        assert_eq!(user(Credentials::Token(b""), 0), Err(Unauthenticated::BadToken));
        assert_eq!(user(Credentials::None, 0), Err(Unauthenticated::Missing));
        assert_eq!(user(Credentials::Certificate("ann"), 0), ann);
        assert_eq!(user(Credentials::Certificate("bob"), 0), Err(Unauthenticated::UnknownUser));
        access.is_required = false;
        let open = AccessTable::of(&access, None).admit(|| Credentials::Token(b"x"), || 0);
        assert_eq!(open.map(|admission| admission.access()), Ok(Access::Open));
    }

    #[test]
    fn only_what_has_changed_is_built_anew() {
        let (old, mut new) = (state(), state());
        let table = AccessTable::of(&old, None);
        let is_shared = |new: &AccessState| {
            let next = AccessTable::of(new, Some((&old, &table)));
            (Arc::ptr_eq(&next.users, &table.users), Arc::ptr_eq(&next.tokens, &table.tokens))
        };
        assert_eq!(is_shared(&new), (true, true));
        new.tokens.remove(&token_hash(b"ever"));
        assert_eq!(is_shared(&new), (true, false));
        new.users.insert("ann".to_owned(), [].into());
        assert_eq!(is_shared(&new), (false, false));
    }
}
