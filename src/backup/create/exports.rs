//! Reads the exports of eventual namespaces.

use bytes::BytesMut;

use tetrarch_client::{Client, lacks};
use tetrarch_wire::ClusterView;

use super::reader::BackupReader;
use crate::error::BackupError;
use crate::limits::{CHUNK_BYTES_MAX, EVENTUAL_WAIT_MAX, EVENTUAL_WAIT_TICK};
use crate::manifest::EventualExport;

impl BackupReader<'_> {
    /// Returns a client of a node that has all writes of an eventual namespace which the nodes that answer
    /// have now. A write is acknowledged as soon as one node has it.
    async fn complete_node(
        &self,
        cluster: &ClusterView,
        namespace: &str,
    ) -> Result<Client, BackupError> {
        let (mut nodes, mut wanted) = (Vec::new(), Vec::new());
        for node in &cluster.nodes {
            let Ok(client) = (self.source().node)(&node.address) else { continue };
            if let Ok(found) = client.vector(namespace).await {
                nodes.push(client);
                wanted.push(found.vector);
            }
        }
        let Some(node) = nodes.into_iter().next() else {
            return Ok(self.source().client.clone());
        };
        let began = self.env.clock.now();
        while self.env.clock.now().since(began) < EVENTUAL_WAIT_MAX {
            if let Ok(own) = node.vector(namespace).await
                && wanted.iter().all(|other| lacks(&own.vector, other) == Some(false))
            {
                return Ok(node);
            }
            tokio::time::sleep(EVENTUAL_WAIT_TICK).await;
        }
        Err(BackupError::NotConverged(namespace.to_owned()))
    }

    /// Stores the export of an eventual namespace; `None` if it was deleted meanwhile.
    pub(super) async fn eventual(
        &mut self,
        cluster: &ClusterView,
        namespace: &str,
    ) -> Result<Option<EventualExport>, BackupError> {
        let failed = |source| {
            let what = format!("cannot export the namespace {namespace}");
            BackupError::Cluster { what, source }
        };
        let node = self.complete_node(cluster, namespace).await?;
        let mut export = match node.export_copy(namespace, None).await {
            Ok(export) => export,
            Err(error) if error.code() == Some("namespace_not_found") => return Ok(None),
            Err(error) => return Err(failed(error)),
        };
        let (mut parts, mut content) = (Vec::new(), BytesMut::new());
        while let Some(bytes) = export.next().await.map_err(failed)? {
            self.received(&bytes, namespace).await;
            content.extend_from_slice(&bytes);
            if content.len() >= CHUNK_BYTES_MAX {
                let full = content.split().freeze();
                parts.push(self.store(full).await?);
            }
        }
        if !content.is_empty() {
            parts.push(self.store(content.freeze()).await?);
        }
        Ok(Some(EventualExport { namespace: namespace.to_owned(), parts }))
    }
}
