//! Gives a request the routing table that it needs, and waits for it while the node starts.

use std::sync::Arc;

use futures_util::FutureExt;

use super::{Context, Coordinator, ErrorKind, RoutingTable, ServiceError, no_catalog};

impl Coordinator {
    /// Returns the routing table of a bootstrapped cluster.
    pub fn routing_table(&self) -> Option<Arc<RoutingTable>> {
        self.routing_table.get()
    }

    /// Returns a routing table that contains this linearizable namespace; the newest catalog is
    /// requested if this node's lacks it.
    pub async fn linearizable_routing_table(
        &self,
        namespace: &str,
        context: &Context,
    ) -> Result<Arc<RoutingTable>, ServiceError> {
        if let Some(map) = self.routing_table()
            && map.namespace(namespace).is_ok()
        {
            return Ok(map);
        }
        let map = self.routing_table_with(namespace, context).boxed().await?;
        map.namespace(namespace)?;
        Ok(map)
    }

    /// Returns a routing table that contains this namespace, of either mode.
    pub(crate) async fn routing_table_with(
        &self,
        namespace: &str,
        context: &Context,
    ) -> Result<Arc<RoutingTable>, ServiceError> {
        let map = self.wait_for_catalog(context).await?;
        if map.catalog.namespace(namespace).is_some() {
            return Ok(map);
        }
        self.catalog_refresher.catalog(context.deadline).boxed().await?;
        let map = self.routing_table().ok_or_else(no_catalog)?;
        match map.catalog.namespace(namespace) {
            Some(_) => Ok(map),
            None => Err(crate::routing::route::missing_namespace(&map.catalog, namespace)),
        }
    }

    /// Returns the routing table, and waits for it while the node starts.
    pub async fn wait_for_catalog(
        &self,
        context: &Context,
    ) -> Result<Arc<RoutingTable>, ServiceError> {
        match self.routing_table() {
            Some(map) => Ok(map),
            // Boxed, because every request would be larger by this future.
            None => self.wait_for_first_catalog(context).boxed().await,
        }
    }

    async fn wait_for_first_catalog(
        &self,
        context: &Context,
    ) -> Result<Arc<RoutingTable>, ServiceError> {
        let remaining = context.deadline.since(self.env.clock.now());
        let mut watch = self.groups.catalog();
        let known = watch.wait_for(|c| c.as_ref().is_some_and(|c| c.is_founded()));
        // The routing table shows whether the catalog came, the time ran out or the consensus
        // module stopped.
        tokio::select! {
            known = tokio::time::timeout(remaining, known) => drop(known),
            () = self.env.tasks.waits_ended() => {}
        }
        self.routing_table().ok_or_else(|| match self.env.tasks.progress().text() {
            // The usual reason is missing founding members.
            Some(why) => {
                let reason = format!("this node knows no catalog yet: {why}");
                ErrorKind::Unavailable { reason }.into()
            }
            None => no_catalog(),
        })
    }
}
