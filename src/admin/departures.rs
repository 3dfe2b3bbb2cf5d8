//! An operator's orders that change the members: remove, replace, and their cancellation.
//!
//! Promises: an order that the answering nodes could not end is refused before it reaches the log, if
//! the request has time for the check. Each order may be repeated without harm. Relies on
//! `placement::waits` for the decision, and on [`waits`](super::waits) to name what a change waits for
//! if a node fails later.

use std::sync::Arc;

use futures_util::future::join_all;

use crate::Admin;
use crate::limits::{ORDER_CHECK_MAX, ORDER_CHECK_PAUSE};
use crate::rpc_server::STATUS;
use tetrarch_model::NodeId;
use tetrarch_placement::waits::refusal;
use tetrarch_placement::{
    Catalog, CatalogCommand, ClusterFacts, NodeFacts, PlacementCommand, RejectionCode,
};
use tetrarch_runtime::boxed;
use tetrarch_service::CatalogChange;
use tetrarch_service::error::{ErrorKind, ServiceError};
use tetrarch_service::request::Context;

impl Admin {
    /// Begins to remove a node, or to replace it by `successor`, and gives up the writes of eventual
    /// namespaces that only it has if it stays silent. For a node that leaves already, only the
    /// latter is done.
    ///
    /// # Errors
    ///
    /// As [`Admin::remove_node`] and [`Admin::replace`].
    #[boxed]
    pub async fn drop_node(
        &self,
        node: NodeId,
        successor: Option<NodeId>,
        context: Context,
    ) -> Result<CatalogChange, ServiceError> {
        self.change_placement(PlacementCommand::DropNode { node, successor }, &context).await
    }

    /// Lets a node stay that is being removed or replaced. The node accepts eventual writes again, and gets
    /// its share of the replicas.
    ///
    /// # Errors
    ///
    /// `Refused` when the node is removed already.
    #[boxed]
    pub async fn cancel_removal(
        &self,
        node: NodeId,
        context: Context,
    ) -> Result<CatalogChange, ServiceError> {
        let command = CatalogCommand::Placement(PlacementCommand::CancelRemoval { node });
        self.service.change(&command, &context).await
    }

    /// Refuses an order that the answering nodes could not end. With thousands of groups the check may
    /// need more time than the request has. The order is then accepted, and the status names its waits.
    pub(super) async fn check_can_end(
        &self,
        command: &CatalogCommand,
        context: &Context,
    ) -> Result<(), ServiceError> {
        self.coordinator.wait_for_catalog(context).await?;
        let env = &self.coordinator.env;
        let began = env.clock.now();
        let wait_max = ORDER_CHECK_MAX.min(context.deadline.since(began) / 4);
        let mut known = None;
        loop {
            let catalog = Arc::clone(&self.service.newest_routes(context).await?.catalog);
            let (facts, command) = (self.present_facts(&catalog, context).await, command.clone());
            let check = env.tasks.blocking(move || refusal(&catalog, &facts, &command));
            let limit = context.deadline.since(env.clock.now()) / 2;
            let checked = tokio::time::timeout(limit, check).await;
            let Some(reason) = checked.unwrap_or(known) else { return Ok(()) };
            if self.service.is_retried_change(context).await? {
                return Ok(());
            }
            // A node that has just started answers in a moment.
            if env.clock.now().since(began) >= wait_max {
                return Err(ErrorKind::Refused { code: RejectionCode::TooFewNodes, reason }.into());
            }
            known = Some(reason);
            tokio::time::sleep(ORDER_CHECK_PAUSE).await;
        }
    }

    /// Returns the driver's facts, which are some seconds old, corrected by who answers now.
    async fn present_facts(&self, catalog: &Catalog, context: &Context) -> ClusterFacts {
        let coordinator = &self.coordinator;
        let limit = context.deadline.since(coordinator.env.clock.now()) / 4;
        let report = tokio::time::timeout(limit, coordinator.groups.placement()).await;
        let mut facts = report.ok().flatten().unwrap_or_default().facts;
        let doubtful = catalog.present_nodes().map(|(node, _)| node).filter(|node| {
            *node != coordinator.node
                && (facts.silent_ms(*node) > 0 || !coordinator.transport.is_connected(*node))
        });
        let ask = |node| async move {
            let reply = tokio::time::timeout(limit, self.call_node(node, &STATUS)).await;
            (node, matches!(reply, Ok(Some(_))))
        };
        let mut answers = join_all(doubtful.map(ask)).await;
        answers.push((coordinator.node, true));
        for (node, is_answering) in answers {
            match (is_answering, facts.silent_ms(node) > 0) {
                // A node without facts counts as one that answers.
                (true, true) => drop(facts.nodes.remove(&node)),
                (false, false) => {
                    facts.nodes.insert(node, NodeFacts { silent_ms: 1, ..NodeFacts::default() });
                }
                (true, false) | (false, true) => {}
            }
        }
        facts
    }
}
