//! Tests of the plan for the users and roles of a backup.

use tetrarch_placement::limits::{RULES_MAX, USERS_MAX};
use tetrarch_wire::AuthRule;

use super::plan::{AccessError, AccessPlan};
use super::*;
use crate::Selection;

/// Returns a role with rules such as `orders:read,write`.
fn role(name: &str, rules: &[&str]) -> AuthRole {
    let rule = |text: &&str| {
        let (namespace, rights) = text.split_once(':').unwrap();
        let rights = rights.split(',').map(str::to_owned).collect();
        AuthRule { namespace: namespace.to_owned(), rights, ..AuthRule::default() }
    };
    AuthRole { role: name.to_owned(), rules: rules.iter().map(rule).collect() }
}

fn user(name: &str, roles: &[&str]) -> AuthUser {
    AuthUser { user: name.to_owned(), roles: roles.iter().map(|&role| role.to_owned()).collect() }
}

fn access(roles: Vec<AuthRole>, users: Vec<AuthUser>) -> SavedAccess {
    SavedAccess { required: true, users, roles, ..SavedAccess::default() }
}

fn saved() -> SavedAccess {
    access(
        vec![role("clerk", &["orders:write", "ord*:read"]), role("logs", &["logs-*:read"])],
        vec![user("ann", &["clerk", "logs"]), user("bob", &["logs"]), user("root", &["admin"])],
    )
}

fn left_out(plan: &AccessPlan) -> Vec<String> {
    plan.left_out.iter().map(|left| format!("{} {}", left.kind, left.name)).collect()
}

#[test]
fn a_plan_has_only_what_is_missing() {
    let (saved, all) = (saved(), Selection::new());
    let plan = AccessPlan::new(&saved, &SavedAccess::default(), &all).unwrap();
    assert_eq!((&plan.roles, &plan.users, plan.left_out.len()), (&saved.roles, &saved.users, 0));
    let interrupted = access(saved.roles.clone(), saved.users[..1].to_vec());
    let rest = AccessPlan { users: saved.users[1..].to_vec(), ..AccessPlan::default() };
    assert_eq!(AccessPlan::new(&saved, &interrupted, &all).unwrap(), rest);
    assert_eq!(AccessPlan::new(&saved, &saved, &all).unwrap(), AccessPlan::default());
}

#[test]
fn existing_users_and_roles_stay_and_are_named() {
    let present = access(vec![role("clerk", &["*:read"])], vec![user("bob", &["admin"])]);
    let plan = AccessPlan::new(&saved(), &present, &Selection::new()).unwrap();
    assert_eq!(plan.roles, [role("logs", &["logs-*:read"])]);
    assert_eq!(plan.users, [user("root", &["admin"])], "ann must not get the wider role");
    assert_eq!(left_out(&plan), ["role clerk", "user ann", "user bob"]);
}

#[test]
fn rights_follow_a_renamed_namespace_and_reach_no_other() {
    let selection = Selection::from([("orders".to_owned(), "logs-old".to_owned())]);
    let plan = AccessPlan::new(&saved(), &SavedAccess::default(), &selection).unwrap();
    assert_eq!(plan.roles, [role("clerk", &["logs-old:read,write"])]);
    assert_eq!(plan.users, [user("ann", &["clerk"])], "bob could not read the orders");
    assert_eq!(left_out(&plan), ["user root"]);
}

#[test]
fn limits_of_the_cluster_are_checked_by_the_plan() {
    let full = access(Vec::new(), (2..USERS_MAX).map(|n| user(&format!("u{n}"), &[])).collect());
    let refused = AccessPlan::new(&saved(), &full, &Selection::new()).unwrap_err();
    assert!(matches!(refused, AccessError::TooMany { what: "users", .. }), "{refused}");
    let many = (0..=RULES_MAX).map(|n| (format!("logs-{n}"), format!("new-{n}"))).collect();
    let plan = AccessPlan::new(&saved(), &SavedAccess::default(), &many).unwrap();
    assert_eq!(left_out(&plan), ["role logs", "user ann", "user bob", "user root"]);
}

#[test]
fn a_built_in_role_is_not_confused_with_a_stored_one() {
    let built_in = access(Vec::new(), vec![user("ann", &["monitor"])]);
    let stored = access(vec![role("monitor", &["*:write"])], vec![user("bob", &["monitor"])]);
    let plan = |saved, present| AccessPlan::new(saved, present, &Selection::new()).unwrap();
    assert_eq!(left_out(&plan(&built_in, &stored)), ["role monitor", "user ann"]);
    assert_eq!(left_out(&plan(&stored, &built_in)), ["role monitor", "user bob"]);
    let empty = SavedAccess::default();
    assert_eq!(plan(&built_in, &empty).users, built_in.users);
    assert_eq!(plan(&stored, &empty).roles, stored.roles);
}
