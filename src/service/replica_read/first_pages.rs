//! Reads a short page of each group of a scan, with one request to each of a few nodes.
//!
//! Each node gets the read indexes of its replicas itself, in the rounds that all its reads share.
//!
//! Promises: a linearizable page reflects every write and every transaction that committed before the call, and no
//! part of a transaction across groups that follows the requested index. Releases before catalog format 7 do not check
//! the latter. The pages have at most [`FIRST_PAGES_BYTES_MAX`] together. Makes one attempt, and leaves out a group
//! that fails for any reason. Relies on the caller to ask a `ReplicaReader` for those, which retries and reports errors.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join, join_all, ready};
use futures_util::{StreamExt, stream};
use serde::{Deserialize, Serialize};

use tetrarch_model::{CodecError, GroupId, NodeId, codec, split_data_key};
use tetrarch_peer::PeerError;
use tetrarch_runtime::Instant;
use tetrarch_runtime::planted::{self, Bug};

use super::cover::cover;
use super::limits::{
    FIRST_PAGES_BYTES_MAX, FIRST_PAGES_GROUPED_ITEMS_MAX, FIRST_PAGES_ITEMS_MAX,
    READ_INDEXES_PARALLEL_MAX,
};
use super::serve::{check_in_service, page_now};
use super::{PageItem, PageQuery, PageResponse, edge_after};
use crate::Coordinator;
use crate::limits::{FORWARD_MARGIN, REPLICA_READ_ATTEMPT_MAX};
use crate::memory::Purpose;
use crate::routing::leaders::RemoteAttempt;
use crate::routing::peer_memory::PeerMemory;
use crate::routing::read_index::catch_up_as_follower;
use crate::rpc_channels::FIRST_PAGES;

/// The pages of the groups that have answered.
pub(crate) type FirstPages = Vec<(GroupId, PageResponse)>;

/// A group, and the index that its page must reflect: exactly if the query has `at`, and otherwise at least.
pub(crate) type GroupAt = (GroupId, u64);

/// One query for several groups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FirstPagesRequest {
    groups: Vec<GroupAt>,
    query: PageQuery,
    is_linearizable: bool,
    timeout: Duration,
}

impl PageQuery {
    /// Lowers the limits to the share that one of so many groups has of the first pages.
    fn shorten(&mut self, groups: usize) {
        let items = match self.grouping {
            Some(_) => FIRST_PAGES_GROUPED_ITEMS_MAX,
            None => FIRST_PAGES_ITEMS_MAX,
        };
        self.limit = self.limit.min(items.div_ceil(groups.max(1)));
        self.bytes_max = self.bytes_max.min(FIRST_PAGES_BYTES_MAX / groups.max(1));
    }
}

impl Coordinator {
    /// Returns the first pages of as many of the groups as one attempt gets. Cancel-safe.
    pub(crate) async fn first_pages(
        self: &Arc<Self>,
        (groups, mut query): (Vec<GroupAt>, PageQuery),
        is_linearizable: bool,
        deadline: Instant,
    ) -> FirstPages {
        query.shorten(groups.len());
        let timeout = deadline.since(self.env.clock.now()).min(REPLICA_READ_ATTEMPT_MAX);
        let (groups, remote): (Vec<_>, Vec<_>) = groups.into_iter().partition(|(group, _)| {
            self.groups.hosts(*group) && (is_linearizable || !self.is_unready_read_replica(*group))
        });
        let local = FirstPagesRequest { groups, query, is_linearizable, timeout };
        let calls = self.nodes_for(remote, is_linearizable).into_iter().map(|(node, groups)| {
            self.request_pages(
                node,
                FirstPagesRequest { groups, query: local.query.clone(), ..local },
            )
        });
        let (remote, mut pages) = join(join_all(calls), self.local_pages(&local)).await;
        pages.extend(remote.into_iter().flatten().flatten());
        pages
    }

    /// Assigns groups to few reachable nodes. A group with a near replica is not read at a distant one. A read
    /// replica gets no linearizable read, since its read index needs a further round trip.
    fn nodes_for(
        &self,
        groups: Vec<GroupAt>,
        is_linearizable: bool,
    ) -> Vec<(NodeId, Vec<GroupAt>)> {
        let routes = self.routing_table();
        let Some(catalog) = routes.as_ref().map(|it| &it.catalog) else { return Vec::new() };
        let mut known = BTreeMap::new();
        let mut remoteness = |node: NodeId| {
            *known.entry(node).or_insert_with(|| {
                let is_reachable = node != self.node
                    && self.transport.is_connected(node)
                    && !self.leaders.is_avoided(node);
                let nearness = catalog.nearness(self.node, node);
                is_reachable.then(|| (self.transport.distance(node).is_some(), Reverse(nearness)))
            })
        };
        let with_candidates = |(group, index): GroupAt| {
            let entry = catalog.hosted_group(group)?;
            let mut nodes = entry.replicas.clone();
            if !is_linearizable {
                nodes.extend(catalog.near_read_replicas(group, self.node));
            }
            let nearest = nodes.iter().filter_map(|node| remoteness(*node)).min()?;
            nodes.retain(|node| remoteness(*node) == Some(nearest));
            // The preferred leader is least likely to lag.
            nodes.sort_by_key(|node| *node == entry.preferred);
            Some(((group, index), nodes))
        };
        cover(groups.into_iter().filter_map(with_candidates).collect())
    }

    async fn request_pages(
        &self,
        node: NodeId,
        mut request: FirstPagesRequest,
    ) -> Option<FirstPages> {
        let (group, timeout) = (request.groups.first()?.0, request.timeout);
        request.timeout = timeout.saturating_sub(FORWARD_MARGIN.min(timeout / 4));
        let leader = self.leaders.known(group);
        let attempt = RemoteAttempt { node, group, leader, is_repeatable: true, timeout };
        let reply = self.leaders.call(attempt, &FIRST_PAGES, FIRST_PAGES.encode_request(&request));
        let reply = reply.await;
        if matches!(reply, Err(PeerError::Unknown { .. })) {
            self.metrics.fast_paths.first_pages_lost.inc();
            if planted::active(Bug::LostPagesEmpty) {
                let empty = |(group, _): &GroupAt| (*group, PageResponse::default());
                return Some(request.groups.iter().map(empty).collect());
            }
        }
        reply.ok()?.decode().ok()
    }

    /// Returns the reply to the request of another node. Cancel-safe.
    pub(crate) async fn serve_first_pages(
        self: &Arc<Self>,
        mut request: FirstPagesRequest,
    ) -> Bytes {
        // The limits of another node are not trusted.
        request.query.shorten(request.groups.len());
        if !request.is_linearizable {
            request.groups.retain(|(group, _)| !self.is_unready_read_replica(*group));
        }
        let bytes = request.groups.len() * request.query.bytes_max;
        let mut memory = PeerMemory::new(&self.memory);
        let pages = match memory.reserve(bytes, request.timeout).await {
            Ok(()) => self.local_pages(&request).await,
            Err(_exhausted) => Vec::new(),
        };
        memory.hold(FIRST_PAGES.encode_reply(&pages))
    }

    async fn local_pages(self: &Arc<Self>, request: &FirstPagesRequest) -> FirstPages {
        let deadline = self.env.clock.now() + request.timeout.min(REPLICA_READ_ATTEMPT_MAX);
        let read = move |(group, index): GroupAt| async move {
            let page = match request.is_linearizable {
                true => self.linearizable_page((group, index), &request.query, deadline).await,
                false => self.local_page((group, index), &request.query),
            };
            Some((group, page?))
        };
        let pages = stream::iter(request.groups.clone()).map(read);
        pages.buffer_unordered(READ_INDEXES_PARALLEL_MAX).filter_map(ready).collect().await
    }

    /// Returns a page with all that has committed, unless a transaction across groups is under way in its namespace.
    async fn linearizable_page(
        self: &Arc<Self>,
        (group, index): GroupAt,
        query: &PageQuery,
        deadline: Instant,
    ) -> Option<PageResponse> {
        if self.groups.leader(group) == Some(self.node) {
            self.groups.barrier(group, deadline).await.ok()?;
        } else {
            catch_up_as_follower(self, group, 0, deadline).await?;
        }
        // Only with the read index applied does the replica have the intents of all committed transactions.
        let (namespace, _) = split_data_key(&query.from)?;
        if self.may_have_writing_intent(group, namespace) {
            self.metrics.fast_paths.first_pages_locked.inc();
            if !planted::active(Bug::FirstPagesIgnoreIntents) {
                return None;
            }
        }
        check_in_service(&*self.groups, group).ok()?;
        let page = self.local_page((group, index), query)?;
        let may_be_torn = self.may_have_applied_part(group, namespace, index, page.at)
            && !planted::active(Bug::ScanTearsTransactions);
        (!may_be_torn).then_some(page)
    }

    fn local_page(&self, (group, index): GroupAt, query: &PageQuery) -> Option<PageResponse> {
        // The read may meet a row that is longer than the page.
        let _memory = self.memory.try_reserve_for(Purpose::Peer, query.read_bytes_max()).ok()?;
        let own = PageQuery { at: query.at.and(Some(index)), at_least: index, ..query.clone() };
        let mut page = page_now(&*self.groups, group, own, &[]).ok()?;
        if page.items.iter().map(PageItem::bytes).sum::<usize>() > query.bytes_max {
            page.items.pop();
            page.next = match page.items.last() {
                Some(last) => edge_after(last, query.reverse),
                None => Some(if query.reverse { &query.to } else { &query.from }.clone()),
            };
        }
        Some(page)
    }
}

/// Encodes a reply.
pub(crate) fn encode_pages(pages: &[(GroupId, PageResponse)]) -> Bytes {
    // Each item and each page also has some lengths and numbers.
    let bytes =
        |page: &PageResponse| page.items.iter().map(|it| it.bytes() + 8).sum::<usize>() + 128;
    codec::encode_whole(&pages, pages.iter().map(|(_, page)| bytes(page)).sum())
}

/// Decodes a reply; its keys and rows share the memory of `bytes`.
pub(crate) fn decode_pages(bytes: &Bytes) -> Result<FirstPages, CodecError> {
    type Item<'a> = (&'a [u8], Option<&'a [u8]>);
    type Page<'a> = (GroupId, u64, u64, Vec<Item<'a>>, u64, Option<Bytes>);
    let item = |(key, row): Item<'_>| PageItem {
        key: bytes.slice_ref(key),
        row: row.map(|row| bytes.slice_ref(row)),
    };
    let page = |(group, at, epoch, items, count, next): Page<'_>| {
        (
            group,
            PageResponse { at, epoch, items: items.into_iter().map(item).collect(), count, next },
        )
    };
    Ok(codec::decode_whole::<Vec<Page<'_>>>("first pages", bytes)?.into_iter().map(page).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decoding_returns_what_was_encoded() {
        let rows = [None, Some(Bytes::new()), Some("row".into())];
        let items = rows.map(|row| PageItem { key: "key".into(), row }).to_vec();
        let page = PageResponse { at: 1, epoch: 2, items, count: 3, next: Some("next".into()) };
        let pages = vec![(GroupId(4), page), (GroupId(5), PageResponse::default())];
        let bytes = encode_pages(&pages);
        assert_eq!(decode_pages(&bytes), Ok(pages));
        assert!((0..bytes.len()).all(|length| decode_pages(&bytes.slice(..length)).is_err()));
    }
}
