//! What the route of a restore needs of the package that has etcd's semantics, which lies above this one.

use std::collections::BTreeMap;
use std::sync::Arc;

use tetrarch_model::etcd::{GrantKind, KeyValue, Refusal};
use tetrarch_runtime::boxed;
use tetrarch_service::{Context, ServiceError};

/// Fills a namespace with the layout `etcd` or `kubernetes`.
#[boxed]
pub trait EtcdLoader: Send + Sync {
    /// Creates leases, with their times to live in milliseconds, and stores keys in the namespace that has this
    /// alias of a restore.
    async fn load(
        &self,
        alias: &Arc<str>,
        leases: BTreeMap<i64, (u64, GrantKind)>,
        keys: Vec<KeyValue>,
        context: &Context,
    ) -> Result<Result<(), Refusal>, ServiceError>;
}

tetrarch_runtime::debug_as_name!(EtcdLoader);
