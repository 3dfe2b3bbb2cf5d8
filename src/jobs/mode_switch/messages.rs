//! The requests of the driver of a mode switch to other nodes, and the responses.
//!
//! Promises: new variants go to the end.

use serde::{Deserialize, Serialize};

use tetrarch_model::NamespaceId;
use tetrarch_model::eventual::Vector;

/// A request of the driver.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum FreezeRequest {
    /// Close the replica for writes, durably, and return its vector.
    Close {
        /// The namespace.
        namespace: NamespaceId,
        /// The epoch of the catalog that closes it.
        epoch: u64,
        /// Whether to close it for reads too.
        sealed: bool,
    },
    /// Return the vector of the replica, once it includes this one.
    Has {
        /// The namespace.
        namespace: NamespaceId,
        /// The required vector.
        vector: Vector,
    },
}

/// A response to the driver.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum FreezeReply {
    /// The request is done; the vector of the replica.
    Has(Vector),
    /// The request is not done; the reason.
    Failed(String),
}
