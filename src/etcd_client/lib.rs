//! The messages of etcd's v3 API in both of their encodings, and a small gRPC client.
//!
//! Why it exists: the server of that API, the command that copies an etcd, the benchmark and the tests share the
//! messages. They are declared by hand, so that the build needs no protoc.
//!
//! Does not know: what a request does.

pub mod calls;
mod client;
pub mod frames;
pub mod http2;
mod json;
pub mod messages;
mod status;

pub use client::{EtcdClient, Receiver, Sender};
pub use prost::Message;
pub use status::{Code, Status};
