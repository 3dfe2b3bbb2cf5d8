//! The load of a run: the operations of a workload, each recorded for the verification.

pub mod dispatch;
pub mod locality;
pub(crate) mod operation_source;
pub mod operations;
pub mod visibility;
pub mod workload;
