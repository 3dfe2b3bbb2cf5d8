//! The runs in which an operator changes the members while nodes are dead, some of them for good.
//!
//! After the last command the cluster must do all that the living nodes allow (`expected`), and say what
//! it waits for (`status`). If it waits, the dead nodes return, and it must then come to rest without any
//! excuse. Promises: a state counts only if it lasts.

pub mod census;
pub mod data;
pub mod draw;
pub mod expected;
pub mod status;

use std::time::Duration;

use tetrarch::model::GroupId;
use tokio::time::{Instant, sleep};

use self::census::Census;
use super::world::World;

/// The virtual time within which the cluster does all that it can.
const REST_MAX: Duration = Duration::from_secs(150);

/// How long the catalog must stay the same.
const REST_MIN: Duration = Duration::from_secs(2);

/// How often the cluster is examined.
const TICK: Duration = Duration::from_millis(500);

/// The state of a cluster that has done all that it can.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rest {
    /// Every group has a majority, and every command is carried out.
    Complete,
    /// It needs dead nodes.
    Waiting,
}

/// Waits until the cluster has done all that it can without its dead nodes.
///
/// # Errors
///
/// What is wrong when the time is over.
pub async fn rest(world: &World) -> Result<Rest, String> {
    let end = Instant::now() + REST_MAX;
    let mut unchanged = (0, Instant::now());
    loop {
        let census = Census::take(world);
        let epoch = census.as_ref().map_or(0, |census| census.catalog.epoch);
        if epoch != unchanged.0 {
            unchanged = (epoch, Instant::now());
        }
        let verdict = match &census {
            // Only nodes that are still joining run.
            None => return Ok(Rest::Waiting),
            Some(_) if unchanged.1.elapsed() < REST_MIN => Err("the catalog changes".to_owned()),
            Some(census) => examine(world, census).await,
        };
        world.trace.log(&format!("with dead nodes: {verdict:?}"));
        match (verdict, census) {
            (Ok(rest), _) => return Ok(rest),
            (Err(wrong), Some(census)) if Instant::now() >= end => {
                let (dead, groups) = (&census.dead, &census.without_majority);
                return Err(format!("{wrong}; dead: {dead:?}; without a majority: {groups:?}"));
            }
            (Err(_), _) => sleep(TICK).await,
        }
    }
}

async fn examine(world: &World, census: &Census) -> Result<Rest, String> {
    // A node that starts while the system group has no majority opens no group.
    let opened = census.running.iter().filter(|(_, node)| !node.groups().all().is_empty());
    let mut serving = Vec::new();
    for (id, node) in opened {
        if node.groups().catalog().borrow().as_ref().is_some_and(|catalog| catalog.is_founded()) {
            serving.push(*id);
        } else {
            // The majority has died while this new node copied the system group.
            status::check_no_cluster_known(world, *id).await?;
        }
    }
    let node = serving.get(usize::try_from(world.plan.seed).unwrap() % serving.len().max(1));
    if census.without_majority.contains(&GroupId::SYSTEM) {
        if let Some(node) = node {
            status::check_problems(world, census, *node).await?;
            status::check_tolerance(world, census, *node).await?;
        }
        return Ok(Rest::Waiting);
    }
    let obstacles = expected::obstacles(world, census)?;
    let node = *node.ok_or("no node has opened its groups")?;
    status::check_status(world, census, &obstacles, node).await?;
    status::check_problems(world, census, node).await?;
    status::check_tolerance(world, census, node).await?;
    let is_complete = obstacles.is_empty() && census.immovable.is_empty();
    Ok(if is_complete { Rest::Complete } else { Rest::Waiting })
}
