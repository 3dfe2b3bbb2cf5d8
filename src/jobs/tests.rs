//! Tests of restores and mode switches.

use std::ops::Deref;
use std::time::Duration;

use bytes::Bytes;

use super::*;
use tetrarch_consensus::ProposeError;
use tetrarch_model::{KeyExpiry, WriteOp};
use tetrarch_service::testing::{LinkState, World, get, is_put, put, value, within};
use tetrarch_service::{
    Access, Context, ErrorKind, IdempotencyKey, KeyRange, KeyStep, NamespaceRequest, Namespaces,
    Outcome, ReadMode, ServiceError, Step, TxnRequest, WriteResult,
};

mod restore;
mod switch;
mod switch_with_shards;

impl Deref for Jobs {
    type Target = Service;

    fn deref(&self) -> &Service {
        &self.service
    }
}

/// Returns the jobs of a node, which answer the other nodes.
pub(crate) fn jobs(world: &World, service: Service) -> Jobs {
    let jobs = Jobs::new(service);
    world.register(jobs.node(), Arc::new(jobs.clone()));
    jobs
}
