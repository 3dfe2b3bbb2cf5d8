//! Tells for which nodes or which user a certificate is.
//!
//! The certificate of a node has the DNS name `node-N.tetrarch.internal` beside the names by which
//! clients reach the node. That domain is reserved for private use, so no public authority signs
//! it. Any other certificate with the purpose client authentication is for the user in its common name,
//! or, if it has none, in its only DNS name or e-mail address.

use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;

use super::node_name::{NODE_DOMAIN, node_name};
use tetrarch_types::NodeId;

/// The nodes or the user that a certificate is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CertificateOwner {
    /// These nodes: usually one.
    Nodes(Arc<[NodeId]>),
    /// The user with this name.
    User(Arc<str>),
}

impl CertificateOwner {
    /// Returns the owner of a certificate, which the caller has verified; `None` if it names neither
    /// a node nor a user.
    pub fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let (_, parsed) = parse_x509_certificate(certificate).ok()?;
        let names = parsed.subject_alternative_name().ok()?;
        let names = names.map_or(&[][..], |names| &names.value.general_names);
        let hosts = || {
            names.iter().filter_map(|name| match name {
                GeneralName::DNSName(name) => Some(*name),
                _ => None,
            })
        };
        let nodes: Arc<[NodeId]> = hosts().filter_map(node_of).collect();
        if !nodes.is_empty() {
            return Some(Self::Nodes(nodes));
        }
        // TLS itself also accepts a certificate without any purpose, such as that of a server.
        let is_for_clients = parsed.extended_key_usage().ok()??.value.client_auth;
        if !is_for_clients || hosts().any(is_in_node_domain) {
            return None;
        }
        let mut users: Vec<_> =
            parsed.subject().iter_common_name().map(|name| name.as_str().ok()).collect();
        if users.is_empty() {
            users.extend(names.iter().filter_map(|name| match name {
                GeneralName::DNSName(name) | GeneralName::RFC822Name(name) => Some(Some(*name)),
                _ => None,
            }));
        }
        // Two names would leave open which of them is meant.
        match users[..] {
            [Some(user)] if !user.is_empty() => Some(Self::User(user.into())),
            _ => None,
        }
    }

    /// Returns whether the certificate is for this node.
    pub fn is_node(&self, node: NodeId) -> bool {
        matches!(self, Self::Nodes(nodes) if nodes.contains(&node))
    }
}

/// Returns the first common name of a certificate.
pub(super) fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let (_, parsed) = parse_x509_certificate(certificate).ok()?;
    parsed.subject().iter_common_name().next()?.as_str().ok().map(str::to_owned)
}

/// Returns whether a DNS name is in the domain of the names of nodes, in any spelling.
pub(super) fn is_in_node_domain(name: &str) -> bool {
    name.to_ascii_lowercase().trim_end_matches('.').ends_with(NODE_DOMAIN)
}

/// Returns the node that a DNS name proves. Only the exact form counts: no wildcard, no leading zero.
fn node_of(name: &str) -> Option<NodeId> {
    let label = name.strip_suffix(NODE_DOMAIN)?.strip_suffix('.')?;
    let node = NodeId(label.strip_prefix("node-")?.parse().ok()?);
    (node_name(node) == name).then_some(node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_name_proves_a_node() {
        assert_eq!(node_of(&node_name(NodeId(12))), Some(NodeId(12)));
        for name in [
            "*.tetrarch.internal",
            "node-*.tetrarch.internal",
            "node-012.tetrarch.internal",
            "node-+12.tetrarch.internal",
            "node-12.tetrarch.internal.example",
            "node-12tetrarch.internal",
            "x.node-12.tetrarch.internal",
            "node-12",
        ] {
            assert_eq!(node_of(name), None, "{name}");
        }
    }
}
