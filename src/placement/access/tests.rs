//! Tests of patterns, prefixes and grants.

use proptest::prelude::*;

use super::*;

fn rule(namespace: &str, prefix: &str, rights: &[Right]) -> Rule {
    let prefix = Bytes::copy_from_slice(prefix.as_bytes());
    Rule { namespace: namespace.to_owned(), prefix, rights: rights.iter().copied().collect() }
}

fn grant(rules: Vec<Rule>) -> Grant {
    Grant {
        user: "u".to_owned(),
        created: None,
        rules: Rules(vec![Arc::new(Role { built_in: None, name: "role".to_owned(), rules })]),
    }
}

#[test]
fn a_star_stands_for_any_characters() {
    for (pattern, name, matches) in [
        ("orders", "orders", true),
        ("orders", "orders2", false),
        ("*", "orders", true),
        ("team-*", "team-", true),
        ("team-*", "team", false),
        ("*-prod", "a-prod", true),
        ("*-prod", "a-prod2", false),
        ("a*b*c", "abc", true),
        ("a*b*c", "axxbyyc", true),
        ("a*b*c", "acb", false),
        ("a*a", "a", false),
        ("a*b*b", "ab", false),
        ("", "", true),
    ] {
        assert_eq!(matches_pattern(pattern, name), matches, "{pattern} {name}");
    }
}

#[test]
fn a_grant_allows_what_one_of_its_rules_allows() {
    let grant = grant(vec![
        rule("orders", "eu/", &[Right::Read, Right::Write]),
        rule("logs-*", "", &[Right::Read]),
    ]);
    assert!(grant.allows_key(Right::Read, "orders", b"eu/1"));
    assert!(!grant.allows_key(Right::Read, "orders", b"us/1"));
    assert!(!grant.allows_key(Right::Delete, "orders", b"eu/1"));
    assert!(!grant.allows_key(Right::Read, "other", b"eu/1"));
    assert!(grant.allows_range(Right::Read, "orders", b"eu/", Some(b"eu0")));
    assert!(grant.allows_range(Right::Read, "orders", b"eu/5", Some(b"eu/6")));
    for (from, to) in [
        (&b"eu/"[..], None),
        (b"eu/", Some(&b"eu1"[..])),
        (b"", Some(b"eu0")),
        (b"eu", Some(b"eu0")),
    ] {
        assert!(!grant.allows_range(Right::Read, "orders", from, to), "{from:?} {to:?}");
    }
    assert!(grant.allows_range(Right::Read, "logs-1", b"", None));
    assert!(grant.allows_namespace(Right::Read, "logs-1"));
    assert!(!grant.allows_namespace(Right::Read, "orders"));
    assert!(grant.knows_namespace("orders") && !grant.knows_namespace("other"));
    assert!(!grant.allows_cluster());
}

#[test]
fn cluster_access_needs_admin_on_all_namespaces() {
    for (namespace, prefix, allows) in [("*", "", true), ("*", "a", false), ("a*", "", false)] {
        let grant = grant(vec![rule(namespace, prefix, &[Right::Admin])]);
        assert_eq!(grant.allows_cluster(), allows, "{namespace} {prefix}");
    }
    let mut access = AccessState::default();
    access.users.insert("root".to_owned(), [ADMIN_ROLE.to_owned()].into());
    let grant = access.grant("root").unwrap();
    assert!(grant.allows_cluster() && grant.allows_range(Right::Delete, "x", b"", None));
    assert!(access.grant("nobody").is_none());
}

proptest! {
    #[test]
    fn a_range_is_allowed_only_if_each_of_its_keys_is(
        prefix in proptest::collection::vec(prop_oneof![Just(0u8), Just(1), Just(255)], 0..3),
        from in proptest::collection::vec(prop_oneof![Just(0u8), Just(1), Just(255)], 0..4),
        to in proptest::option::of(
            proptest::collection::vec(prop_oneof![Just(0u8), Just(1), Just(255)], 0..4)),
        key in proptest::collection::vec(prop_oneof![Just(0u8), Just(1), Just(255)], 0..5),
    ) {
        let rule = Rule { prefix: prefix.into(), ..rule("n", "", &[Right::Read]) };
        let grant = grant(vec![rule]);
        let is_inside = key >= from && to.as_ref().is_none_or(|to| key < *to);
        if grant.allows_range(Right::Read, "n", &from, to.as_deref()) && is_inside {
            prop_assert!(grant.allows_key(Right::Read, "n", &key));
        }
    }

    #[test]
    fn a_pattern_matches_what_it_was_made_from(
        parts in proptest::collection::vec("[ab]{0,3}", 1..4),
        fill in proptest::collection::vec("[ab]{0,3}", 3),
    ) {
        let pattern = parts.join("*");
        let mut name = String::new();
        for (at, part) in parts.iter().enumerate() {
            if at > 0 {
                name.push_str(&fill[at - 1]);
            }
            name.push_str(part);
        }
        prop_assert!(matches_pattern(&pattern, &name), "{} {}", pattern, name);
    }
}
