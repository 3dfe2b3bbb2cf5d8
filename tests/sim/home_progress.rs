//! Demands progress of every home whose voters are calm, whatever the faults do elsewhere.
//!
//! Each voter must take a write and a linearizable read, and `/readyz?ns=` must say so. In runs with regions, no other
//! node may stay ready for a home that it cannot serve.
//!
//! Promises: the requests change no key. A voter is exempt only until it has served the home once, since a region may
//! be cut off before it learns of a new home. Relies on `calm`.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use serde_json::json;
use tetrarch::model::{GroupId, OWNED_KEY, Ownership};
use tetrarch::placement::{Catalog, Home};
use tokio::time::sleep;

use super::call::Call;
use super::calm::{are_calm, demand};
use super::plan::Mix;
use super::request::{ETCD_NAMESPACE_HEADER, RequestOutcome, send};
use super::swarm::features::HOMES;
use super::world::World;

/// The counter of the checks that a voter has passed while its region was cut off.
pub const SERVED_CUT_OFF: &str = "homes_served_while_cut_off";

/// The counter of those for which all voters had restarted.
pub const SERVED_AFTER_RESTARTS: &str = "homes_served_while_cut_off_after_restarts";

/// The pause between two rounds over all homes.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// The time that a node gets for a request.
const TIMEOUT: Duration = Duration::from_millis(500);

/// A key that no client writes, and its Base64 form.
const ABSENT_KEY: &str = "absent";
const ABSENT_KEY_BASE64: &str = "YWJzZW50";

/// What the check has seen.
struct Progress<'a> {
    world: &'a World,
    /// The newest catalog, also if only stopped nodes have it now.
    newest: RefCell<Arc<Catalog>>,
    /// The nodes that have served each home.
    served: RefCell<BTreeMap<GroupId, BTreeSet<u64>>>,
}

/// Checks all homes for ever, and ends the simulation at a violation.
pub async fn follow(world: &World) {
    let is_regional = world.plan.mix == Mix::Regions;
    if is_regional || world.plan.features.contains(&HOMES) {
        let newest = RefCell::new(world.catalog().expect("the cluster is founded"));
        let progress = Progress { world, newest, served: RefCell::default() };
        let violation = tokio::select! {
            biased;
            violation = progress.follow_voters() => violation,
            // Other runs have slow nodes, which the readiness of a namespace ignores.
            violation = progress.follow_others(), if is_regional => violation,
        };
        world.fail(violation);
    }
    std::future::pending::<()>().await;
}

/// Returns the minimum epoch of a node's replica: it refuses requests that were routed by an older catalog.
pub fn fence(world: &World, node: u64, group: GroupId) -> Option<u64> {
    let row = world.node_run(node)?.up()?.groups().state().get(group.0, OWNED_KEY).ok()?.value?;
    Some(Ownership::decode(&row).ok()?.epoch)
}

/// Returns the catalog of a node.
pub fn catalog_at(world: &World, node: u64) -> Option<Arc<Catalog>> {
    let node = world.node_run(node)?.up()?;
    node.groups().catalog().borrow().clone()
}

/// Returns the voters of a home, and the node that a planned change adds.
fn voters(catalog: &Catalog, home: &Home) -> BTreeSet<u64> {
    let added = catalog.change_of(home.group).and_then(|change| change.add);
    let voters = catalog.groups[&home.group].replicas.iter().copied().chain(added);
    voters.map(|node| node.0).collect()
}

impl Progress<'_> {
    fn catalog(&self) -> Arc<Catalog> {
        let mut newest = self.newest.borrow_mut();
        if let Some(catalog) = self.world.catalog().filter(|catalog| catalog.epoch > newest.epoch) {
            *newest = catalog;
        }
        Arc::clone(&newest)
    }

    /// Returns the homes that take requests, each with its voters.
    fn homes(&self) -> Vec<(Home, BTreeSet<u64>)> {
        let catalog = self.catalog();
        let is_open = |home: &&Home| {
            let entry = catalog.namespace(&home.name);
            entry.is_some_and(|entry| entry.id == home.namespace && entry.switch.is_none())
        };
        let open = catalog.live_homes().filter(is_open);
        open.map(|home| (home.clone(), voters(&catalog, home))).collect()
    }

    /// Returns whether a home still takes requests, and has these voters.
    fn is_unchanged(&self, home: &Home, voters: &BTreeSet<u64>) -> bool {
        self.homes().iter().any(|(now, voters_now)| now.group == home.group && voters_now == voters)
    }

    /// Returns the first violation at a voter.
    async fn follow_voters(&self) -> String {
        let mut round = 0;
        loop {
            let (homes, mut checks) = (self.homes(), Vec::new());
            for (home, voters) in &homes {
                for (number, node) in voters.iter().enumerate() {
                    // A swarm run has many homes, so their voters take turns.
                    if self.world.plan.mix == Mix::Regions || number == round % voters.len() {
                        checks.push(self.check_voter(home, voters, *node));
                    }
                }
            }
            if let Err(violation) = try_join_all(checks).await {
                return violation;
            }
            round += 1;
            sleep(CHECK_EVERY).await;
        }
    }

    async fn check_voter(
        &self,
        home: &Home,
        voters: &BTreeSet<u64>,
        node: u64,
    ) -> Result<(), String> {
        let has_served = self.served.borrow().get(&home.group).is_some_and(|at| at.contains(&node));
        let attempt = async || {
            let used = self.use_home(home, node).await;
            let ready = self.readiness(home, node).await;
            if used.is_ok() && ready.is_ok() {
                return Ok(true);
            }
            if !has_served || !self.is_unchanged(home, voters) {
                return Ok(false);
            }
            let name = &home.name;
            Err(format!(
                "node {node} does not serve {name}: requests: {used:?}; readiness: {ready:?}"
            ))
        };
        let demanded = demand(self.world, voters, attempt).await;
        let describe = |why| format!("progress of homes: {why}; {}", self.epochs(home, voters));
        if demanded.map_err(describe)? == Some(true) {
            self.served.borrow_mut().entry(home.group).or_default().insert(node);
            self.count(voters);
        }
        Ok(())
    }

    /// Counts a success, if the region of these voters is cut off.
    fn count(&self, voters: &BTreeSet<u64>) {
        let plan = &self.world.plan;
        let is_restarted = |node: &u64| {
            self.world.node_run(*node).is_some_and(|run| run.number > plan.ids().len() as u64)
        };
        let have_restarted = voters.iter().all(is_restarted);
        let mut activity = self.world.activity.lock();
        let is_cut_off = |voter: &u64| {
            let mut far =
                (1..=plan.nodes).filter(|other| plan.region(*other) != plan.region(*voter));
            far.all(|other| activity.disturbances.affects((*voter, other)))
        };
        if voters.iter().all(is_cut_off) {
            activity.count(SERVED_CUT_OFF);
            if have_restarted {
                activity.count(SERVED_AFTER_RESTARTS);
            }
        }
    }

    /// Describes the state that a stalled home most often depends on.
    fn epochs(&self, home: &Home, voters: &BTreeSet<u64>) -> String {
        let describe = |node: &u64| {
            let catalog = catalog_at(self.world, *node).map(|catalog| catalog.epoch);
            let fence = fence(self.world, *node, home.group);
            format!("node {node} has the catalog {catalog:?} and the fence {fence:?}")
        };
        let nodes: Vec<String> = voters.iter().map(describe).collect();
        let leader = self.world.leader(home.group.0);
        format!("group {} has the leader {leader:?}; {}", home.group, nodes.join(", "))
    }

    /// Returns the first violation at a node that is no voter.
    async fn follow_others(&self) -> String {
        let mut round = 0;
        loop {
            sleep(CHECK_EVERY).await;
            for (home, voters) in self.homes() {
                let mut others = self.world.members();
                others.retain(|node| !voters.contains(node));
                let node = others[round % others.len()];
                if let Err(why) = self.check_readiness(&home, &voters, node).await {
                    return format!("readiness of homes: {why}");
                }
            }
            round += 1;
        }
    }

    /// Fails if a node stays ready for a home that it does not serve, while no fault begins or ends.
    async fn check_readiness(
        &self,
        home: &Home,
        voters: &BTreeSet<u64>,
        node: u64,
    ) -> Result<(), String> {
        let last_change = || self.world.activity.lock().disturbances.last_change();
        let before = last_change();
        let attempt = async || {
            if self.readiness(home, node).await.is_err() {
                return Ok(());
            }
            match self.use_home(home, node).await {
                Err(why) if last_change() == before && are_calm(self.world, voters) => Err(
                    format!("node {node} is ready for {} and does not serve it: {why}", home.name),
                ),
                _ => Ok(()),
            }
        };
        demand(self.world, &BTreeSet::from([node]), attempt).await.map(drop)
    }

    /// Deletes a key that does not exist, and reads it.
    async fn use_home(&self, home: &Home, node: u64) -> Result<(), String> {
        let is_etcd =
            self.catalog().namespace(&home.name).is_some_and(|entry| entry.layout.is_etcd());
        let calls = if is_etcd {
            let key = json!({"key": ABSENT_KEY_BASE64});
            ["/v3/kv/deleterange", "/v3/kv/range"]
                .map(|path| Call::post(path, &key).header(ETCD_NAMESPACE_HEADER, &home.name))
        } else {
            let path = format!("/v1/ns/{}/keys/{ABSENT_KEY}", home.name);
            [Call::delete(&path), Call::get(&path)]
        };
        for call in calls {
            self.succeed(node, call).await?;
        }
        Ok(())
    }

    async fn readiness(&self, home: &Home, node: u64) -> Result<(), String> {
        self.succeed(node, Call::get(&format!("/readyz?ns={}", home.name))).await
    }

    async fn succeed(&self, node: u64, call: Call) -> Result<(), String> {
        let call = call.timeout(TIMEOUT);
        match send(self.world, node, call.request()).await {
            RequestOutcome::Applied(_) => Ok(()),
            RequestOutcome::NotApplied(why) | RequestOutcome::Unknown(why) => {
                Err(format!("{call}: {why}"))
            }
        }
    }
}
