//! Workloads of eventual namespaces, in which every node accepts reads and writes during any
//! partition.
//!
//! Why it exists: responses cannot be checked against a log order here. What can be checked are
//! guarantees about the final state (all replicas are equal, and every acknowledged write is
//! accounted for) and about the time before (each node answers by itself, and never forgets an
//! accepted write).
//!
//! Promises: one thread executes the final tasks, one node after the other, with the node in the
//! task, so that the check for convergence comes before the tasks that rely on it.

pub mod ack_ttl;
pub mod converge;
pub mod crdt;
pub mod eventual_requests;
pub mod loss;
pub mod resurrection;

use std::sync::OnceLock;

use tokio::time::Instant;

use crate::api::{Api, ApiError};
use crate::checker::anomalies::{number, text};
use crate::history::Value;
use crate::node_urls::NodeUrls;
use crate::workload::Task;

/// The namespaces of a workload, one for each type that it tests.
#[derive(Debug)]
pub(crate) struct Spaces {
    stem: &'static str,
    types: &'static [&'static str],
    nodes: OnceLock<NodeUrls>,
    over: OnceLock<Instant>,
}

impl Spaces {
    /// Creates namespaces for these types; they do not exist in the cluster yet.
    pub(crate) const fn of(stem: &'static str, types: &'static [&'static str]) -> Self {
        Self { stem, types, nodes: OnceLock::new(), over: OnceLock::new() }
    }

    /// Creates them in the cluster and waits until every node serves them.
    pub(crate) async fn make(&self, api: &Api) -> Result<(), ApiError> {
        self.nodes.get_or_init(|| api.node_urls().clone());
        for data_type in self.types {
            eventual_requests::make(api, &self.name(api, data_type), data_type).await?;
        }
        Ok(())
    }

    /// Returns when all faults were over, which is the time of the first call: all namespaces then
    /// have had the same time.
    pub(crate) fn over(&self) -> Instant {
        *self.over.get_or_init(Instant::now)
    }

    /// Returns the name of the namespace of a type.
    pub(crate) fn name(&self, api: &Api, data_type: &str) -> String {
        api.unique_name(&format!("{}-{data_type}", self.stem))
    }

    /// Returns the number of nodes that clients use now.
    pub(crate) fn node_count(&self) -> u64 {
        self.nodes.get().map_or(0, |nodes| nodes.numbers().len() as u64)
    }

    /// Returns a final task for each type and node: `[node type]`.
    pub(crate) fn each(&self, f: &'static str) -> impl Iterator<Item = (u64, Task)> + '_ {
        self.types.iter().flat_map(move |data_type| self.each_node(f, vec![(*data_type).into()]))
    }

    /// Returns a final task for each node that is now in the cluster: `[node rest…]`.
    pub(crate) fn each_node(
        &self,
        f: &'static str,
        rest: Vec<Value>,
    ) -> impl Iterator<Item = (u64, Task)> + '_ {
        let nodes = self.nodes.get().map(NodeUrls::numbers).unwrap_or_default();
        nodes.into_iter().map(move |node| {
            let mut value = vec![Value::Int(i64::from(node))];
            value.extend(rest.iter().cloned());
            (0, Task { f: f.to_owned(), value: Value::List(value) })
        })
    }
}

/// Returns the node and the type of a final task.
fn node_and_type(task: &Task) -> Option<(u32, &str)> {
    let node = u32::try_from(number(&task.value, 0)?).ok()?;
    Some((node, text(&task.value, 1)?))
}
