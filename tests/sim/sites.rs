//! Distant sites: the delays of links and disks that last for a whole run, unlike those of faults.

use std::collections::BTreeMap;
use std::time::Duration;

use fastrand::Rng;
use tetrarch::model::NodeId;

use super::plan::{Plan, pick};
use super::world::World;

/// The number of sites. Each is a zone.
const SITES: u64 = 3;

/// The default heartbeat.
const HEARTBEAT: Duration = Duration::from_millis(300);

/// What distinguishes the sites; by default nothing.
#[derive(Clone, Debug, Default)]
pub struct Sites {
    /// The extra time of a message from one site to another.
    delays: BTreeMap<(u64, u64), Duration>,
    /// The extra time of a sync at a site.
    syncs: BTreeMap<u64, Duration>,
}

impl Sites {
    /// Returns sites with equal disks. `delay` is called once for each direction.
    pub fn apart(mut delay: impl FnMut() -> Duration) -> Self {
        let pairs = (0..SITES).flat_map(|from| (0..SITES).map(move |to| (from, to)));
        let delays = pairs.filter(|(from, to)| from != to).map(|pair| (pair, delay())).collect();
        Self { delays, syncs: BTreeMap::new() }
    }

    /// Returns sites whose links and disks may be uneven. A link may be too short for commits by followers.
    pub fn draw(rng: &mut Rng) -> Self {
        let ms = Duration::from_millis;
        let delays: &[u64] = pick::<&[u64]>(rng, &[&[10], &[40], &[10, 25, 50], &[0, 0, 40]]);
        let mut sites = Self::apart(|| ms(*pick(rng, delays)));
        if rng.bool() {
            sites.syncs = (0..SITES).map(|site| (site, ms(*pick(rng, &[0, 0, 15, 60])))).collect();
        }
        sites
    }

    /// Returns the extra time of a node's syncs.
    pub fn sync(&self, node: u64) -> Duration {
        self.syncs.get(&(node % SITES)).copied().unwrap_or_default()
    }
}

impl Plan {
    /// Spreads the nodes over sites.
    pub fn at(self, sites: Sites) -> Self {
        let delay = (self.delay.0, self.delay.1.min(Duration::from_millis(5)));
        Self { sites, delay, zones: (0..SITES).collect(), heartbeat: HEARTBEAT, ..self }
    }

    /// Does so for a third of the seeds.
    pub fn sometimes_distant(self) -> Self {
        let mut rng = Rng::with_seed(self.seed ^ 0x517e_0000_0000);
        if rng.u8(0..3) == 0 { self.at(Sites::draw(&mut rng)) } else { self }
    }
}

impl World {
    /// Gives every link the bandwidth and the delay of the plan.
    pub fn reset_links(&self) {
        let ids = self.plan.ids();
        for from in &ids {
            for to in ids.iter().filter(|to| *to != from) {
                self.network.set_bandwidth(NodeId(*from), NodeId(*to), self.plan.bandwidth);
                self.reset_delay(*from, *to);
            }
        }
    }

    /// Returns the range of delays that the plan gives a link.
    pub fn delay(&self, from: u64, to: u64) -> (Duration, Duration) {
        let extra = self.plan.sites.delays.get(&(from % SITES, to % SITES));
        let extra = extra.copied().unwrap_or_default();
        (self.plan.delay.0 + extra, self.plan.delay.1 + extra)
    }

    /// Gives a link the delay of the plan.
    pub fn reset_delay(&self, from: u64, to: u64) {
        let delay = Some(self.delay(from, to)).filter(|delay| *delay != self.plan.delay);
        self.network.set_slow(NodeId(from), NodeId(to), delay);
    }
}
