//! The trait through which a load uses a store: reads, conditional writes, and their outcomes.
//!
//! Why it exists: the same load runs on Tetrarch in each of its modes, on etcd, and on a target
//! that does nothing, which measures the load generator. This trait hides the differences.
//!
//! Promises (of every implementation): an error is `NotApplied` only when that is certain; nothing
//! is repeated that may take effect twice; an operation ends within `BENCH_OP_MAX`. Sites are
//! numbered from 1; requests at a site go only to its own node.

pub(crate) mod etcd;
pub mod etcd_json;
pub mod tetrarch;

use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use serde_json::Value;
use tetrarch_runtime::boxed;

/// The result of a read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadView {
    /// The values: none if the key is missing, several if there are siblings.
    pub values: Vec<ReadValue>,
    /// What a write that replaces this result must contain: an entity tag or a context.
    pub token: Option<String>,
}

/// One value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadValue {
    /// The value.
    pub value: Bytes,
    /// The id of the write that it is from, if the store has such ids.
    pub name: Option<String>,
}

/// An acknowledged write.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteAck {
    /// Its permanent id, if the store has such ids.
    pub name: Option<String>,
    /// Its position in the order of the key's writes, if there is one order.
    pub order: Option<u64>,
    /// The proof that [`Target::wait_until_visible`] needs.
    pub proof: Option<String>,
}

/// Why an operation did not succeed, with the certainty of its outcome.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OperationError {
    /// Another client has written meanwhile: nothing was changed.
    #[error("the condition did not hold")]
    ConditionFailed,
    /// It certainly had no effect.
    #[error("not applied: {0}")]
    NotApplied(String),
    /// It may have taken effect.
    #[error("unknown: {0}")]
    Unknown(String),
}

impl OperationError {
    /// Creates the error of an operation that certainly had no effect.
    pub(crate) fn not_applied(reason: impl Display) -> Self {
        Self::NotApplied(reason.to_string())
    }

    /// Creates the error of an operation that may have taken effect.
    pub(crate) fn unknown(reason: impl Display) -> Self {
        Self::Unknown(reason.to_string())
    }

    /// Returns the error for a read, which has no effect, whatever its outcome.
    pub(crate) fn of_read(self) -> Self {
        match self {
            Self::Unknown(reason) => Self::NotApplied(reason),
            other => other,
        }
    }
}

/// What a write replaces.
#[derive(Clone, Copy, Debug)]
pub enum Replaces<'a> {
    /// Any value.
    Anything,
    /// The result of a read: in a linearizable namespace under the condition that it is unchanged,
    /// in an eventual one with its context.
    Seen(&'a ReadView),
}

/// A change that the store computes.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// Adds to a counter.
    Add(i64),
    /// Adds elements to a set and removes others.
    Edit {
        /// The elements to add.
        add: Vec<String>,
        /// The elements to remove.
        remove: Vec<String>,
    },
    /// Sets one field of a document.
    Field {
        /// The name of the field.
        name: String,
        /// The new value.
        value: Value,
    },
}

/// The fate of a write, as the store reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fate {
    /// Reads return it, alone or with others.
    Current,
    /// A writer that had read it has replaced it.
    Superseded,
    /// It is part of a later sum.
    Merged,
    /// A write whose client had not read it has replaced or outranked it.
    Lost,
    /// The store does not know the write.
    Unknown,
}

impl Fate {
    /// Returns its name in reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Current => "current",
            Self::Superseded => "superseded",
            Self::Merged => "merged",
            Self::Lost => "lost",
            Self::Unknown => "unknown",
        }
    }
}

/// Whether the nodes are equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeAgreement {
    /// They are equal, and have received the same operations.
    Reached,
    /// Operations are in flight, or a node does not answer.
    NotYet,
    /// They have received the same operations and differ, which must never happen.
    Broken,
}

/// The store's own count of lost writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreLossCount {
    /// The number of writes that were lost although no client had read them.
    pub direct: u64,
    /// The number of writes without effect on the present values.
    pub effective: u64,
}

/// A store, or a part of one, with a node at each site.
#[boxed]
pub trait Target: Send + Sync {
    /// Returns the number of sites.
    fn sites(&self) -> u64;

    /// Reads a key with the consistency of the mode.
    async fn read(&self, site: u64, key: &str) -> Result<ReadView, OperationError>;

    /// Sets a key.
    async fn write(
        &self,
        site: u64,
        key: &str,
        value: Bytes,
        replaces: Replaces<'_>,
    ) -> Result<WriteAck, OperationError>;

    /// Requests a change that the store computes.
    async fn change(
        &self,
        site: u64,
        key: &str,
        change: &Change,
    ) -> Result<WriteAck, OperationError>;

    /// Subtracts one from a key and adds it to another, in one transaction.
    async fn transfer(
        &self,
        _site: u64,
        _from: &str,
        _to: &str,
    ) -> Result<WriteAck, OperationError> {
        Err(OperationError::not_applied("this store cannot add in a transaction"))
    }

    /// Subtracts one from a key if it is above zero, in one transaction; `None` if it is not.
    async fn take_one(&self, _site: u64, _key: &str) -> Result<Option<WriteAck>, OperationError> {
        Err(OperationError::not_applied("this store cannot add in a transaction"))
    }

    /// Waits, for a limited time, until a site returns a write or a later one. Not called for a
    /// store whose writes have no [`WriteAck::proof`].
    async fn wait_until_visible(
        &self,
        _site: u64,
        _key: &str,
        _write: &WriteAck,
        _timeout: Duration,
    ) -> Result<bool, OperationError> {
        Ok(false)
    }

    /// Reads a key with the strongest consistency of the store, for the verification.
    async fn read_back(&self, site: u64, key: &str) -> Result<ReadView, OperationError> {
        self.read(site, key).await
    }

    /// Returns the fate of a write; `None` if the store reports none.
    async fn fate(&self, _key: &str, _name: &str) -> Result<Option<Fate>, OperationError> {
        Ok(None)
    }

    /// Returns the store's own count of lost writes; `None` if it has none.
    async fn store_loss_count(&self) -> Result<Option<StoreLossCount>, OperationError> {
        Ok(None)
    }

    /// Returns whether the nodes are equal.
    async fn agreement(&self) -> NodeAgreement {
        NodeAgreement::Reached
    }
}

tetrarch_runtime::debug_as_name!(Target);

/// A target that answers at once and stores nothing: it measures the cost of the load generator.
#[derive(Debug)]
pub struct NullTarget;

#[boxed]
impl Target for NullTarget {
    fn sites(&self) -> u64 {
        3
    }

    async fn read(&self, _site: u64, _key: &str) -> Result<ReadView, OperationError> {
        tokio::task::yield_now().await;
        Ok(ReadView::default())
    }

    async fn write(
        &self,
        _site: u64,
        _key: &str,
        _value: Bytes,
        _replaces: Replaces<'_>,
    ) -> Result<WriteAck, OperationError> {
        tokio::task::yield_now().await;
        Ok(WriteAck::default())
    }

    async fn change(
        &self,
        _site: u64,
        _key: &str,
        _change: &Change,
    ) -> Result<WriteAck, OperationError> {
        tokio::task::yield_now().await;
        Ok(WriteAck::default())
    }
}
