//! Swarm runs: each seed uses a random subset of all features under a random subset of all faults.
//!
//! Why it exists: features that are right alone lose data where they meet each other or a rare fault.
//!
//! Promises: after the faults, each feature of the run must complete another step and pass its final
//! check, every node must be ready, and health must name no critical problem.

pub mod coverage;
pub mod draw;
pub mod features;
mod ledger;
pub mod lost_disks;
mod transport;
pub mod user;

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use self::features::{Feature, Step};
use self::user::{User, Verdict, ensure};
use super::call::Call;
use super::faults::end_faults;
use super::world::World;

/// The virtual time within which a step or a check ends. It may have to wait for the end of all
/// faults, and for the replacement of a node.
const STEP_MAX: Duration = Duration::from_secs(200);

/// The features of a run.
pub struct Swarm {
    user: User,
    features: Vec<(&'static str, Rc<dyn Feature>)>,
}

impl Swarm {
    /// Sets up the features of the plan.
    pub async fn set_up(world: &Arc<World>) -> Self {
        let mut swarm = Self { user: User::new(world), features: Vec::new() };
        let known = features::ALL.iter().chain(features::OF_REGIONS);
        for (name, set_up) in known.filter(|(name, _)| world.plan.features.contains(name)) {
            let feature = swarm.require(name, "the setup", set_up(&swarm.user)).await;
            swarm.features.push((name, feature));
        }
        swarm
    }

    /// Uses all features at the same time, until it is stopped.
    pub async fn run(&self, stopping: &AtomicBool) {
        let world = &self.user.world;
        let client = async |(name, feature): &(&'static str, Rc<dyn Feature>)| loop {
            sleep(feature.pause(&self.user).mul_f64(self.user.rng().f64())).await;
            if stopping.load(Ordering::Relaxed) {
                return;
            }
            let began = world.trace.now();
            match self.require(name, "a step", feature.step(&self.user)).await {
                Step::Done => world.activity.lock().note_step(name, began..=world.trace.now()),
                Step::Failed(why) => world.trace.log(&format!("a step of {name} failed: {why}")),
            }
        };
        join_all(self.features.iter().map(client)).await;
    }

    /// Checks a cluster that is at rest.
    pub async fn check(&self) {
        let user = &self.user;
        let last_steps = self.features.iter().map(async |(name, feature)| {
            let step = user.until_ok(async || match feature.step(user).await {
                Ok(Step::Failed(why)) => Err(format!("it does not work after the faults: {why}")),
                ended => Ok(ended),
            });
            self.require(name, "the last step", async { step.await? }).await;
        });
        join_all(last_steps).await;
        for (name, feature) in &self.features {
            self.require(name, "the final check", feature.check(user)).await;
        }
        self.require("health", "the check", user.until_ok(async || is_healthy(user).await)).await;
    }

    /// Returns the result of some work, or ends the simulation with its violation.
    async fn require<T>(
        &self,
        name: &str,
        what: &str,
        work: impl Future<Output = Verdict<T>>,
    ) -> T {
        let violation = match timeout(STEP_MAX, work).await {
            Ok(Ok(result)) => return result,
            Ok(Err(violation)) => violation,
            Err(_elapsed) => format!("{what} does not end"),
        };
        self.user.world.fail(format!("{name}: {violation}"));
        std::future::pending().await
    }
}

/// Returns whether health reports replicas that the simulation has seen to differ.
pub async fn is_divergence_reported(world: &Arc<World>) -> bool {
    end_faults(world);
    let user = User::new(world);
    let reported = user.until_ok(async || {
        let problems = user.problems().await?;
        let is_named =
            problems.iter().any(|it| it.code == "replicas_differ" && it.severity == "critical");
        ensure!(is_named, "{problems:?}");
        Ok(())
    });
    reported.await.is_ok()
}

async fn is_healthy(user: &User) -> Verdict {
    for node in user.world.living_members() {
        user.try_at(node, &Call::get("/readyz")).await?;
    }
    let mut problems = user.problems().await?;
    problems.retain(|problem| problem.severity == "critical");
    ensure!(problems.is_empty(), "critical after the faults: {problems:?}");
    Ok(())
}
