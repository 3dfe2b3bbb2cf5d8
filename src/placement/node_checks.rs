//! Checks the addresses of nodes, and the list of the founding ones.

use std::collections::BTreeSet;

use super::change::{CatalogRejection, refuse};
use super::command::RejectionCode;
use crate::limits::{ADDRESS_BYTES_MAX, NODES_MAX};
use tetrarch_model::{Incarnation, NodeId};

pub(super) fn check_founders(
    nodes: &[(NodeId, String, Incarnation)],
) -> Result<(), CatalogRejection> {
    if nodes.is_empty() {
        return refuse(RejectionCode::Invalid, "a cluster needs at least one founding node");
    }
    if nodes.len() > NODES_MAX {
        let count = nodes.len();
        return refuse(
            RejectionCode::TooMany,
            format!("a cluster has at most {NODES_MAX} nodes, not {count}"),
        );
    }
    let (mut ids, mut addresses, mut directories) =
        (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    for (node, address, incarnation) in nodes {
        check_address(address)?;
        if !ids.insert(node) {
            return refuse(
                RejectionCode::Invalid,
                format!("two founding nodes have the id {node}"),
            );
        }
        if !addresses.insert(address) {
            let wrong = format!("two founding nodes have the address {address}");
            return refuse(RejectionCode::Invalid, wrong);
        }
        if !directories.insert(incarnation) {
            let wrong = format!("two founding nodes have the same data directory ({incarnation})");
            return refuse(RejectionCode::Invalid, wrong);
        }
    }
    Ok(())
}

/// Checks the form `host:port`. Whether the address can be reached is checked elsewhere.
pub(super) fn check_address(address: &str) -> Result<(), CatalogRejection> {
    let printable = address.len() <= ADDRESS_BYTES_MAX
        && address.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'/');
    let good = printable
        && address.rsplit_once(':').is_some_and(|(host, port)| {
            !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0)
        });
    if good {
        return Ok(());
    }
    // Truncated, so that a rejection stays short whatever the client sent.
    let shown: String = address.chars().take(ADDRESS_SHOWN_CHARS).collect();
    refuse(RejectionCode::Invalid, format!("{shown:?} is not an address of the form host:port"))
}

/// Characters of an invalid address that a rejection repeats.
const ADDRESS_SHOWN_CHARS: usize = 80;
