//! The sequential model of one namespace, with its locks and leases.
//!
//! Promises: an action is a function of the state and of its place in the log. It returns the response
//! that the API must give, or all refusals that apply, since the API does not say which comes first.
//! Relies on: the caller discards the state after a refusal.

mod keys;
mod locks;
mod patch;
pub(super) mod refusals;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value as Json, json};

use super::call::{Expiry, Lease, Line, Op, Space, User};
use super::text;

/// A place in the log, or a revision. `2 * n` stands for `n`. An odd number stands for a write after
/// `n` whose index no response has shown.
pub(super) type Stamp = u64;

/// The response of a success, or the possible refusals.
pub(super) type Expected = Result<Json, Vec<Json>>;

/// The beginning of a text in an expected response that matches every value.
pub(super) const ANY: &str = "*";

/// An atomic part of a request.
#[derive(Clone, Debug)]
pub(super) enum Action {
    /// A whole request.
    Op(Op),
    /// A line of a batch.
    Line(Line),
    /// Returns whether a lease of another group is alive.
    IsAlive(Lease),
    /// Returns the number of keys and places in queues that have the lease.
    CountAttached,
    /// Returns whether something is attached to the lease, and the user may write all its keys and
    /// use all its locks.
    HasRights(User),
    /// Returns whether another user may end the lease. That needs rights to all namespaces, which
    /// no user of the workload has.
    MayEnd,
    /// Joins the queue of a lock, with a new lease of this time to live.
    Enqueue { name: String, owner: String, ttl: u64 },
    /// Returns the holder of a lock.
    Holder(String),
    /// Leaves the queue of a lock.
    Leave(String),
    /// Takes the view of a deletion by prefix.
    View(String),
    /// Deletes a key if it is in that view.
    DeleteViewed(String),
    /// Returns the response to the deletion by prefix.
    CountDeleted,
}

/// What an action needs besides the state.
#[derive(Clone, Copy, Debug)]
pub(super) struct Context<'a> {
    pub(super) space: &'a Space,
    /// Identifies the request.
    pub(super) request: u64,
    /// When the request was sent, in nanoseconds.
    pub(super) sent: u64,
    /// The place of the action in the log.
    pub(super) at: Stamp,
    /// The lease that the request names or creates.
    pub(super) lease: &'a Lease,
}

/// What ends by itself.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Expiring {
    Key(String),
    Lease(String),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Row {
    value: String,
    content_type: String,
    written: Stamp,
    revision: Stamp,
    created: Stamp,
    version: u64,
    lease: Option<String>,
    /// The earliest end of its own time to live, in nanoseconds.
    deadline: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct LiveLease {
    ttl: u64,
    /// Its earliest end, in nanoseconds.
    deadline: u64,
    /// Whether it is in the group of the keys.
    is_local: bool,
}

/// A place in the queue of a lock.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct QueueEntry {
    lease: String,
    token: Stamp,
    owner: String,
}

/// The state of a namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct State {
    rows: BTreeMap<String, Row>,
    leases: BTreeMap<String, LiveLease>,
    locks: BTreeMap<String, Vec<QueueEntry>>,
    /// The newest revision of an ordered namespace; a spread one does not use it.
    counter: Stamp,
    /// For each deletion by prefix that has begun: the keys of its view, and how many it has deleted.
    deletions: BTreeMap<u64, (BTreeSet<String>, u64)>,
    /// Whether the usage was ever as large as the quota. Nodes learn of the usage late, so they may
    /// refuse any growth afterwards.
    pub(super) was_full: bool,
}

impl Context<'_> {
    /// Returns the earliest end of a time to live that this request starts.
    const fn deadline(&self, ttl: u64) -> u64 {
        self.sent + ttl * 1_000_000
    }
}

impl State {
    /// Applies an action.
    pub(super) fn apply(&mut self, action: &Action, cx: &Context<'_>) -> Expected {
        let before = self.usage();
        let response = match action {
            Action::Op(op) => self.apply_op(op, cx)?,
            Action::Line(line) => self.line(line, cx)?,
            Action::IsAlive(lease) => self.leases.contains_key(&lease.id).into(),
            Action::CountAttached => self.count_attached(cx.lease).into(),
            Action::HasRights(user) => self.has_rights(*user, cx.lease).into(),
            Action::MayEnd => false.into(),
            Action::Enqueue { name, owner, ttl } => {
                self.acquire(name, &Expiry::Ttl(*ttl), owner, true, cx)?;
                Json::Null
            }
            Action::Holder(name) => self.holder(name),
            Action::Leave(name) => {
                self.leave(name, |place| place.lease == cx.lease.id);
                Json::Null
            }
            Action::View(prefix) => {
                let keys = self.rows.keys().filter(|key| key.starts_with(prefix));
                self.deletions.insert(cx.request, (keys.cloned().collect(), 0));
                Json::Null
            }
            Action::DeleteViewed(key) => {
                if let Some((keys, deleted)) = self.deletions.get_mut(&cx.request)
                    && keys.remove(key)
                    && self.rows.remove(key).is_some()
                {
                    *deleted += 1;
                    self.counter += 2;
                }
                Json::Null
            }
            Action::CountDeleted => {
                let (_, deleted) = self.deletions.remove(&cx.request).unwrap_or_default();
                success(200, json!({ "deleted": deleted }))
            }
        };
        let (after, quota) = (self.usage(), cx.space.quota.unwrap_or(usize::MAX));
        if after > before && after > quota {
            return Err(vec![refusal("quota_exceeded")]);
        }
        self.was_full |= after >= quota;
        Ok(response)
    }

    fn apply_op(&mut self, op: &Op, cx: &Context<'_>) -> Expected {
        match op {
            Op::Get(get) => self.get(get, cx),
            Op::Write(write, returns) => self.write_alone(write, *returns, cx),
            Op::Txn(txn) => self.txn(txn, cx),
            Op::Scan(scan) => Ok(self.scan(scan, cx)),
            Op::Settle => Ok(self.settled(cx)),
            Op::Grant { ttl, .. } => Ok(self.grant(*ttl, cx)),
            Op::Renew(_) => self.renew(cx),
            Op::ReadLease(_) => self.read_lease(cx),
            Op::Revoke(_) => self.revoke(cx),
            Op::Acquire { name, expiry, owner, .. } => self.acquire(name, expiry, owner, false, cx),
            Op::ReadLock(name) => Ok(self.read_lock(name)),
            Op::Release(name, proof) => self.release(name, proof),
            Op::Drop => Err(vec![refusal("namespace_not_found")]),
            // These are divided into actions, or are checked without a state.
            Op::Batch(_) | Op::DeletePrefix(_) | Op::Malformed(_) | Op::Create => Err(Vec::new()),
        }
    }

    /// Returns the bytes of all keys and values.
    pub(super) fn usage(&self) -> usize {
        self.rows.iter().map(|(key, row)| text::length(key) + text::length(&row.value)).sum()
    }
}

/// Returns a stamp as responses show it.
fn shown(stamp: Stamp) -> Json {
    if stamp.is_multiple_of(2) { (stamp / 2).into() } else { "unseen".into() }
}

/// Returns a response with a JSON body.
fn success(status: u16, body: Json) -> Json {
    with(json!({ "status": status }), "body", body)
}

/// Returns an object with one more member; `null` is left out, as in responses.
pub(super) fn with(mut object: Json, name: &str, value: impl Into<Json>) -> Json {
    if let (Some(members), value) = (object.as_object_mut(), value.into())
        && !value.is_null()
    {
        members.insert(name.to_owned(), value);
    }
    object
}

/// Returns the response for an error code.
pub(super) fn refusal(code: &str) -> Json {
    let status = match code {
        "invalid" | "invalid_cursor" => 400,
        "unauthenticated" => 401,
        "forbidden" | "cross_origin" => 403,
        "key_not_found" | "lease_not_found" | "namespace_not_found" => 404,
        "method_not_allowed" => 405,
        "lock_held" | "lock_not_held" | "patch_conflict" | "namespace_exists" => 409,
        "precondition_failed" => 412,
        "too_large" => 413,
        "key_too_long" => 414,
        "unsupported_media_type" => 415,
        "confirmation_missing" => 428,
        "quota_exceeded" => 507,
        _ => 422,
    };
    json!({ "status": status, "code": code })
}

/// Returns whether a response is the expected one.
pub(super) fn matches(expected: &Json, seen: &Json) -> bool {
    match (expected, seen) {
        (Json::String(text), _) if text.starts_with(ANY) => true,
        (Json::Array(expected), Json::Array(seen)) => {
            expected.len() == seen.len() && expected.iter().zip(seen).all(|(a, b)| matches(a, b))
        }
        (Json::Object(expected), Json::Object(seen)) => {
            let has = |(name, value)| seen.get::<String>(name).is_some_and(|it| matches(value, it));
            expected.len() == seen.len() && expected.iter().all(has)
        }
        _ => expected == seen,
    }
}
