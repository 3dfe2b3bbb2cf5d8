//! Finds out where the requests of a trace came from, and gives each the site that replays it.
//!
//! A site is a place with clients and a node, at a distance from the other sites. The node that
//! received a request shows its site only if the client chose a nearby node. The client libraries
//! choose the leader of the key instead, and then the sites are assumed: the clients are spread
//! evenly over them.
//!
//! Promises: the share of the requests decides whether they went to leaders, never a single one.
//! The requests of one connection have one site.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use super::super::trace_file::{Topology, TraceSummary};
use super::requests::{Kind, Request, TraceReader};
use crate::mode::Mode;
use tetrarch_types::zone;

/// Clients may route to leaders if this percentage of the requests fits that. By chance, half of
/// them do at two nodes.
const ROUTED_PERCENT: u64 = 60;

/// The percentage of the requests that makes a region or a host the main one.
const MOSTLY_PERCENT: u64 = 80;

/// What determines the site of a replayed request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Sites {
    /// The client if the requests may have been routed to leaders, otherwise the node.
    #[default]
    Auto,
    /// The region of the node that received the request.
    Node,
    /// The client's host, or its connection if the hosts do not differ.
    Client,
}

impl FromStr for Sites {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        match name {
            "auto" => Ok(Self::Auto),
            "node" => Ok(Self::Node),
            "client" => Ok(Self::Client),
            _ => Err(format!("\"{name}\" is not one of auto, node, client")),
        }
    }
}

/// What the sites of a replay were taken from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SiteSource {
    /// The nodes that received the requests. Only these show the real sites.
    Nodes,
    /// The hosts of the clients.
    Hosts,
    /// The connections, of which a client may have many.
    Connections,
}

/// The region whose nodes received most requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MainRegion {
    /// Its name, or a description if its node has no zone.
    pub name: String,
    /// Its percentage of the requests.
    pub percent: u64,
    /// The number of its nodes.
    pub nodes: usize,
}

/// Where the requests of a trace came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origins {
    /// What the sites were taken from.
    pub source: SiteSource,
    /// The region that received most requests, if there is one among several.
    pub main_region: Option<MainRegion>,
    /// Whether the trace has the zone of each node. Otherwise any nodes may be in one region.
    pub has_zones: bool,
    /// The nodes of the cluster that were not recorded.
    pub unrecorded_nodes: Vec<u64>,
}

impl Origins {
    /// Returns the origins of requests that are sorted by time, and for each request the number of
    /// its place, from 0. Different places are replayed at different sites, as far as there are any.
    pub(super) fn find(
        reader: &TraceReader,
        summary: &TraceSummary,
        by: Sites,
    ) -> (Self, Vec<u64>) {
        let requests = &reader.requests;
        let by_node = by == Sites::Node || (by == Sites::Auto && !may_be_routed(requests, summary));
        let regions = regions(reader, summary);
        let (source, places) = if by_node {
            (SiteSource::Nodes, places_of_nodes(requests, &regions))
        } else if has_distinct_hosts(requests) {
            (SiteSource::Hosts, spread(requests, |request| ((), request.host)))
        } else {
            // A client has its own connections to each leader, and a key has one leader.
            (
                SiteSource::Connections,
                spread(requests, |request| (request.node, request.connection)),
            )
        };
        let all_nodes = summary.topology.zones.keys().copied();
        let unrecorded_nodes =
            all_nodes.filter(|node| !summary.head.nodes.contains(node)).collect();
        let main_region = main_region(&reader.requests_by_node, &regions);
        let zones = &summary.topology.zones;
        let has_zones = !zones.is_empty() && zones.values().all(|zone| !zone.is_empty());
        (Self { source, main_region, has_zones, unrecorded_nodes }, places)
    }
}

/// Returns whether the clients may have sent their requests to the leaders of the keys.
fn may_be_routed(requests: &[Request], summary: &TraceSummary) -> bool {
    let mode = summary.head.mode.as_deref().and_then(|name| name.parse::<Mode>().ok());
    let has_leaders = mode.is_none_or(Mode::is_strong);
    let fits = |percent: Option<u64>| percent.is_none_or(|percent| percent >= ROUTED_PERCENT);
    has_leaders && fits(summary.topology.at_leader_percent) && fits(same_node_percent(requests))
}

/// Returns the percentage of the requests that went to the same node as the one before for their key.
fn same_node_percent(requests: &[Request]) -> Option<u64> {
    let mut last_nodes = BTreeMap::new();
    let mut pairs = 0;
    let mut at_same_node = 0_u64;
    for request in requests.iter().filter(|request| !request.is_weak_read) {
        // Reads and writes count apart, since any client writes where it has just read.
        let series = (request.key, request.kind == Kind::Read);
        if let Some(last_node) = last_nodes.insert(series, request.node) {
            pairs += 1;
            at_same_node += u64::from(last_node == request.node);
        }
    }
    (100 * at_same_node).checked_div(pairs)
}

/// Returns whether the hosts tell the clients apart, which they do not behind a proxy.
fn has_distinct_hosts(requests: &[Request]) -> bool {
    let most = count_by(requests, |request| request.host).into_values().max().unwrap_or(0);
    100 * most < MOSTLY_PERCENT * requests.len() as u64
}

fn count_by<T: Ord>(requests: &[Request], class: impl Fn(&Request) -> T) -> BTreeMap<T, u64> {
    let mut counts = BTreeMap::new();
    for request in requests {
        *counts.entry(class(request)).or_default() += 1;
    }
    counts
}

/// Numbers the senders of each pool from 0, the busiest first, and returns the number for each
/// request. `sender_of` returns the pool and the sender.
fn spread<P: Ord + Copy, S: Ord + Copy>(
    requests: &[Request],
    sender_of: impl Fn(&Request) -> (P, S),
) -> Vec<u64> {
    let mut senders = Vec::from_iter(count_by(requests, &sender_of));
    senders.sort_by_key(|(_, requests)| Reverse(*requests));
    let mut next_numbers: BTreeMap<P, u64> = BTreeMap::new();
    let mut numbers = BTreeMap::new();
    for ((pool, sender), _) in senders {
        let next_number = next_numbers.entry(pool).or_default();
        numbers.insert((pool, sender), *next_number);
        *next_number += 1;
    }
    requests.iter().map(|request| numbers.get(&sender_of(request)).copied().unwrap_or(0)).collect()
}

/// Returns the region of each known node.
fn regions(reader: &TraceReader, summary: &TraceSummary) -> BTreeMap<u64, String> {
    let topology = &summary.topology;
    let nodes = topology.zones.keys().chain(&summary.head.nodes);
    let nodes = nodes.chain(reader.requests_by_node.keys());
    nodes.map(|node| (*node, region_of(*node, topology))).collect()
}

/// Returns the first part of a node's zone. A node without a zone is a region of its own.
fn region_of(node: u64, topology: &Topology) -> String {
    match topology.zones.get(&node).map(String::as_str).map(zone::region) {
        None | Some("") => format!("the region of node {node}"),
        Some(region) => region.to_owned(),
    }
}

/// Numbers the regions that received requests, or their nodes if the cluster has only one region.
fn places_of_nodes(requests: &[Request], regions: &BTreeMap<u64, String>) -> Vec<u64> {
    if has_several(regions) {
        spread(requests, |request| ((), regions.get(&request.node)))
    } else {
        spread(requests, |request| ((), request.node))
    }
}

fn has_several(regions: &BTreeMap<u64, String>) -> bool {
    BTreeSet::from_iter(regions.values()).len() > 1
}

fn main_region(
    requests_by_node: &BTreeMap<u64, u64>,
    regions: &BTreeMap<u64, String>,
) -> Option<MainRegion> {
    let all_requests = requests_by_node.values().sum();
    let describe = |name: &String| {
        let nodes = regions.iter().filter(|(_, region)| *region == name).map(|(node, _)| node);
        let requests: u64 = nodes.clone().filter_map(|node| requests_by_node.get(node)).sum();
        let percent = (100 * requests).checked_div(all_requests)?;
        Some(MainRegion { name: name.clone(), percent, nodes: nodes.count() })
    };
    let main = regions.values().filter_map(describe).find(|main| main.percent >= MOSTLY_PERCENT);
    main.filter(|_| has_several(regions))
}
