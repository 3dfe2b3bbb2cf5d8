//! The regions of the nodes, and moves of homes between them.
//!
//! A *region* is the first part of a node's zone: `eu` for `eu/a`. A *home* is a namespace with a Raft group of its
//! own, whose voters are in one region. A *view* is the status of the cluster as one node reports it.
//!
//! Promises: a node's zone follows from its number, so a node that has lost its disk is replaced in the same zone.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use fastrand::Rng;
use tokio::time::{sleep, timeout};

use super::probe_home::PROBE_HOME;
use super::status::{ChangeError, View};
use super::{Cluster, InjectError};

/// The region in which a run with `--home` creates its namespaces.
pub const HOME_REGION: &str = "eu";

/// The time limit for the first voter of a home to arrive in its new region.
const ARRIVED_WITHIN: Duration = Duration::from_secs(20);
/// The time limit for a view of the cluster, which on a busy machine can take several tries.
const VIEW_WITHIN: Duration = Duration::from_secs(10);
/// How often a node is asked.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A request to move a home to another region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HomeMove {
    /// The group of the home.
    pub group: u64,
    /// The new region.
    pub to: String,
}

/// Returns the zone of a node, if the flag is `--zone=a,b`, whose zones go to the nodes in turn.
pub(super) fn zone_of(number: u32, flag: &str) -> Option<&str> {
    let zones = flag.strip_prefix("--zone=")?.split(',');
    zones.cycle().nth(number.saturating_sub(1) as usize)
}

fn region_of(zone: &str) -> &str {
    zone.split('/').next().unwrap_or(zone)
}

impl HomeMove {
    /// Returns the voters of the home: those in the new region, and the others.
    fn voters(&self, view: &View) -> (BTreeSet<u64>, BTreeSet<u64>) {
        let region = view.regions.iter().find(|region| region.name == self.to);
        let has_arrived = |voter: &u64| region.is_some_and(|region| region.nodes.contains(voter));
        let group = view.groups.iter().find(|group| group.id == self.group);
        group.into_iter().flat_map(|group| group.voters.iter().copied()).partition(has_arrived)
    }
}

impl Cluster {
    /// Returns the nodes of each region; none if the nodes have no zones.
    pub fn regions(&self) -> BTreeMap<&str, Vec<u32>> {
        let mut regions: BTreeMap<&str, Vec<u32>> = BTreeMap::new();
        for number in self.nodes() {
            let mut flags = self.growth.iter().flat_map(|growth| &growth.options.flags);
            if let Some(zone) = flags.find_map(|flag| zone_of(number, flag)) {
                regions.entry(region_of(zone)).or_default().push(number);
            }
        }
        regions
    }

    /// Starts to move a random home to another region, and returns once its group has gained a voter there.
    ///
    /// # Errors
    ///
    /// When there is no home, the cluster does not take the order, or no voter arrives.
    pub async fn move_home(&self, rng: &mut Rng) -> Result<HomeMove, InjectError> {
        let url = rng.choice(self.running_urls().await);
        let before = timeout(VIEW_WITHIN, self.wait_for_view()).await.ok();
        let Some((before, url)) = before.zip(url) else {
            return InjectError::skipped("no node answers");
        };
        let homes: Vec<_> = before
            .homes
            .iter()
            .filter(|home| !home.deleted && home.namespace != PROBE_HOME)
            .collect();
        let Some(home) = rng.choice(homes) else {
            return InjectError::skipped("no namespace has a home");
        };
        let mut regions = self.regions();
        regions.remove(home.zone.as_str());
        let Some(to) = rng.choice(regions.into_keys()) else {
            return InjectError::skipped("there is no other region");
        };
        if let Err(ChangeError::Refused(why) | ChangeError::Unknown(why)) =
            self.status_client.set_home(&url, &home.namespace, to).await
        {
            return InjectError::skipped(why);
        }
        let order = HomeMove { group: home.group, to: to.to_owned() };
        let (there_before, away_before) = order.voters(&before);
        if away_before.is_empty() {
            return InjectError::skipped("the home has returned before any voter had left");
        }
        match timeout(ARRIVED_WITHIN, self.wait_for_arrival(&order, &there_before, &url)).await {
            Ok(true) => Ok(order),
            Ok(false) => InjectError::skipped("the namespace was deleted"),
            Err(_late) => InjectError::failed(format!("no voter of the home has arrived in {to}")),
        }
    }

    async fn wait_for_view(&self) -> View {
        loop {
            if let Some(view) = self.newest_view().await {
                return view;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits for a voter in the new region that is not among the `known` ones; returns `false` if the home is deleted
    /// first.
    async fn wait_for_arrival(&self, order: &HomeMove, known: &BTreeSet<u64>, url: &str) -> bool {
        loop {
            if let Ok(view) = self.status_client.cluster(url).await {
                let (there, _away) = order.voters(&view);
                if !there.is_subset(known) {
                    return true;
                }
                if !view.homes.iter().any(|home| home.group == order.group && !home.deleted) {
                    return false;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns whether all voters of a home are in its new region.
    pub async fn has_home_moved(&self, order: &HomeMove) -> bool {
        let voters = self.newest_view().await.map(|view| order.voters(&view));
        voters.is_some_and(|(there, away)| !there.is_empty() && away.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zones_go_to_the_nodes_in_turn() {
        let zones = [1, 2, 3].map(|number| zone_of(number, "--zone=eu/a,us").map(region_of));
        assert_eq!(zones, [Some("eu"), Some("us"), Some("eu")]);
        assert_eq!(zone_of(1, "--groups=8"), None);
    }
}
