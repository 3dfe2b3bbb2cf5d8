//! Tells from DNS which of some nodes exist. Nodes that are about to create a cluster need this, since they must not
//! overlook a member of an existing one.
//!
//! Promises: an outage of DNS never counts as the absence of a node. A node is absent if the name server says that its
//! name does not exist, in any search domain. In Kubernetes without upstream name servers, the lookup of an absent pod
//! fails instead. There the parent domain, a headless Service, has the addresses of all pods. So a node is also absent
//! if that domain resolves, and each of its addresses belongs to another node with the same port.

mod search_list;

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
#[derive(Debug, PartialEq, Eq)]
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
        for (other, lookup) in &self.nodes {
            // A node with another port may share the machine of this one.
            if let Lookup::Found(addresses) = lookup
                && port(other) == port(address)
            {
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

fn port(address: &str) -> Option<&str> {
    address.rsplit_once(':').map(|(_, port)| port)
}

async fn look_up_all(addresses: BTreeSet<&str>) -> BTreeMap<String, Lookup> {
    let domains = search_list::read();
    let lookups = addresses.iter().map(|address| look_up_one(address, domains.as_deref(), resolve));
    let lookups = join_all(lookups).await;
    addresses.into_iter().map(str::to_owned).zip(lookups).collect()
}

/// Looks up a `HOST:PORT`. `domains` is the resolver's search list, or `None` if that is not known.
///
/// The resolver tries several names, and may report only what the last one has brought: glibc says "no such name"
/// although the query for the right one has timed out. So each of them is asked for again, as an absolute name.
async fn look_up_one<F: Future<Output = Lookup>>(
    address: &str,
    domains: Option<&[String]>,
    resolve: impl Fn(String) -> F,
) -> Lookup {
    let lookup = resolve(address.to_owned()).await;
    if lookup != Lookup::NoSuchName {
        return lookup;
    }
    let Some(domains) = domains else { return Lookup::Failed };
    let mut result = Lookup::NoSuchName;
    for lookup in join_all(absolute_names(address, domains).into_iter().map(resolve)).await {
        match lookup {
            Lookup::Found(_) => return lookup,
            Lookup::Failed => result = Lookup::Failed,
            Lookup::NoSuchName => {}
        }
    }
    result
}

/// Returns all that the resolver may try for a `HOST:PORT`; nothing if its host is absolute already.
fn absolute_names(address: &str, domains: &[String]) -> Vec<String> {
    let Some((host, port)) = address.rsplit_once(':') else { return Vec::new() };
    if host.ends_with('.') {
        return Vec::new();
    }
    let in_domains = domains.iter().map(|domain| format!("{host}.{domain}.:{port}"));
    in_domains.chain([format!("{host}.:{port}")]).collect()
}

async fn resolve(address: String) -> Lookup {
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

    /// Looks up a pod for which the resolver says "no such name", as it does for all absolute names but one.
    async fn look_up_pod(in_own_domain: fn() -> Lookup) -> Lookup {
        let domains = ["default.svc.cluster.local".to_owned(), "cluster.local".to_owned()];
        let resolve = |name: String| {
            let is_own = name == "kv-3.nodes.default.svc.cluster.local.:1";
            std::future::ready(if is_own { in_own_domain() } else { Lookup::NoSuchName })
        };
        look_up_one("kv-3.nodes:1", Some(&domains), resolve).await
    }

    #[tokio::test]
    async fn name_is_absent_only_if_each_search_domain_says_so() {
        assert_eq!(look_up_pod(|| Lookup::NoSuchName).await, Lookup::NoSuchName);
        assert_eq!(look_up_pod(|| Lookup::Failed).await, Lookup::Failed);
        assert_eq!(look_up_pod(|| found(&[4])).await, found(&[4]));
        let no_such_name = |_name| std::future::ready(Lookup::NoSuchName);
        assert_eq!(look_up_one("kv-3.nodes:1", None, no_such_name).await, Lookup::Failed);
    }

    #[test]
    fn node_with_another_port_does_not_explain_an_address_of_the_domain() {
        let nodes =
            [("kv-0.nodes:2".to_owned(), found(&[1])), ("kv-3.nodes:1".to_owned(), Lookup::Failed)];
        let parents = [("nodes:1".to_owned(), found(&[1]))];
        let names = NodeNames { nodes: nodes.into(), parents: parents.into() };
        assert_eq!(names.presence("kv-3.nodes:1"), Presence::Unknown);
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
