//! Tells from DNS which of some nodes exist. Nodes that are about to create a cluster need this, since they must not
//! overlook a member of an existing one.
//!
//! Promises: an outage of DNS never counts as the absence of a node. A node is absent if the name server says that its
//! name does not exist. In Kubernetes without upstream name servers, the lookup of an absent pod fails instead. There
//! the parent domain, a headless Service, has the addresses of all pods. So a node is also absent if that domain
//! resolves, and each of its addresses belongs to another node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use futures_util::future::join_all;
use tokio::net::lookup_host;

use crate::app::limits::FOUNDING_LOOKUP_MAX;

/// How glibc, musl and macOS word `EAI_NONAME`. The standard library passes on only the text.
const NO_SUCH_NAME: [&str; 3] =
    ["Name or service not known", "Name does not resolve", "nodename nor servname provided"];

/// Whether a node exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Presence {
    Exists,
    Absent,
    Unknown,
}

/// The result of the lookup of one name.
#[derive(Debug)]
enum Lookup {
    Found(BTreeSet<IpAddr>),
    NoSuchName,
    /// SERVFAIL, or no answer.
    Failed,
}

/// The lookups of some nodes and of their parent domains, by `HOST:PORT`.
#[derive(Debug)]
pub(super) struct NodeNames {
    nodes: BTreeMap<String, Lookup>,
    parents: BTreeMap<String, Lookup>,
}

impl NodeNames {
    /// Looks up the nodes, and then the parent domains of those whose lookups have failed.
    pub(super) async fn look_up(addresses: &[String]) -> Self {
        let nodes = look_up_all(addresses.iter().map(String::as_str).collect()).await;
        let failed = nodes.iter().filter(|(_, lookup)| matches!(lookup, Lookup::Failed));
        let parents =
            look_up_all(failed.filter_map(|(address, _)| parent(address)).collect()).await;
        Self { nodes, parents }
    }

    pub(super) fn presence(&self, address: &str) -> Presence {
        match self.nodes.get(address) {
            Some(Lookup::Found(_)) => Presence::Exists,
            Some(Lookup::NoSuchName) => Presence::Absent,
            Some(Lookup::Failed) if self.parent_has_only_others(address) => Presence::Absent,
            Some(Lookup::Failed) | None => Presence::Unknown,
        }
    }

    fn parent_has_only_others(&self, address: &str) -> bool {
        let Some(Lookup::Found(listed)) = parent(address).and_then(|name| self.parents.get(name))
        else {
            return false;
        };
        let mut of_others = BTreeSet::new();
        for lookup in self.nodes.values() {
            if let Lookup::Found(addresses) = lookup {
                of_others.extend(addresses);
            }
        }
        listed.is_subset(&of_others)
    }
}

/// Returns `HOST:PORT` without the first label of the host.
fn parent(address: &str) -> Option<&str> {
    address.split_once('.').map(|(_, parent)| parent)
}

async fn look_up_all(addresses: BTreeSet<&str>) -> BTreeMap<String, Lookup> {
    let lookups = join_all(addresses.iter().map(|address| look_up_one(address))).await;
    addresses.into_iter().map(str::to_owned).zip(lookups).collect()
}

async fn look_up_one(address: &str) -> Lookup {
    match tokio::time::timeout(FOUNDING_LOOKUP_MAX, lookup_host(address)).await {
        Ok(Ok(found)) => Lookup::Found(found.map(|address| address.ip()).collect()),
        Ok(Err(error)) if NO_SUCH_NAME.iter().any(|text| error.to_string().contains(text)) => {
            Lookup::NoSuchName
        }
        Ok(Err(_)) | Err(_) => Lookup::Failed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(hosts: &[u8]) -> Lookup {
        Lookup::Found(hosts.iter().map(|host| IpAddr::from([10, 0, 0, *host])).collect())
    }

    /// Returns the presence of a node beside a founder at 10.0.0.1.
    fn presence(of_node: Lookup, of_parent: Lookup) -> Presence {
        let nodes =
            [("kv-0.nodes:1".to_owned(), found(&[1])), ("kv-3.nodes:1".to_owned(), of_node)];
        let parents = [("nodes:1".to_owned(), of_parent)];
        NodeNames { nodes: nodes.into(), parents: parents.into() }.presence("kv-3.nodes:1")
    }

    #[test]
    fn failed_lookup_is_an_absence_only_without_a_wildcard_in_the_domain() {
        assert_eq!(presence(found(&[4]), Lookup::Failed), Presence::Exists);
        assert_eq!(presence(Lookup::NoSuchName, Lookup::Failed), Presence::Absent);
        assert_eq!(presence(Lookup::Failed, found(&[1])), Presence::Absent);
        assert_eq!(presence(Lookup::Failed, found(&[1, 4])), Presence::Unknown);
        assert_eq!(presence(Lookup::Failed, Lookup::NoSuchName), Presence::Unknown);
        assert_eq!(presence(Lookup::Failed, Lookup::Failed), Presence::Unknown);
    }
}
