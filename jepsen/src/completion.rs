//! The result of an operation, which the API client derives from a response and a workload returns.

use std::collections::BTreeMap;

use crate::history::{LogPosition, Value};

/// How an operation ended.
#[derive(Clone, Debug, PartialEq)]
pub enum OperationOutcome {
    /// It took effect.
    Ok,
    /// It certainly had no effect; with the error code.
    Fail(String),
    /// It is unknown whether it took effect; with the reason.
    Info(String),
}

/// The result of an operation.
#[derive(Clone, Debug)]
pub struct Completion {
    /// How it ended.
    pub outcome: OperationOutcome,
    /// The result, in the form that the checkers expect.
    pub value: Value,
    /// The node that received the request.
    pub node: Option<u32>,
    /// The log position that the response reflects.
    pub log_position: Option<LogPosition>,
    /// Further values for the checkers of this workload.
    pub extra: BTreeMap<String, Value>,
}
