//! The types that a client shares with the server, so that it need not compile the state machine.
//!
//! Promises: pure; the encodings are stored and sent, and never change. `model` and `placement` export these types too.

pub mod dot;
pub mod id;
pub mod kubernetes;
pub mod layout;
pub mod limits;
pub mod sealed_text;
pub mod text;
pub mod zone;

pub use dot::{Actor, Vector};
pub use id::{NamespaceId, NodeId};
pub use layout::{Layout, slot_of};
