//! Tests of the changes of users, tokens and roles.

use bytes::Bytes;

use super::*;
use crate::{CATALOG_FORMAT, CatalogCommand, CatalogReply, Proof, Right};
use tetrarch_model::{ClusterId, Incarnation, NodeId};

fn founded() -> Catalog {
    founded_in(CATALOG_FORMAT)
}

fn founded_in(format: u64) -> Catalog {
    let mut catalog = Catalog::unfounded();
    let nodes = vec![(NodeId(1), "h:1".to_owned(), Incarnation(1))];
    let found = CatalogCommand::Found { cluster: ClusterId(1), nodes, groups: 1, replicas: 1 };
    drop(catalog.apply(&found));
    drop(catalog.apply(&CatalogCommand::Finalize { format }));
    catalog
}

fn token(user: &str, created_ms: u64, expires_ms: Option<u64>) -> TokenEntry {
    TokenEntry { user: user.to_owned(), label: String::new(), created_ms, expires_ms }
}

fn require(byte: u8) -> AccessCommand {
    AccessCommand::Require { hash: TokenHash([byte; 32]), token: token("root", 5, None) }
}

fn role(name: &str, namespace: &str) -> AccessCommand {
    let rights = [Right::Read].into();
    let rule = Rule { namespace: namespace.to_owned(), prefix: Bytes::new(), rights };
    AccessCommand::SetRole { name: name.to_owned(), rules: vec![rule] }
}

fn user(name: &str, roles: &[&str]) -> AccessCommand {
    let roles = roles.iter().map(|role| (*role).to_owned()).collect();
    AccessCommand::SetUser { name: name.to_owned(), roles }
}

/// Applies a command and returns why it was refused; asserts that a repetition changes nothing.
#[track_caller]
fn apply(catalog: &mut Catalog, command: AccessCommand) -> Option<String> {
    let command = CatalogCommand::Access(command);
    assert_eq!(CatalogCommand::decode(&command.encode()).unwrap(), command);
    let before = catalog.clone();
    let reply = catalog.apply(&command);
    assert_eq!(Catalog::decode(&catalog.encode()).unwrap(), *catalog);
    match reply {
        CatalogReply::Refused { reason, .. } => {
            assert_eq!(*catalog, before);
            Some(reason)
        }
        _ => None,
    }
}

#[track_caller]
fn refused(catalog: &mut Catalog, command: AccessCommand, part: &str) {
    let reason = apply(catalog, command).expect("it is refused");
    assert!(reason.contains(part), "{reason}");
}

#[test]
fn last_administrator_cannot_be_removed() {
    let mut catalog = founded();
    assert_eq!(apply(&mut catalog, require(1)), None);
    assert!(catalog.access.is_required && catalog.access.grant("root").unwrap().allows_cluster());
    let epoch = catalog.epoch;
    assert_eq!(apply(&mut catalog, require(1)), None);
    assert_eq!(catalog.epoch, epoch, "a repetition changes nothing");
    refused(&mut catalog, AccessCommand::DeleteUser { name: "root".into() }, "role admin");
    refused(&mut catalog, user("root", &[]), "role admin");
    assert_eq!(apply(&mut catalog, user("second", &[ADMIN_ROLE])), None);
    assert_eq!(apply(&mut catalog, AccessCommand::DeleteUser { name: "root".into() }), None);
    assert!(catalog.access.tokens.is_empty(), "the tokens of a deleted user are revoked");
    assert_eq!(apply(&mut catalog, AccessCommand::Open), None);
    assert_eq!(apply(&mut catalog, user("second", &[])), None);
}

#[test]
fn an_expired_token_can_be_added_again() {
    let mut catalog = founded();
    assert_eq!(apply(&mut catalog, require(1)), None);
    let add = |created_ms, expires_ms| {
        let token = token("root", created_ms, Some(expires_ms));
        AccessCommand::AddToken { hash: TokenHash([2; 32]), token }
    };
    assert_eq!(apply(&mut catalog, add(10, 20)), None);
    assert_eq!(apply(&mut catalog, add(15, 40)), None);
    let end = |catalog: &Catalog| catalog.access.tokens[&TokenHash([2; 32])].expires_ms;
    assert_eq!(end(&catalog), Some(20), "a repetition does not prolong it");
    assert_eq!(apply(&mut catalog, add(30, 40)), None);
    assert_eq!(end(&catalog), Some(40));
}

#[test]
fn access_control_needs_a_finalized_upgrade() {
    let mut catalog = founded();
    (catalog.placement, catalog.finalized_format) = (None, 2);
    catalog.own_members_from = None;
    catalog.history_times = crate::HistoryTimes::default();
    refused(&mut catalog, require(1), "release 0.1.0");
}

#[test]
fn roles_and_users_refer_to_what_exists() {
    let mut catalog = founded();
    refused(&mut catalog, user("ann", &["reader"]), "no role");
    assert_eq!(apply(&mut catalog, role("reader", "orders")), None);
    assert_eq!(apply(&mut catalog, user("ann", &["reader"])), None);
    refused(&mut catalog, AccessCommand::DeleteRole { name: "reader".into() }, "user ann");
    refused(&mut catalog, AccessCommand::DeleteRole { name: "other".into() }, "no role");
    refused(&mut catalog, AccessCommand::DeleteRole { name: "admin".into() }, "cannot be deleted");
    refused(&mut catalog, role(ADMIN_ROLE, "orders"), "cannot change");
    refused(&mut catalog, role("a b", "orders"), "letters");
    refused(&mut catalog, role("r", "Orders"), "names a namespace");
    let grant = catalog.access.grant("ann").unwrap();
    assert!(grant.allows_key(Right::Read, "orders", b"k"));
    assert!(!grant.allows_key(Right::Write, "orders", b"k"));
}

#[test]
fn tokens_are_revoked_by_id_and_expire() {
    let mut catalog = founded();
    assert_eq!(apply(&mut catalog, user("ann", &[])), None);
    let add = |byte: u8, token| AccessCommand::AddToken { hash: TokenHash([byte; 32]), token };
    assert_eq!(apply(&mut catalog, add(1, token("ann", 10, Some(20)))), None);
    assert_eq!(apply(&mut catalog, add(2, token("ann", 15, None))), None);
    assert_eq!(catalog.access.tokens.len(), 2);
    assert_eq!(apply(&mut catalog, add(3, token("ann", 20, None))), None);
    assert_eq!(catalog.access.tokens.len(), 2, "the first one has expired");
    refused(&mut catalog, add(4, token("bob", 20, None)), "no user");
    let revoke = || AccessCommand::RevokeToken { id: TokenHash([2; 32]).id() };
    assert_eq!(apply(&mut catalog, revoke()), None);
    refused(&mut catalog, revoke(), "no token");
    assert_eq!(catalog.access.tokens.len(), 1);
}

#[test]
fn the_way_back_is_exempt_from_the_limits_of_tokens_and_users() {
    let mut catalog = founded();
    assert_eq!(apply(&mut catalog, require(255)), None);
    for number in 1..TOKENS_MAX {
        let mut hash = [0; 32];
        hash[..4].copy_from_slice(&u32::try_from(number).unwrap().to_be_bytes());
        catalog.access.tokens.insert(TokenHash(hash), token("root", 5, None));
    }
    catalog.access.users.extend((1..USERS_MAX).map(|n| (format!("u{n}"), BTreeSet::new())));
    refused(&mut catalog, require(1), "at most 4096 tokens");
    for byte in [1, 2] {
        let (hash, token) = (TokenHash([byte; 32]), token("admin", 5, None));
        assert_eq!(apply(&mut catalog, AccessCommand::RequireFromReserve { hash, token }), None);
    }
    assert_eq!(catalog.access.sizes(), [0, USERS_MAX + 1, TOKENS_MAX + 2]);
    let id = TokenHash([255; 32]).id();
    assert_eq!(apply(&mut catalog, AccessCommand::RevokeToken { id }), None);
    refused(&mut catalog, require(3), "at most 4096 tokens");
    refused(&mut catalog, user("more", &[]), "at most 1024 users");
}

#[test]
fn a_change_that_follows_a_revocation_in_the_log_is_refused() {
    let mut catalog = founded();
    let is_made = |catalog: &mut Catalog, by: Proof, name: &str| {
        let command = Box::new(CatalogCommand::Access(user(name, &[])));
        let command = CatalogCommand::Authorized { by, command };
        let reply = catalog.apply(&CatalogCommand::decode(&command.encode()).unwrap());
        let is_made = catalog.access.users.contains_key(name);
        let is_refused =
            matches!(reply, CatalogReply::Refused { code: RejectionCode::NotAllowed, .. });
        assert_ne!(is_made, is_refused, "{reply:?}");
        is_made
    };
    let (first, root) = (TokenHash([1; 32]), "root".to_owned());
    assert!(is_made(&mut catalog, Proof::None, "a"));
    assert_eq!(apply(&mut catalog, require(1)), None);
    assert!(!is_made(&mut catalog, Proof::None, "b"));
    assert!(is_made(&mut catalog, Proof::Token(first), "c"));
    assert_eq!(apply(&mut catalog, AccessCommand::RevokeToken { id: first.id() }), None);
    assert!(!is_made(&mut catalog, Proof::Token(first), "d"));
    assert!(is_made(&mut catalog, Proof::Certificate(root), "e"));
    assert!(!is_made(&mut catalog, Proof::Certificate("a".to_owned()), "f"));
}

#[test]
fn users_share_the_rules_of_their_roles() {
    let mut catalog = founded();
    for command in [role("clerk", "orders"), user("ann", &["clerk"]), user("bob", &["clerk"])] {
        assert_eq!(apply(&mut catalog, command), None);
    }
    let grants: Vec<_> = catalog.access.grants().collect();
    let rule = |user: usize| grants[user].rules().iter().next().unwrap();
    assert!(std::ptr::eq(rule(0), rule(1)));
    assert_eq!(grants[0], catalog.access.grant("ann").unwrap());

    assert!(user("ann", &["admin", "clerk"]).only_adds_to(&catalog.access));
    assert!(!user("ann", &["clerk"]).only_adds_to(&catalog.access), "it may be a repetition");
    assert!(!role("clerk", "logs").only_adds_to(&catalog.access));
    assert_eq!(apply(&mut catalog, user("ann", &["admin", "clerk"])), None);
    let wider = catalog.access.grant("ann").unwrap();
    assert!(wider.includes(&grants[0]) && !grants[0].includes(&wider));
    assert!(!wider.includes(&grants[1]), "another user");
}

#[test]
fn user_differs_from_a_deleted_one_of_the_same_name() {
    let mut catalog = founded();
    let identity = |catalog: &Catalog| {
        let stored = Catalog::decode(&catalog.encode()).unwrap();
        stored.access.grant("bob").unwrap().identity()
    };
    assert_eq!(apply(&mut catalog, user("bob", &[])), None);
    let first = identity(&catalog);
    assert_eq!(apply(&mut catalog, user("bob", &["admin"])), None);
    assert_eq!(identity(&catalog), first, "a change of roles keeps the user");
    drop(catalog.apply(&CatalogCommand::Access(AccessCommand::DeleteUser { name: "bob".into() })));
    assert!(catalog.access.created.is_empty());
    assert_eq!(apply(&mut catalog, user("bob", &[])), None);
    assert_ne!(identity(&catalog), first);
}

#[test]
fn built_in_roles_need_the_upgrade_and_yield_to_stored_ones() {
    let mut catalog = founded_in(3);
    refused(&mut catalog, user("ann", &["backup"]), "there is no role");
    assert_eq!(apply(&mut catalog, role("backup", "orders")), None);
    assert_eq!(apply(&mut catalog, user("ann", &["backup"])), None);
    let stored = catalog.access.grant("ann").unwrap();
    drop(catalog.apply(&CatalogCommand::Finalize { format: CATALOG_FORMAT }));
    assert_eq!(catalog.access.grant("ann").unwrap(), stored, "the upgrade adds no permission");
    assert!(!stored.allows_backup());
    let delete = || AccessCommand::DeleteRole { name: "backup".to_owned() };
    refused(&mut catalog, delete(), "user ann has the role");

    let mut catalog = founded();
    refused(&mut catalog, delete(), "cannot be deleted");
    assert_eq!(apply(&mut catalog, user("ann", &["backup", "monitor"])), None);
    let built_in = catalog.access.grant("ann").unwrap();
    assert!(built_in.allows_backup() && !built_in.allows_cluster());
    // The same rule, but no backups: that is a revocation.
    assert!(!role("backup", "*").only_adds_to(&catalog.access));
    assert_eq!(apply(&mut catalog, role("backup", "*")), None);
    assert!(!catalog.access.grant("ann").unwrap().includes(&built_in));
}
