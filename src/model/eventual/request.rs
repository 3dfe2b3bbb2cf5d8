//! Writes to eventual namespaces, and the reasons for which they are rejected.
//!
//! One list of changes serves all types; `local` decides which of them a type supports. Promises:
//! every rejection has a code that never changes, and a rejected request writes nothing.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::dot::{Actor, Dot, Vector};
use super::expiry::Ttl;
use crate::json::Json;

/// The data type of a namespace, which decides how concurrent writes are merged. New types go to
/// the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DataType {
    /// A register: reads return the latest of concurrent writes, and the others are recorded as
    /// lost.
    Lww,
    /// A register: reads return all concurrent writes.
    Mv,
    /// A counter: the sum of all additions.
    Counter,
    /// A set of strings; an addition wins over a concurrent removal.
    Set,
    /// A JSON document: each field is a register, counter, set or object of its own.
    Map,
}

impl DataType {
    /// Returns whether reads return only the latest of concurrent values of a register.
    pub const fn ranks(self) -> bool {
        matches!(self, Self::Lww | Self::Map)
    }

    /// Returns the name of the type.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Lww => "lww",
            Self::Mv => "mv",
            Self::Counter => "counter",
            Self::Set => "set",
            Self::Map => "map",
        }
    }
}

/// A change of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyChange {
    /// Sets the value: the bytes of a register, a JSON array of strings for a set, a JSON object
    /// for a map.
    Put {
        /// The value.
        value: Bytes,
        /// Its media type.
        content_type: Option<String>,
    },
    /// Sets the value of a register, which expires.
    PutWithTtl {
        /// The value.
        value: Bytes,
        /// Its media type.
        content_type: Option<String>,
        /// When it expires.
        ttl: Ttl,
    },
    /// Removes the content of the key.
    Delete,
    /// Adds to a counter; a negative number subtracts.
    Add(i64),
    /// Changes a set: removals first.
    SetEdit {
        /// Elements to add.
        add: Vec<Bytes>,
        /// Elements to remove.
        remove: Vec<Bytes>,
    },
    /// Changes a map by a JSON merge patch (RFC 7396).
    Merge(Bytes),
    /// Changes some fields of a map.
    Fields(Vec<FieldChange>),
}

impl KeyChange {
    /// Creates a put, with or without a TTL.
    pub fn put(value: Bytes, content_type: Option<String>, ttl: Option<Ttl>) -> Self {
        match ttl {
            Some(ttl) => Self::PutWithTtl { value, content_type, ttl },
            None => Self::Put { value, content_type },
        }
    }

    /// Returns whether the change only removes a key, elements or fields. A full disk takes it.
    pub fn only_removes(&self) -> bool {
        fn removes(patch: &Json) -> bool {
            match patch {
                Json::Object(members) => {
                    !members.is_empty() && members.iter().all(|(_, it)| removes(it))
                }
                other => matches!(other, Json::Null),
            }
        }
        match self {
            Self::Delete => true,
            Self::Put { .. } | Self::PutWithTtl { .. } | Self::Add(_) => false,
            Self::SetEdit { add, .. } => add.is_empty(),
            Self::Merge(patch) => Json::parse(patch).is_ok_and(|patch| removes(&patch)),
            Self::Fields(fields) => fields.iter().all(|field| match &field.edit {
                FieldEdit::Delete => true,
                FieldEdit::SetEdit { add, .. } => add.is_empty(),
                FieldEdit::Put(_) | FieldEdit::Add(_) => false,
            }),
        }
    }
}

/// A change of one field of a map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FieldChange {
    /// The names of the enclosing objects, then its own.
    pub path: Vec<Bytes>,
    /// The change.
    pub edit: FieldEdit,
}

/// A change of a field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FieldEdit {
    /// Sets the field to a JSON value, which replaces any previous content.
    Put(Bytes),
    /// Removes the field with all that it contains.
    Delete,
    /// Adds to the field as a counter.
    Add(i64),
    /// Changes the field as a set: removals first.
    SetEdit {
        /// Elements to add.
        add: Vec<Bytes>,
        /// Elements to remove.
        remove: Vec<Bytes>,
    },
}

/// A client's write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyWrite {
    /// The key.
    pub key: Bytes,
    /// The change.
    pub change: KeyChange,
    /// The versions that the client has seen, if it sent them. Used for registers only.
    pub context: Option<Vec<Dot>>,
    /// Hashes of the client's idempotency key and of its request.
    pub idempotency_key: Option<(u64, u64)>,
    /// Longest value that the namespace accepts.
    pub value_bytes_max: u64,
}

/// The origin of an operation, and what it has applied (rule R3).
#[derive(Clone, Copy, Debug)]
pub struct OpOrigin<'a> {
    /// The actor.
    pub actor: Actor,
    /// The operations that are applied here.
    pub vector: &'a Vector,
    /// The operations that the node's last stability ack covers, if no member can have made a
    /// decision about any other write ([`can_acknowledge()`](super::fate::can_acknowledge)).
    pub observed: Option<&'a Vector>,
    /// Whether removals leave [markers](super::removal).
    pub tracks_removals: bool,
    /// Whether the reset of a counter leaves a record, and an addition says where its subtotal began. Only
    /// tests turn it off, to make the operations that old logs and exports have.
    pub records_resets: bool,
    /// Whether a state sync is incomplete, so that the cells of a key may be of different moments.
    pub is_syncing: bool,
    /// The time from which a TTL counts, and by which values have expired, in milliseconds since 1970.
    pub now_ms: u64,
    /// How far `now_ms` may be ahead of the true time.
    pub lead_ms: u64,
}

impl<'a> OpOrigin<'a> {
    /// Creates an origin that has written no stability ack, and tracks no removals.
    pub const fn new(actor: Actor, vector: &'a Vector) -> Self {
        Self {
            actor,
            vector,
            observed: None,
            tracks_removals: false,
            records_resets: true,
            is_syncing: false,
            now_ms: 0,
            lead_ms: 0,
        }
    }
}

/// Why a write was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpRejection {
    /// The namespace's type does not support the change.
    #[error("a namespace of type {ty} does not take this: {instead}")]
    Unsupported {
        /// The type's name.
        ty: &'static str,
        /// What the type supports instead.
        instead: &'static str,
    },
    /// The value, element or path is too long.
    #[error("the {what} would be longer than {limit} bytes")]
    TooLarge {
        /// Which of them.
        what: &'static str,
        /// The limit in bytes.
        limit: u64,
    },
    /// The write would change too many cells.
    #[error("the write changes more than {limit} elements or fields: use several writes")]
    TooMany {
        /// The limit.
        limit: usize,
    },
    /// The key has too many siblings.
    #[error(
        "the key has the most siblings allowed ({limit}): read them and write with their context"
    )]
    TooManySiblings {
        /// The limit.
        limit: usize,
    },
    /// The key's siblings are too long together.
    #[error(
        "the key's siblings would have more than {limit} bytes together: read them and write with \
         their context"
    )]
    SiblingsTooLarge {
        /// The limit in bytes.
        limit: usize,
    },
    /// The node has versions of the key that it cannot remove yet: they came with a state sync that is
    /// not complete.
    #[error(
        "this node is still receiving newer writes to the key, which it cannot remove yet: retry, or \
         ask another node"
    )]
    Incomplete,
    /// The subtotal of this node's actor would overflow. The counter's value, the sum of all subtotals, cannot.
    #[error(
        "nothing was added: the sum of this node's additions to the counter since the node started would not fit \
         in a signed 64-bit integer. Add at another node, or delete the counter"
    )]
    Overflow,
    /// The body is invalid.
    #[error("{reason}")]
    Malformed {
        /// What is wrong.
        reason: String,
    },
    /// The field holds another kind of content.
    #[error("the field {path} holds {holds}")]
    Holds {
        /// Which field.
        path: String,
        /// The kind of content.
        holds: &'static str,
    },
}

impl OpRejection {
    /// Returns the code, which never changes.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Unsupported { .. } => "mode_unsupported",
            Self::TooLarge { .. } => "value_too_large",
            Self::TooMany { .. } => "too_many_fields",
            Self::TooManySiblings { .. } | Self::SiblingsTooLarge { .. } => "too_many_siblings",
            Self::Incomplete => "unavailable",
            Self::Overflow => "not_a_number",
            Self::Malformed { .. } => "patch_invalid",
            Self::Holds { .. } => "patch_conflict",
        }
    }
}

/// Why no operation was created.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LocalError<E> {
    /// The write was rejected.
    #[error(transparent)]
    Refused(#[from] OpRejection),
    /// The cells cannot be read.
    #[error("the cells cannot be read")]
    View(E),
}
