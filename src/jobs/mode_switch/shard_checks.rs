//! The steps of a mode switch that a restore of an eventual namespace needs too.
//!
//! Promises: those of `freeze`.

use std::collections::BTreeSet;

use futures_util::future::join_all;

use super::JobError;
use super::freeze::{Freeze, call_node, handle_request};
use super::key_reader::KeyReader;
use super::messages::{FreezeReply, FreezeRequest};
use crate::Jobs;
use tetrarch_model::eventual::Vector;
use tetrarch_model::{NamespaceId, NodeId};
use tetrarch_placement::{Catalog, NamespaceEntry};
use tetrarch_runtime::CollectBTree;
use tetrarch_service::ServiceError;

impl Jobs {
    /// Closes an eventual namespace on all nodes, as the catalog has since `epoch`, and waits until
    /// this node has all its writes.
    pub(crate) async fn close_shards(
        &self,
        catalog: &Catalog,
        entry: &NamespaceEntry,
        epoch: u64,
    ) -> Result<(), ServiceError> {
        let coordinator = &self.coordinator;
        Ok(Freeze { coordinator, catalog, from: entry, epoch, sealed: true }.close().await?)
    }

    /// Returns whether an eventual namespace has a key on this node.
    pub(crate) async fn shard_has_keys(
        &self,
        namespace: NamespaceId,
    ) -> Result<bool, ServiceError> {
        let shard = super::freeze::shard(&self.coordinator, namespace)?.with_expired();
        let mut keys = KeyReader::Shard { shard, from: Some(bytes::Bytes::new()) };
        let page: Result<_, JobError> = keys.next(&self.service).await;
        Ok(!page?.is_empty())
    }

    /// Waits for some seconds until every node has the operations of a vector; returns the nodes
    /// that have them.
    pub(crate) async fn nodes_with(
        &self,
        catalog: &Catalog,
        namespace: NamespaceId,
        vector: &Vector,
    ) -> BTreeSet<NodeId> {
        let coordinator = &self.coordinator;
        let request = &FreezeRequest::Has { namespace, vector: vector.clone() };
        let ask = |node: NodeId| async move {
            let reply = if node == coordinator.node {
                handle_request(coordinator, request.clone()).await
            } else {
                call_node(coordinator, node, request).await
            };
            matches!(reply, FreezeReply::Has(_)).then_some(node)
        };
        let replies = join_all(catalog.present_nodes().map(|(node, _)| ask(node))).await;
        replies.into_iter().flatten().collect_btree()
    }
}
