//! Copies the idempotency records of the old namespace to group 0.
//!
//! Promises: every record that the old namespace has is copied, a page at a time. A repetition, also
//! by a driver that is late, adds nothing that is wrong. Relies on the freeze: no record is added
//! meanwhile.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::limits::{SWITCH_CALL_MAX, SWITCH_PAGE_BYTES, SWITCH_PAGE_RECORDS};
use crate::mode_switch::JobError;
use crate::mode_switch::copy::CopyJob;
use crate::mode_switch::freeze::context;
use crate::rpc_server::SWITCH_RECORDS;
use tetrarch_model::inherited::{InheritedChange, InheritedRecord};
use tetrarch_model::records::{GROUP_COUNTS_KEY, Origins};
use tetrarch_model::rows::{IDEMPOTENCY, RECORD, namespace_rows};
use tetrarch_model::{ApplyError, Command, GroupId, NamespaceId, NodeId};
use tetrarch_placement::Mode;
use tetrarch_service::replica_read::{
    PageQuery, ReplicaQuery, RowFields, read_index, read_page, scan_error,
};
use tetrarch_service::routing::forward::GroupRequest;
use tetrarch_service::routing::retry::{RoutedRequest, execute_with_retry};
use tetrarch_service::routing::route::{RoutingTable, Target};
use tetrarch_service::scan::range::after;
use tetrarch_service::{Coordinator, ServiceError, internal};

/// Records of a replica of an eventual namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RecordPage {
    /// The records, and the hash after which more may follow.
    Found(Vec<InheritedRecord>, Option<u64>),
    /// The node cannot read them; the reason.
    Failed(String),
}

impl RecordPage {
    /// Reads the page after a hash from the replica of this node.
    pub(crate) async fn read(
        coordinator: &Coordinator,
        namespace: NamespaceId,
        after: Option<u64>,
    ) -> Self {
        let Some(shard) = coordinator.shards.shard(namespace) else {
            return Self::Failed("the namespace is not open there".to_owned());
        };
        match shard.idempotency_records(after, SWITCH_PAGE_RECORDS).await {
            Ok((records, next)) => Self::Found(records, next),
            Err(error) => Self::Failed(error.to_string()),
        }
    }
}

impl CopyJob<'_> {
    /// Copies the idempotency records.
    pub(in crate::mode_switch) async fn copy_records(&self) -> Result<(), JobError> {
        let catalog = Arc::clone(&self.routes.catalog);
        // Also without records of its own the old namespace may have inherited some.
        self.add(Vec::new()).await?;
        if self.from.mode == Mode::Linearizable {
            for group in catalog.groups_of(self.from) {
                self.copy_of_group(group).await?;
            }
        } else {
            // A node that has received a write by a state sync lacks its record.
            let nodes: Vec<NodeId> = catalog.present_nodes().map(|(node, _)| node).collect();
            for node in nodes {
                self.copy_of_node(node).await?;
            }
        }
        Ok(())
    }

    async fn copy_of_group(&self, group: GroupId) -> Result<(), ServiceError> {
        let reader = &*self.service.query_context.reader;
        let deadline = || context(&self.service.coordinator).deadline;
        let at_least = read_index(reader, group, deadline()).await.map_err(scan_error)?;
        let damaged = |error: ApplyError| internal(group, &error.to_string());
        let counts = Bytes::from_static(GROUP_COUNTS_KEY);
        let query = ReplicaQuery::Page(page_query(counts.clone(), after(&counts), at_least));
        let page = read_page(reader, group, query, deadline()).await.map_err(scan_error)?;
        let origins = Origins::decode(page.items.first().and_then(|item| item.row.as_ref()));
        let origins = origins.map_err(damaged)?;
        for kind in [IDEMPOTENCY, RECORD] {
            let (first, to) = namespace_rows(kind, self.from.id);
            let mut next = Some(first);
            while let Some(from) = next {
                let query = ReplicaQuery::Page(page_query(from, to.clone(), at_least));
                let page = read_page(reader, group, query, deadline()).await.map_err(scan_error)?;
                let rows = page.items.iter().filter_map(|item| Some((item, item.row.as_ref()?)));
                let records: Result<Vec<_>, _> = rows
                    .map(|(item, row)| InheritedRecord::of_group(&item.key, row, &origins))
                    .collect();
                self.add_missing(records.map_err(damaged)?.concat()).await?;
                next = page.next;
            }
        }
        Ok(())
    }

    async fn copy_of_node(&self, node: NodeId) -> Result<(), JobError> {
        let mut after = None;
        loop {
            match self.page_of_node(node, after).await {
                RecordPage::Found(records, next) => {
                    self.add_missing(records).await?;
                    after = next;
                }
                RecordPage::Failed(reason) => {
                    return Err(JobError::Wait(format!(
                        "node {node} has not sent its idempotency records: {reason}"
                    )));
                }
            }
            if after.is_none() {
                return Ok(());
            }
        }
    }

    async fn page_of_node(&self, node: NodeId, after: Option<u64>) -> RecordPage {
        let (coordinator, namespace) = (&self.service.coordinator, self.from.id);
        if node == coordinator.node {
            return RecordPage::read(coordinator, namespace, after).await;
        }
        let transport = &coordinator.leaders.detours;
        let call = SWITCH_RECORDS.call(transport, node, &(namespace, after), SWITCH_CALL_MAX);
        match tokio::time::timeout(SWITCH_CALL_MAX, call).await {
            Ok(Ok(page)) => page,
            Ok(Err(error)) => RecordPage::Failed(error.to_string()),
            Err(_elapsed) => RecordPage::Failed("no response".to_owned()),
        }
    }

    /// Adds the records that no other node has sent, and no earlier run has copied.
    async fn add_missing(&self, mut records: Vec<InheritedRecord>) -> Result<(), ServiceError> {
        let (coordinator, to) = (Arc::clone(&self.service.coordinator), self.switch.to.id);
        let missing = move || {
            records.retain(|InheritedRecord { hash, request }| {
                !coordinator.inherited_requests(to, hash).is_ok_and(|all| all.contains(request))
            });
            records
        };
        let missing = self.service.coordinator.env.tasks.blocking(missing).await;
        if missing.is_empty() { Ok(()) } else { self.add(missing).await }
    }

    async fn add(&self, records: Vec<InheritedRecord>) -> Result<(), ServiceError> {
        let (namespace, from) = (self.switch.to.id, self.from.id);
        propose(&self.service.coordinator, InheritedChange::Add { namespace, from, records }).await
    }
}

/// Returns the query for a page of rows.
pub(super) const fn page_query(from: Bytes, to: Bytes, at_least: u64) -> PageQuery {
    PageQuery {
        from,
        to,
        reverse: false,
        at: None,
        at_least,
        limit: SWITCH_PAGE_RECORDS,
        bytes_max: SWITCH_PAGE_BYTES,
        fields: RowFields::Rows,
        grouping: None,
    }
}

/// Makes a change in group 0.
pub(super) async fn propose(
    coordinator: &Coordinator,
    change: InheritedChange,
) -> Result<(), ServiceError> {
    let command = Command::Inherited(change).encode();
    let router = |_: &RoutingTable| {
        let request = GroupRequest::Propose(command.clone());
        Ok(RoutedRequest::idempotent(Target::System, request))
    };
    execute_with_retry(coordinator, &context(coordinator), &router).await.map(drop)
}
