//! The URLs at which nodes serve etcd's API. Clients ask one node for those of all.
//!
//! Promises: the catalog has the URLs of a node also while that node is down.

use std::collections::BTreeMap;

use super::catalog::Catalog;
use super::change::{CatalogRejection, Change, refuse};
use super::command::RejectionCode;
use super::namespaces::check_name;
use crate::limits::{ADDRESS_BYTES_MAX, ETCD_LISTENERS_MAX};
use tetrarch_model::NodeId;

/// The listeners of a node: for each its namespace and its URL.
pub type EtcdUrls = Vec<(String, String)>;

/// Those of all nodes that have some.
pub type EtcdListeners = BTreeMap<NodeId, EtcdUrls>;

impl Catalog {
    pub(super) fn set_etcd_urls(
        &mut self,
        node: NodeId,
        urls: &EtcdUrls,
    ) -> Result<Change, CatalogRejection> {
        if !self.nodes.contains_key(&node) {
            return refuse(RejectionCode::UnknownNode, format!("there is no node {node}"));
        }
        let is_too_long =
            |(_, url): &(String, String)| url.len() > "https://".len() + ADDRESS_BYTES_MAX;
        if urls.len() > ETCD_LISTENERS_MAX || urls.iter().any(is_too_long) {
            let reason = format!(
                "a node has at most {ETCD_LISTENERS_MAX} listeners for etcd's API, with addresses of at most \
                 {ADDRESS_BYTES_MAX} bytes"
            );
            return refuse(RejectionCode::Invalid, reason);
        }
        urls.iter().try_for_each(|(namespace, _)| check_name(namespace))?;
        let before = match urls.is_empty() {
            true => self.etcd_listeners.remove(&node),
            false => self.etcd_listeners.insert(node, urls.clone()),
        };
        Ok(if before.unwrap_or_default() == *urls { Change::None } else { Change::Made })
    }
}
