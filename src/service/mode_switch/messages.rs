//! The requests of the driver of a mode switch to other nodes, and the responses.
//!
//! Promises: decoding returns what was encoded; new variants go to the end. Relies on [`codec`].

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use tetrarch_model::NamespaceId;
use tetrarch_model::codec::{self, CodecError};
use tetrarch_model::eventual::Vector;

use super::Progress;
use super::inherited::collect::RecordPage;

/// A request of the driver.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum FreezeRequest {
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
pub(super) enum FreezeReply {
    /// The request is done; the vector of the replica.
    Has(Vector),
    /// The request is not done; the reason.
    Failed(String),
}

/// A request on the mode switch channel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum SwitchCall {
    /// A request of the driver to a node with a replica.
    Freeze(FreezeRequest),
    /// A request to the driver for the progress of a job.
    Progress(u64),
    /// A request of the driver for a page of a replica's idempotency records. Needs catalog format 3.
    Records {
        /// The namespace.
        namespace: NamespaceId,
        /// The hash after which the page begins.
        after: Option<u64>,
    },
}

const WHAT: &str = "mode switch message";

impl FreezeRequest {
    pub(super) fn encode(&self) -> Bytes {
        SwitchCall::Freeze(self.clone()).encode()
    }
}

macro_rules! coded {
    ($name:ty) => {
        impl $name {
            pub(super) fn encode(&self) -> Bytes {
                codec::seal_whole(self, 64)
            }

            pub(super) fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
                codec::open_whole(WHAT, bytes)
            }
        }
    };
}

coded!(SwitchCall);
coded!(FreezeReply);
coded!(Progress);
coded!(RecordPage);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decoding_returns_what_was_encoded() {
        let request = FreezeRequest::Close { namespace: NamespaceId(3), epoch: 9, sealed: true };
        let call = SwitchCall::Freeze(request.clone());
        assert_eq!(SwitchCall::decode(&request.encode()).unwrap(), call);
        let reply = FreezeReply::Failed("not yet".to_owned());
        assert_eq!(FreezeReply::decode(&reply.encode()).unwrap(), reply);
        assert!(FreezeReply::decode(&Bytes::from_static(&[9, 9])).is_err());
    }
}
