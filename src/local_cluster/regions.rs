//! The regions of a local cluster: which node is where, and which links are delayed or cut.
//!
//! Promises:
//!
//! * Each region has three nodes, so it can hold a *home*: a namespace whose Raft group has all its voters there.
//! * Only links between regions have a delay. A delay is part of a node's arguments, and so survives a restart. A cut
//!   does not.
//! * The nodes go to the regions in turn: with `eu,us`, nodes 1, 3 and 5 are in `eu`. A group begins on nodes with
//!   consecutive ids, so it spans the regions at once, and no replica has to move after the start.
//!
//! Relies on: the fault injection of `serve --lab-seed`.

use std::time::Duration;

use crate::limits::{LOCAL_REGIONS_MAX, LOCAL_RTT_MAX};
use tetrarch_model::zone::check_node_zone;

/// The zones within each region, one for each of its nodes.
const ZONES: [&str; 3] = ["a", "b", "c"];

/// Why a local cluster cannot have these regions.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RegionsError {
    /// There are too few or too many.
    #[error("give 2 to {LOCAL_REGIONS_MAX} regions, such as eu,us,ap")]
    Count,
    /// A name cannot be used.
    #[error("{name:?} cannot be the name of a region: {why}")]
    Name {
        /// The name.
        name: String,
        /// The reason, with the remedy.
        why: String,
    },
    /// The regions are too far apart.
    #[error("the round trip between regions can be at most {} ms", LOCAL_RTT_MAX.as_millis())]
    Distance,
}

/// Regions that are equally far from each other. The ids of their nodes begin at 1.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Regions {
    names: Vec<String>,
    rtt: Duration,
}

impl Regions {
    /// Creates regions with this round trip time between any two.
    ///
    /// # Errors
    ///
    /// When their number, a name or the time is out of range.
    pub fn new(names: Vec<String>, rtt: Duration) -> Result<Self, RegionsError> {
        for name in &names {
            check_name(name, &names)
                .map_err(|why| RegionsError::Name { name: name.clone(), why })?;
        }
        if !(2..=LOCAL_REGIONS_MAX).contains(&names.len()) {
            return Err(RegionsError::Count);
        }
        if rtt > LOCAL_RTT_MAX {
            return Err(RegionsError::Distance);
        }
        Ok(Self { names, rtt })
    }

    /// Returns the names, in the given order.
    pub fn names(&self) -> &[String] {
        &self.names
    }

    /// Returns the round trip time between two regions.
    pub fn rtt(&self) -> Duration {
        self.rtt
    }

    /// Returns the number of nodes in all regions.
    pub fn node_count(&self) -> u64 {
        self.places().map(|place| place.node).max().unwrap_or(0)
    }

    /// Returns the nodes of a region.
    pub fn nodes_in(&self, region: &str) -> Vec<u64> {
        self.places().filter(|place| place.region == region).map(|place| place.node).collect()
    }

    /// Returns the zone of a node, such as `eu/a`.
    pub fn zone_of(&self, node: u64) -> Option<String> {
        self.place_of(node).map(|place| format!("{}/{}", place.region, place.zone))
    }

    /// Returns the arguments of `serve` that put a node into its region.
    pub fn serve_args(&self, node: u64) -> Vec<String> {
        let Some(zone) = self.zone_of(node) else { return Vec::new() };
        let delay_ms = self.rtt.as_secs_f64() * 1_000.0 / 2.0;
        // If every region were cut off, it would miss exactly the nodes of the other regions.
        let distant = self.unreachable_from(node, &self.names);
        let delays: Vec<_> = distant.iter().map(|other| format!("{other}={delay_ms}")).collect();
        vec![
            format!("--zone={zone}"),
            format!("--lab-seed={node}"),
            format!("--lab-delay-to={}", delays.join(",")),
        ]
    }

    /// Returns the nodes to which a node must cut its links, so that each region in `cut_off` reaches no other region.
    pub fn unreachable_from(&self, node: u64, cut_off: &[String]) -> Vec<u64> {
        let Some(own) = self.place_of(node) else { return Vec::new() };
        let is_cut_off = |place: &Place<'_>| cut_off.iter().any(|name| name == place.region);
        let distant = self.places().filter(|other| other.region != own.region);
        let unreachable = distant.filter(|other| is_cut_off(&own) || is_cut_off(other));
        unreachable.map(|other| other.node).collect()
    }

    fn place_of(&self, node: u64) -> Option<Place<'_>> {
        self.places().find(|place| place.node == node)
    }

    /// Returns all nodes by their ids: zone `a` of each region, then `b`, then `c`.
    fn places(&self) -> impl Iterator<Item = Place<'_>> {
        let regions_in = |zone| self.names.iter().map(move |region| (region, zone));
        let pairs = ZONES.into_iter().flat_map(regions_in);
        (1..).zip(pairs).map(|(node, (region, zone))| Place { node, region, zone })
    }
}

/// Where a node is.
struct Place<'a> {
    node: u64,
    region: &'a str,
    zone: &'static str,
}

fn check_name(name: &str, all: &[String]) -> Result<(), String> {
    if name.is_empty() || name.contains('/') {
        return Err("give one word, such as eu; its nodes get the zones eu/a to eu/c".to_owned());
    }
    if all.iter().filter(|other| *other == name).count() > 1 {
        return Err("it is given twice".to_owned());
    }
    check_node_zone(name)?;
    ZONES.iter().try_for_each(|zone| check_node_zone(&format!("{name}/{zone}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(text: &str) -> Vec<String> {
        text.split(',').map(str::to_owned).collect()
    }

    fn regions(text: &str, rtt_ms: u64) -> Result<Regions, RegionsError> {
        Regions::new(names(text), Duration::from_millis(rtt_ms))
    }

    #[test]
    fn only_links_between_regions_have_a_delay() {
        let regions = regions("eu,us", 25).unwrap();
        assert_eq!(regions.node_count(), 6);
        assert_eq!(regions.nodes_in("us"), [2, 4, 6]);
        let wanted = ["--zone=eu/b", "--lab-seed=3", "--lab-delay-to=2=12.5,4=12.5,6=12.5"];
        assert_eq!(regions.serve_args(3), wanted);
    }

    #[test]
    fn both_ends_cut_the_links_of_a_region() {
        let regions = regions("eu,us,ap", 80).unwrap();
        assert_eq!(regions.unreachable_from(4, &names("eu")), [2, 3, 5, 6, 8, 9]);
        assert_eq!(regions.unreachable_from(2, &names("eu")), [1, 4, 7]);
        assert_eq!(regions.unreachable_from(2, &names("eu,us")), [1, 3, 4, 6, 7, 9]);
        assert!(regions.unreachable_from(1, &[]).is_empty());
    }

    #[test]
    fn wrong_regions_are_refused() {
        for text in ["eu", "a,b,c,d,e,f"] {
            assert_eq!(regions(text, 0), Err(RegionsError::Count));
        }
        for text in ["eu,eu", "eu,", "eu/a,us", "eu,u s", "eu,any"] {
            assert!(matches!(regions(text, 0), Err(RegionsError::Name { .. })), "{text}");
        }
        assert_eq!(regions("eu,us", 501), Err(RegionsError::Distance));
    }
}
