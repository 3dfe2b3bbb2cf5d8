//! The topology of an eventual namespace: which nodes stream to which, as its owner configures it.
//!
//! Between sites it matters which links carry the writes, when, and at what rate. Promises: every
//! topology is safe, since a stream carries what its reader lacks, whatever way it came. The
//! topology only determines the delay and the links. Relies on the catalog for the nodes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::catalog::NodeEntry;
use crate::limits::SITE_LINKS_MAX;
use tetrarch_model::NodeId;

/// The links between the nodes of an eventual namespace. New topologies go to the end.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Topology {
    /// Every node reads from every other one.
    #[default]
    Mesh,
    /// Every node reads from its neighbours in the order of ids.
    Ring,
    /// Every node reads from this one, and this one reads from all.
    Hub(NodeId),
    /// These links and no others.
    Links(Vec<SiteLink>),
    /// The links of a mesh, of which only one carries a write into each other site.
    Zones,
}

/// One direction of one link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteLink {
    /// The node that sends.
    pub from: NodeId,
    /// The node that receives.
    pub to: NodeId,
    /// When the link carries writes.
    pub mode: LinkMode,
    /// The highest rate in bytes per second; `None` for no limit.
    pub bytes_per_s: Option<u64>,
    /// The hours of the day (UTC) between which the link is active: from the first, up to but not
    /// including the second. The range may span midnight. `None` means always.
    pub hours: Option<(u8, u8)>,
}

/// When a link carries writes. New modes go to the end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkMode {
    /// At once.
    #[default]
    Push,
    /// At this interval, in milliseconds.
    Interval(u64),
    /// Only on request.
    Manual,
}

impl Topology {
    /// Checks the topology against the nodes of the cluster; the error says what to change.
    ///
    /// # Errors
    ///
    /// When it names another node, or its links are invalid.
    pub fn check(&self, nodes: &BTreeMap<NodeId, NodeEntry>) -> Result<(), String> {
        let known = |node: &NodeId| match nodes.contains_key(node) {
            true => Ok(()),
            false => Err(format!("the topology names node {node}, which there is not")),
        };
        match self {
            Self::Mesh | Self::Ring | Self::Zones => Ok(()),
            Self::Hub(node) => known(node),
            Self::Links(links) if links.len() > SITE_LINKS_MAX => {
                Err(format!("a topology has at most {SITE_LINKS_MAX} links, not {}", links.len()))
            }
            Self::Links(links) => links.iter().try_for_each(|link| {
                known(&link.from)?;
                known(&link.to)?;
                link.check()
            }),
        }
    }
}

impl SiteLink {
    fn check(&self) -> Result<(), String> {
        let Self { from, to, mode, bytes_per_s, hours } = self;
        if from == to {
            return Err(format!("a link leads from node {from} to itself"));
        }
        if *bytes_per_s == Some(0) {
            return Err("a link that carries 0 bytes per second is none: leave it out".to_owned());
        }
        if *mode == LinkMode::Interval(0) {
            return Err("a link's interval is at least 1 ms; for at once say push".to_owned());
        }
        if hours.is_some_and(|(since, until)| since > 23 || until > 24 || since == until) {
            return Err("a link's hours are two different ones of 0 to 24".to_owned());
        }
        Ok(())
    }
}
