//! The users of the workload in a secure cluster, and their rights.

use std::collections::BTreeMap;

use serde_json::json;

use super::call::{Call, FOLDER, Op, Scan, User, Write};
use crate::api::{Api, ApiError};
use crate::http_client::Token;
use crate::workload::test_user;

/// A right to keys or locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Right {
    Read,
    Write,
    Delete,
    Lock,
}

const ALL: &[Right] = &[Right::Read, Right::Write, Right::Delete, Right::Lock];

/// Returns the rule of a user: the beginning of the keys, and the rights.
const fn rule(user: User) -> (&'static str, &'static [Right]) {
    match user {
        User::Owner => ("", ALL),
        User::Reader => ("", &[Right::Read]),
        User::Writer => ("", &[Right::Write]),
        User::Clerk => (FOLDER, ALL),
        User::Stranger => ("", &[]),
    }
}

/// Returns whether a user has a right to a key, or to all keys that begin so.
pub(super) fn may(user: User, right: Right, key: &str) -> bool {
    let (prefix, rights) = rule(user);
    key.starts_with(prefix) && rights.contains(&right)
}

/// Creates the users, and returns their tokens. The owner is the user of every workload, and the
/// only one in a cluster that requires no tokens.
pub(super) async fn create(api: &Api) -> Result<BTreeMap<User, Token>, ApiError> {
    let Some(admin) = api.http().credentials() else { return Ok(BTreeMap::new()) };
    let mut tokens = BTreeMap::from([(User::Stranger, Token::random())]);
    for user in [User::Reader, User::Writer, User::Clerk] {
        let (prefix, rights) = rule(user);
        let namespace = format!("*{}", api.unique_name(""));
        let rules = json!([{ "namespace": namespace, "prefix": prefix, "rights": rights }]);
        let name = format!("{user:?}").to_lowercase();
        tokens.insert(user, test_user::create(api, admin, &name, &rules).await?);
    }
    Ok(tokens)
}

/// Draws the user of an operation.
pub(super) fn draw(call: &Call, rng: &mut fastrand::Rng) -> User {
    let op = &call.op;
    let uses_lease =
        matches!(op, Op::Renew(_) | Op::Revoke(_) | Op::Write(..) | Op::Acquire { .. });
    let others: &[User] = match op {
        _ if uses_lease && op.lease().is_some() => {
            &[User::Reader, User::Writer, User::Writer, User::Clerk, User::Clerk]
        }
        Op::Batch(lines)
            if lines.iter().any(|line| line.write().and_then(Write::lease).is_some()) =>
        {
            &[User::Reader]
        }
        Op::Malformed(_) | Op::ReadLease(_) => &[],
        Op::Scan(Scan { start: Some(_), .. } | Scan { end: Some(_), .. }) => {
            &[User::Reader, User::Writer]
        }
        Op::Grant { .. } | Op::Renew(_) | Op::Revoke(_) => &[User::Reader],
        _ if op.lease().is_some() => &[User::Reader],
        _ => &[User::Reader, User::Writer, User::Writer, User::Clerk, User::Clerk, User::Clerk],
    };
    match rng.u32(..100) {
        0 if !others.is_empty() => User::Stranger,
        1..25 => rng.choice(others).copied().unwrap_or_default(),
        _ => User::Owner,
    }
}
