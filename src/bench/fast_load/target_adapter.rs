//! Adapts any [`Target`] to the fast load, for stores without their own connections here.
//!
//! Promises: the guarantees and the costs are those of the target.

use std::sync::Arc;

use bytes::Bytes;

use super::{LoadConnection, LoadConnections};
use crate::targets::{OperationError, Replaces, Target};
use tetrarch_runtime::boxed;

/// Connections through a target.
#[derive(Debug)]
pub struct TargetConnections(pub Arc<dyn Target>);

impl LoadConnections for TargetConnections {
    fn sites(&self) -> u64 {
        self.0.sites()
    }

    fn connection(&self, number: u64) -> Box<dyn LoadConnection> {
        let site = 1 + number % self.0.sites().max(1);
        Box::new(TargetConnection { target: Arc::clone(&self.0), site, last_read: Bytes::new() })
    }
}

struct TargetConnection {
    target: Arc<dyn Target>,
    site: u64,
    /// The value that was read last.
    last_read: Bytes,
}

#[boxed]
impl LoadConnection for TargetConnection {
    async fn put(&mut self, key: &str, value: &[u8]) -> Result<(), OperationError> {
        let value = Bytes::copy_from_slice(value);
        self.target.write(self.site, key, value, Replaces::Anything).await.map(drop)
    }

    async fn get(&mut self, key: &str) -> Result<Option<&[u8]>, OperationError> {
        let view = self.target.read(self.site, key).await?;
        let Some(first) = view.values.into_iter().next() else { return Ok(None) };
        self.last_read = first.value;
        Ok(Some(&self.last_read))
    }
}
