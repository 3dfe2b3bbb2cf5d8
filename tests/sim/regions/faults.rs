//! The faults of the links between regions, and the changes of the catalog that they are aimed at.
//!
//! Promises: the choices of a fault follow from the seed and its number, so they stay when other faults are left out.

use std::time::Duration;

use axum::http::Method;
use fastrand::Rng;
use futures_util::future::join_all;
use serde_json::json;
use tetrarch::model::GroupId;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::simulation::call::Call;
use crate::simulation::calm::Link;
use crate::simulation::faults::{cut, transfer_leader};
use crate::simulation::home_progress::fence;
use crate::simulation::plan::{Fault, pick};
use crate::simulation::request::{RequestOutcome, Response, send};
use crate::simulation::swarm::features::{access, regional_homes};
use crate::simulation::world::World;

/// The counter of the flaps of a region: of all its links at once, or of one that stands for the others.
pub const FLAPS: &str = "flaps";

/// The counter of the changes of the catalog that were requested.
pub const CHANGES: &str = "changes_of_the_catalog";

/// The counter of the regions that lost their last links just after a home had received a fence.
pub const CUTS_AFTER_FENCES: &str = "cuts_after_fences";

/// How long a cut waits for its instant. Later, the nodes would send around the links that are already cut.
const AIM_MAX: Duration = Duration::from_millis(800);

/// How often it looks for that instant.
const AIM_TICK: Duration = Duration::from_millis(5);

/// The time in which all nodes learn of a new leader.
const HANDOVER: Duration = Duration::from_millis(300);

/// A change of the catalog.
#[derive(Clone, Copy, Debug)]
pub enum CatalogChange {
    /// A token that no client uses is revoked, which fences all groups.
    Revocation,
    /// A home of the region gets another quota, which fences its group.
    Setting,
    /// Another namespace is deleted, which fences the shared groups.
    Deletion,
}

impl CatalogChange {
    /// All kinds, as often as they should occur.
    pub const ALL: [Self; 5] =
        [Self::Revocation, Self::Revocation, Self::Setting, Self::Setting, Self::Deletion];

    /// Creates what the change removes, and returns its request.
    async fn prepare(self, world: &World, node: u64, region: &str, number: usize) -> Option<Call> {
        let name = format!("unused-{number}");
        match self {
            Self::Revocation => {
                let created =
                    ask(world, node, &access::create_token("monitor", &name)).await?.json();
                Some(Call::delete(&format!("/v1/auth/tokens/{}", created["id"].as_str()?)))
            }
            Self::Setting => {
                let path = format!("/v1/namespaces/{}", regional_homes::name(region));
                let setting = json!({"quota": (1 << 30) + number});
                Some(Call::new(Method::PATCH, &path, &setting.to_string()))
            }
            Self::Deletion => {
                ask(world, node, &Call::post("/v1/namespaces", &json!({"name": name}))).await?;
                Some(Call::delete(&format!("/v1/namespaces/{name}")))
            }
        }
    }
}

/// The instant of a change at which the last links of a region fail.
#[derive(Clone, Copy, Debug)]
enum Aim {
    /// Some time after its request.
    After(Duration),
    /// When the first node has the new catalog.
    Commit,
    /// When the first node of the region has a new fence of a home.
    Fence,
}

async fn ask(world: &World, node: u64, call: &Call) -> Option<Response> {
    let outcome = send(world, node, call.request()).await;
    world.trace.log(&format!("node {node} is asked for {call}: {outcome:?}"));
    match outcome {
        RequestOutcome::Applied(response) => Some(response),
        _ => None,
    }
}

async fn request_change(world: &World, node: u64, call: Option<Call>) {
    if let Some(call) = call {
        world.activity.lock().count(CHANGES);
        ask(world, node, &call).await;
    }
}

fn rng_of(world: &World, fault: &Fault) -> Rng {
    Rng::with_seed(world.plan.seed ^ ((fault.number as u64 + 1) << 40))
}

/// Returns the nodes of a region, and the others.
fn sides(world: &World, region: &str) -> (Vec<u64>, Vec<u64>) {
    world.plan.ids().into_iter().partition(|node| world.plan.region(*node) == region)
}

/// Returns the links from the nodes of a region to the others.
fn outgoing_links(world: &World, region: &str) -> Vec<Link> {
    let (inside, outside) = sides(world, region);
    inside.iter().flat_map(|from| outside.iter().map(move |to| (*from, *to))).collect()
}

/// Cuts a link in both directions until a time.
async fn cut_until(world: &World, link: Link, end: Instant) {
    cut(world, &[link, (link.1, link.0)], sleep_until(end)).await;
}

/// Lets the links of a region fail and return again and again, all at once or each on its own.
pub async fn flap(world: &World, region: &str, fault: &Fault) {
    let (end, mut rng) = (Instant::now() + fault.lasts, rng_of(world, fault));
    let is_at_once = rng.bool();
    let mut flapping = Vec::new();
    for (number, link) in outgoing_links(world, region).into_iter().enumerate() {
        let mut own = if is_at_once { rng.clone() } else { rng.fork() };
        flapping.push(async move {
            while Instant::now() < end {
                let longest_ms = *pick(&mut own, &[300, 1_000, 1_000, 4_000]);
                let healed = Instant::now() + Duration::from_millis(own.u64(50..longest_ms));
                cut_until(world, link, healed.min(end)).await;
                if number == 0 {
                    world.activity.lock().count(FLAPS);
                }
                sleep_until(end.min(healed + Duration::from_millis(own.u64(50..700)))).await;
            }
        });
    }
    join_all(flapping).await;
}

/// Changes the catalog through a node outside a region.
pub async fn change_catalog(world: &World, region: &str, change: CatalogChange, fault: &Fault) {
    let (_, outside) = sides(world, region);
    let node = *pick(&mut rng_of(world, fault), &outside);
    request_change(world, node, change.prepare(world, node, region, fault.number).await).await;
}

/// Cuts a region off link by link during a change of the catalog. The links to the leader of the system group fail
/// before the change, so that its catalog and its fences arrive by different ways. The others fail at an [`Aim`].
pub async fn cut_at_change(world: &World, region: &str, change: CatalogChange, fault: &Fault) {
    let (end, mut rng) = (Instant::now() + fault.lasts, rng_of(world, fault));
    let (inside, mut outside) = sides(world, region);
    let call = change.prepare(world, *pick(&mut rng, &outside), region, fault.number).await;
    if rng.u8(0..5) > 0 {
        lead_catalog_from(world, &outside).await;
    }
    let leader = world.leader(GroupId::SYSTEM.0);
    outside.retain(|node| Some(*node) != leader);
    let node = *pick(&mut rng, &outside);
    // Sometimes one node of the region still gets the catalog.
    let spared = (rng.u8(0..3) == 0).then(|| *pick(&mut rng, &inside));
    let is_first = |link: &Link| Some(link.1) == leader && Some(link.0) != spared;
    let (first, last): (Vec<Link>, Vec<Link>) =
        outgoing_links(world, region).into_iter().partition(is_first);
    let delay = Duration::from_millis(rng.u64(0..500));
    let aim = *pick(&mut rng, &[Aim::After(delay), Aim::Commit, Aim::Fence, Aim::Fence]);
    let spread = Duration::from_millis(*pick(&mut rng, &[0, 0, 50, 400]));
    let cut_last = async {
        let is_hit = timeout(AIM_MAX, wait_for(world, aim, &inside)).await.is_ok();
        world
            .trace
            .log(&format!("{region} loses its last links within {spread:?}; {aim:?}: {is_hit}"));
        if is_hit && matches!(aim, Aim::Fence) {
            world.activity.lock().count(CUTS_AFTER_FENCES);
        }
        let cuts = last.iter().map(|link| {
            let wait = spread.mul_f64(rng.f64());
            async move {
                sleep(wait).await;
                cut_until(world, *link, end).await;
            }
        });
        join_all(cuts).await;
    };
    let cut_first = join_all(first.iter().map(|link| cut_until(world, *link, end)));
    tokio::join!(biased; cut_first, cut_last, request_change(world, node, call));
}

/// Hands the system group to one of these nodes, unless one leads it.
async fn lead_catalog_from(world: &World, nodes: &[u64]) {
    let Some(catalog) = world.catalog() else { return };
    let is_led_there =
        world.leader(GroupId::SYSTEM.0).is_some_and(|leader| nodes.contains(&leader));
    let voters = &catalog.groups[&GroupId::SYSTEM].replicas;
    if !is_led_there && let Some(voter) = voters.iter().find(|voter| nodes.contains(&voter.0)) {
        transfer_leader(world, GroupId::SYSTEM.0, voter.0).await;
        sleep(HANDOVER).await;
    }
}

async fn wait_for(world: &World, aim: Aim, inside: &[u64]) {
    if let Aim::After(delay) = aim {
        return sleep(delay).await;
    }
    let newest_epoch = || {
        let catalog = world.catalog()?;
        if matches!(aim, Aim::Commit) {
            return Some(catalog.epoch);
        }
        let fences = |group| inside.iter().filter_map(move |node| fence(world, *node, group));
        catalog.live_homes().flat_map(|home| fences(home.group)).max()
    };
    let before = newest_epoch();
    while newest_epoch() <= before {
        sleep(AIM_TICK).await;
    }
}
