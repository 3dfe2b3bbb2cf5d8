//! What an import must know about its namespace and its cluster.
//!
//! It needs the type of an eventual namespace, which decides the operations for a record. At times it also needs to
//! know that all nodes have the earlier writes. To set a counter, an import replaces its old value and then adds the
//! new one. But a node replaces only the additions that it has received, and any node may get the request. If that node
//! lacked an earlier addition of 5, a counter that is imported as 7 would end as 12.
//!
//! Promises: the type is asked for once, by a request that a node can answer while it is cut off.

use std::collections::BTreeMap;

use tokio::sync::OnceCell;

use crate::limits::{
    IMPORT_CONVERGENCE_PAUSE_FIRST, IMPORT_CONVERGENCE_PAUSE_MAX, IMPORT_CONVERGENCE_WAIT_MAX,
};
use crate::record_ops::USE_NS_EXPORT;
use tetrarch_client::{Client, ClientError, lacks};
use tetrarch_runtime::{Backoff, Env};

/// The version vector of each node, which says what writes it has.
type NodeVectors = BTreeMap<u64, String>;

/// The namespace of an import.
#[derive(Debug)]
pub(super) struct ImportTarget {
    client: Client,
    ns: String,
    env: Env,
    data_type: OnceCell<Result<Option<String>, ClientError>>,
}

impl ImportTarget {
    pub(super) fn new(client: Client, ns: String, env: &Env) -> Self {
        Self { client, ns, env: env.clone(), data_type: OnceCell::new() }
    }

    /// Returns the type of an eventual namespace, `None` for a linearizable one, or why the type is unknown.
    pub(super) async fn data_type(&self) -> Result<Option<&str>, &ClientError> {
        let ask = async || match self.client.vector(&self.ns).await {
            Ok(view) => Ok(Some(view.data_type)),
            Err(error) if error.code() == Some("mode_unsupported") => Ok(None),
            Err(error) => Err(error),
        };
        self.data_type.get_or_init(ask).await.as_ref().map(Option::as_deref)
    }

    /// Whether concurrent puts of a key stay as siblings.
    pub(super) async fn has_siblings(&self) -> bool {
        matches!(self.data_type().await, Ok(Some("mv")))
    }

    /// Returns whether the namespace is known to have reached its quota or a ceiling.
    pub(super) async fn is_at_quota(&self) -> bool {
        let Ok(document) = self.client.namespace_document(&self.ns).await else { return false };
        document.quota_reached == Some(true)
    }

    /// Waits until every node has the writes that any node has now. The error begins with the `risk` of going on.
    pub(super) async fn wait_for_earlier_writes(&self, risk: &str) -> Result<(), String> {
        let mut backoff =
            Backoff::new(IMPORT_CONVERGENCE_PAUSE_FIRST, IMPORT_CONVERGENCE_PAUSE_MAX);
        let deadline = self.env.clock.now() + IMPORT_CONVERGENCE_WAIT_MAX;
        // The first complete answer is the goal, so that writes which arrive later do not prolong the wait.
        let mut earlier = None;
        loop {
            let checked = self.vectors().await.and_then(|vectors| {
                check_received(earlier.get_or_insert_with(|| vectors.clone()), &vectors)
            });
            let Err(reason) = checked else { return Ok(()) };
            if self.env.clock.now() >= deadline {
                return Err(format!(
                    "{risk}, since {reason}; wait until `tetrarch ns convergence {}` succeeds, or {USE_NS_EXPORT}",
                    self.ns
                ));
            }
            tokio::time::sleep(backoff.pause()).await;
            backoff.grow();
        }
    }

    /// Returns the present vectors. Fails unless all nodes respond.
    async fn vectors(&self) -> Result<NodeVectors, String> {
        let answer = self.client.convergence(&self.ns).await;
        let view = answer.map_err(|error| format!("the nodes cannot be compared ({error})"))?;
        let mut vectors = NodeVectors::new();
        for member in view.members {
            let silent = || format!("node {} does not respond", member.node);
            vectors.insert(member.node, member.vector.ok_or_else(silent)?);
        }
        Ok(vectors)
    }
}

/// Fails unless each node now has all that any node had earlier.
fn check_received(earlier: &NodeVectors, now: &NodeVectors) -> Result<(), String> {
    for (node, vector) in now {
        if earlier.values().any(|other| lacks(vector, other) != Some(false)) {
            return Err(format!("node {node} lacks writes that another node has"));
        }
    }
    Ok(())
}
