//! The requests of the workload and their responses, as the history records them.
//!
//! Promises: a call has everything that the model needs, so the checker reads only the history. Keys
//! and values are in the form of [`super::text`], and ETags have no quotes.

use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use crate::history::{History, Kind, Operation, Value};

/// The keys of each namespace. Their tag puts them into one group; the third is as long as the
/// namespace allows, and the last is not UTF-8.
pub(super) const KEYS: [&str; 4] = ["{t}a", "{t}b/1", "{t}b/2-longest", "{t}\u{ff}"];
/// The beginning of two of the keys and of one of the locks.
pub(super) const FOLDER: &str = "{t}b/";
/// The locks of each namespace.
pub(super) const LOCKS: [&str; 2] = ["{t}a", "{t}b/lock"];
/// The length of the longest key that the namespaces allow.
pub(super) const KEY_BYTES: usize = 14;
/// The time to live that ends during a run, in milliseconds.
pub(super) const SHORT_TTL: u64 = 1_000;
/// The time to live that outlasts a namespace, in milliseconds.
pub(super) const LONG_TTL: u64 = 3_600_000;
/// The longest time to live, in milliseconds.
pub(super) const YEAR_TTL: u64 = 365 * 24 * LONG_TTL;

/// A namespace with its settings.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Space {
    pub(super) name: String,
    pub(super) is_ordered: bool,
    /// The group that had the slot of its keys and locks when the cluster was founded. ETags name it.
    pub(super) group: u64,
    /// The number of groups with which the cluster was founded; later groups have higher ids.
    #[serde(default)]
    pub(super) founding_groups: u64,
    /// Whether groups may have been split or merged during the run. Only the checker sets it.
    #[serde(skip)]
    pub(super) is_resharded: bool,
    pub(super) value_bytes: usize,
    pub(super) quota: Option<usize>,
    pub(super) has_history: bool,
}

/// The sender of a request; [`super::users`] has the rights.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub(super) enum User {
    #[default]
    Owner,
    Reader,
    Writer,
    Clerk,
    /// A client with a token that the cluster does not know.
    Stranger,
}

/// A request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Call {
    pub(super) space: Space,
    pub(super) user: User,
    pub(super) idempotency: Idempotency,
    pub(super) op: Op,
}

/// The idempotency key of a request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Idempotency {
    None,
    /// A key that this user has not sent before.
    New(String),
    /// The key of the same request, whose result is stored.
    Repeat(String),
    /// The key of another request, whose result is stored.
    Mismatch(String),
}

/// An operation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Op {
    Get(Get),
    Write(Write, Returns),
    Txn(Txn),
    Batch(Vec<Line>),
    Scan(Scan),
    DeletePrefix(String),
    Grant {
        ttl: u64,
        is_near: bool,
    },
    Renew(Lease),
    ReadLease(Lease),
    Revoke(Lease),
    Acquire {
        name: String,
        expiry: Expiry,
        owner: String,
        waits: bool,
    },
    ReadLock(String),
    Release(String, Proof),
    /// A request of [`super::malformed`], by its name.
    Malformed(String),
    /// Creates the namespace.
    Create,
    /// Deletes the namespace, and then reads a key of it.
    Drop,
    /// Reads all keys and the usage, when all short times to live have ended.
    Settle,
}

/// A read of one key.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Get {
    pub(super) key: String,
    pub(super) is_head: bool,
    pub(super) is_envelope: bool,
    pub(super) condition: Condition,
    /// The parameter `read`; `None` for the default.
    pub(super) read: Option<String>,
    /// A `KV-Session`, and the index that it has seen.
    pub(super) session: Option<(String, u64)>,
}

/// The `max_staleness` of bounded reads, in milliseconds.
pub(super) const STALENESS: u64 = 700;

/// A condition on one key.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) enum Condition {
    #[default]
    None,
    Exists,
    Missing,
    Match(Vec<String>),
    NoneMatch(Vec<String>),
    WeakMatch(String),
    /// `If-Modified-Since`, with a date in the far future or in the far past.
    ModifiedSince {
        is_future: bool,
    },
    UnmodifiedSince {
        is_future: bool,
    },
}

/// A write of one key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Write {
    pub(super) key: String,
    pub(super) change: Change,
    pub(super) condition: Condition,
}

/// What a write does to its key.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Change {
    Put { value: String, content_type: Option<String>, expiry: Expiry },
    Delete,
    Patch(Patch),
}

/// The value that the response to a put or a delete contains.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Returns {
    Nothing,
    Previous,
    Representation,
}

/// The end of a key or of a lock.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Expiry {
    Never,
    Ttl(u64),
    Lease(Lease),
}

/// A lease that was granted to [`User::Owner`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Lease {
    pub(super) id: String,
    /// [`Space::group`] for a lease in the slot of the keys, else the group that granted it.
    pub(super) group: u64,
    /// Whether it was granted without `near`, so in any slot.
    #[serde(default)]
    pub(super) is_far: bool,
}

/// A patch. Documents are objects whose members are integers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Patch {
    /// `add`, `max` or `min`, with a decimal number.
    Number(String, String),
    Append(String),
    Merge(Vec<(String, Option<i64>)>),
    Json(Vec<PatchStep>),
}

/// A step of a JSON patch; `move` and `copy` use `from`, and `remove` has no operand.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct PatchStep {
    pub(super) op: String,
    pub(super) member: String,
    pub(super) from: String,
    pub(super) value: i64,
}

/// A step of a transaction, or a line of a batch.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Line {
    Get(String),
    Write(Write),
}

/// A transaction.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Txn {
    pub(super) tests: Vec<(String, Test)>,
    pub(super) then: Vec<Line>,
    pub(super) otherwise: Vec<Line>,
}

/// A condition of a transaction; comparisons begin with their `op`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Test {
    Exists(bool),
    Etag(String),
    Value(String, String),
    /// The second member is `revision`, `version` or `created`.
    Number(String, String, u64),
}

/// A scan, with all its pages.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Scan {
    pub(super) prefix: Option<String>,
    pub(super) start: Option<String>,
    pub(super) end: Option<String>,
    pub(super) fields: String,
    pub(super) limit: Option<usize>,
    pub(super) is_reverse: bool,
    pub(super) has_delimiter: bool,
    pub(super) is_stream: bool,
    pub(super) is_stale: bool,
}

/// What names a place in the queue of a lock.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum Proof {
    Token(u64),
    Lease(Lease),
}

/// A response that the model can check.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Answer {
    /// The status, the error code, the headers about the key and the body, without times and texts.
    pub(super) seen: Json,
    /// `KV-Group` and `KV-Index`.
    pub(super) position: Option<(u64, u64)>,
    /// Whether it has `KV-Replayed`; in a batch, whether every line has `replayed`.
    pub(super) is_replayed: bool,
    /// The age in `KV-Read`, in milliseconds.
    pub(super) age: Option<u64>,
}

impl Space {
    /// Returns whether a lease may be in the group of the keys at one time, and in another one later.
    pub(super) const fn may_part_from(&self, lease: &Lease) -> bool {
        self.is_resharded && lease.is_far
    }

    /// Returns whether a lease is always in the group of the keys.
    pub(super) const fn holds(&self, lease: &Lease) -> bool {
        lease.group == self.group && !self.may_part_from(lease)
    }
}

impl Line {
    pub(super) fn key(&self) -> &str {
        match self {
            Self::Get(key) | Self::Write(Write { key, .. }) => key,
        }
    }

    pub(super) const fn write(&self) -> Option<&Write> {
        if let Self::Write(write) = self { Some(write) } else { None }
    }
}

impl Write {
    pub(super) const fn lease(&self) -> Option<&Lease> {
        match &self.change {
            Change::Put { expiry: Expiry::Lease(lease), .. } => Some(lease),
            _ => None,
        }
    }
}

impl Txn {
    /// Returns the steps of both branches.
    pub(super) fn lines(&self) -> impl Iterator<Item = &Line> {
        self.then.iter().chain(&self.otherwise)
    }
}

impl Op {
    /// Returns the `f` of its events.
    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::Get(Get { is_head: true, .. }) => "head",
            Self::Get(_) => "get",
            Self::Write(Write { change: Change::Put { .. }, .. }, _) => "put",
            Self::Write(Write { change: Change::Delete, .. }, _) => "delete",
            Self::Write(..) => "patch",
            Self::Txn(_) => "txn",
            Self::Batch(_) => "batch",
            Self::Scan(_) => "scan",
            Self::DeletePrefix(_) => "delete-prefix",
            Self::Grant { .. } => "grant",
            Self::Renew(_) => "renew",
            Self::ReadLease(_) => "read-lease",
            Self::Revoke(_) => "revoke",
            Self::Acquire { .. } => "acquire",
            Self::ReadLock(_) => "read-lock",
            Self::Release(..) => "release",
            Self::Malformed(_) => "malformed",
            Self::Create => "create",
            Self::Drop => "drop",
            Self::Settle => "settle",
        }
    }

    /// Returns whether it cannot change a key, a lock or a lease.
    pub(super) const fn is_read(&self) -> bool {
        matches!(
            self,
            Self::Get(_) | Self::Scan(_) | Self::ReadLease(_) | Self::ReadLock(_) | Self::Settle
        )
    }

    /// Returns whether the group of a lease without `near` executes it, and not that of the keys.
    pub(super) const fn is_far(&self) -> bool {
        match self {
            Self::Grant { is_near, .. } => !*is_near,
            Self::Renew(lease) | Self::ReadLease(lease) | Self::Revoke(lease) => lease.is_far,
            _ => false,
        }
    }

    /// Returns the lease that it names; a transaction names at most one.
    pub(super) fn lease(&self) -> Option<&Lease> {
        match self {
            Self::Write(write, _) => write.lease(),
            Self::Txn(txn) => txn.lines().find_map(|line| line.write()?.lease()),
            Self::Renew(lease)
            | Self::ReadLease(lease)
            | Self::Revoke(lease)
            | Self::Release(_, Proof::Lease(lease))
            | Self::Acquire { expiry: Expiry::Lease(lease), .. } => Some(lease),
            _ => None,
        }
    }
}

/// Returns the error code of a response or of a line; empty for a success.
pub(super) fn code(seen: &Json) -> &str {
    seen.get("code").and_then(Json::as_str).unwrap_or_default()
}

/// Returns the status of a response or of a line.
pub(super) fn status(seen: &Json) -> u64 {
    seen.get("status").and_then(Json::as_u64).unwrap_or_default()
}

/// Returns the results of a batch.
pub(super) fn lines(seen: &Json) -> &[Json] {
    seen.get("lines").and_then(Json::as_array).map_or(&[], Vec::as_slice)
}

/// Returns the index in an ETag.
pub(super) fn index_of(etag: &str) -> Option<u64> {
    etag.split('-').nth(1)?.parse().ok()
}

/// Calls `visit` with every object in a response.
pub(super) fn walk(seen: &Json, visit: &mut impl FnMut(&Json)) {
    match seen {
        Json::Array(items) => items.iter().for_each(|item| walk(item, visit)),
        Json::Object(members) => {
            visit(seen);
            members.values().for_each(|member| walk(member, visit));
        }
        _ => {}
    }
}

/// Returns the value of an event for a call or an answer: its JSON text.
pub(super) fn encode(value: &impl Serialize) -> Value {
    serde_json::to_string(value).expect("calls and answers are texts and numbers").into()
}

/// Parses the value of an event.
pub(super) fn decode<T: for<'a> Deserialize<'a>>(value: &Value) -> Option<T> {
    serde_json::from_str(value.as_text()?).ok()
}

/// A call of the history that may have had an effect.
#[derive(Clone, Debug)]
pub(super) struct Recorded<'a> {
    pub(super) operation: Operation<'a>,
    pub(super) call: Call,
    /// `None` if the outcome is unknown.
    pub(super) answer: Option<Answer>,
}

/// Returns the calls of a history, without those that failed; `None` if one cannot be parsed.
pub(super) fn recorded(history: &History) -> Option<Vec<Recorded<'_>>> {
    let operations = history.operations().into_iter().filter(|it| it.kind() != Kind::Fail);
    let parsed = operations.map(|operation| {
        let answer = match operation.complete.filter(|event| event.kind == Kind::Ok) {
            Some(event) => Some(decode(&event.value)?),
            None => None,
        };
        Some(Recorded { operation, call: decode(&operation.invoke.value)?, answer })
    });
    parsed.collect()
}
