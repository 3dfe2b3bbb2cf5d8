//! Removes inherited idempotency records when their time is over.
//!
//! Promises: records stay for at least `IDEMPOTENCY_KEEP` after their switch has ended, by the
//! monotonic clock of the node that removes them. Every node measures that time, so that a new leader
//! of group 0 need not begin again; a node that restarts does. The records of a switch that was
//! stopped, and of a deleted namespace, are removed in the same way.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::limits::{SWITCH_PAGE_RECORDS, SWITCH_RECORDS_TICK};
use crate::mode_switch::freeze::context;
use crate::mode_switch::record_copy::{page_query, propose};
use tetrarch_consensus::maintenance::limits::IDEMPOTENCY_KEEP;
use tetrarch_model::inherited::{InheritedChange, split_row_key};
use tetrarch_model::rows::{INHERITED, kind_rows, namespace_rows};
use tetrarch_model::{GroupId, NamespaceId};
use tetrarch_placement::NamespaceEntry;
use tetrarch_runtime::{CollectBTree, Instant};
use tetrarch_service::replica_read::{
    PageQuery, PageResponse, ReplicaQuery, RowFields, read_page, scan_error,
};
use tetrarch_service::{Service, ServiceError, no_catalog};

/// For each namespace with inherited records, when this node first saw that its switch had ended.
type Ended = BTreeMap<NamespaceId, Instant>;

/// Removes expired records while this node leads group 0, for ever.
pub(in crate::mode_switch) async fn run(service: &Service) {
    let mut ended = Ended::new();
    loop {
        tokio::time::sleep(SWITCH_RECORDS_TICK).await;
        if let Err(error) = expire(service, &mut ended).await {
            tracing::debug!(%error, "cannot remove the idempotency records of a mode switch");
        }
    }
}

async fn expire(service: &Service, ended: &mut Ended) -> Result<(), ServiceError> {
    let coordinator = &service.coordinator;
    let heirs = namespaces_with_records(service).await?;
    // Read after the rows, so that it has the switches that have written them.
    let routes = coordinator.routing_table().ok_or_else(no_catalog)?;
    let hidden = || routes.catalog.namespaces.values().filter_map(NamespaceEntry::hidden);
    let now = coordinator.env.clock.now();
    *ended = heirs
        .into_iter()
        .filter(|id| *id < routes.catalog.next_namespace && hidden().all(|entry| entry.id != *id))
        .map(|id| (id, ended.get(&id).copied().unwrap_or(now)))
        .collect_btree();
    if coordinator.groups.leader(GroupId::SYSTEM) != Some(coordinator.node) {
        return Ok(());
    }
    // Older namespaces come first: a lookup reaches their records through the newer ones.
    for (namespace, since) in &*ended {
        if now.since(*since) >= IDEMPOTENCY_KEEP {
            remove(service, *namespace).await?;
        }
    }
    Ok(())
}

async fn namespaces_with_records(service: &Service) -> Result<Vec<NamespaceId>, ServiceError> {
    let ((mut from, to), mut found) = (kind_rows(INHERITED), Vec::new());
    loop {
        let page = row_keys(service, from, to.clone(), 1).await?;
        let Some((namespace, _)) = page.items.first().and_then(|item| split_row_key(&item.key))
        else {
            return Ok(found);
        };
        found.push(namespace);
        from = namespace_rows(INHERITED, namespace).1;
    }
}

async fn remove(service: &Service, namespace: NamespaceId) -> Result<(), ServiceError> {
    let (first, to) = namespace_rows(INHERITED, namespace);
    let mut next = Some(first);
    while let Some(from) = next {
        let page = row_keys(service, from, to.clone(), SWITCH_PAGE_RECORDS).await?;
        let rows = page.items.iter().filter_map(|item| split_row_key(&item.key));
        let hashes = rows.map(|(_, hash)| hash.to_vec()).collect();
        propose(&service.coordinator, InheritedChange::Remove { namespace, hashes }).await?;
        next = page.next;
    }
    Ok(())
}

/// Reads keys of rows of group 0, from this node's replica.
async fn row_keys(
    service: &Service,
    from: Bytes,
    to: Bytes,
    limit: usize,
) -> Result<PageResponse, ServiceError> {
    let query = PageQuery { limit, fields: RowFields::Keys, ..page_query(from, to, 0) };
    let (reader, deadline) =
        (&*service.query_context.reader, context(&service.coordinator).deadline);
    read_page(reader, GroupId::SYSTEM, ReplicaQuery::Page(query), deadline)
        .await
        .map_err(scan_error)
}
