//! Copies of some or all disks run beside the cluster. None of them connects to it, or stops one of its nodes.
//!
//! The snapshots are older than all faults: a complete copy of a node that is down would rightly take its place.

use std::rc::Rc;
use std::time::Duration;

use serde_json::json;
use tetrarch::runtime::boxed;
use tokio::time::sleep;

use super::{Feature, Step};
use crate::simulation::copies::{Moved, Snapshots, are_connected, kill_all};
use crate::simulation::swarm::user::{RETRY, User, Verdict, ensure};

/// The time in which all nodes store a new catalog, and what they know of each other's logs.
const SETTLE: Duration = Duration::from_secs(3);

struct Copies(Snapshots);

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    sleep(SETTLE).await;
    let snapshots = Snapshots::take(&user.world);
    user.create(&json!({"name": "after-the-snapshots"})).await?;
    sleep(SETTLE).await;
    Ok(Rc::new(Copies(snapshots)))
}

#[boxed(?Send)]
impl Feature for Copies {
    fn pause(&self, _: &User) -> Duration {
        Duration::from_secs(12)
    }

    async fn step(&self, user: &User) -> Verdict<Step> {
        let copy = self.0.start_copy(&user.world, &Moved::draw(&user.world));
        if user.rng().bool() {
            sleep(SETTLE).await;
        }
        copy.network.bridge(&user.world.network);
        for _ in 0..8 {
            sleep(RETRY).await;
            ensure!(!are_connected(&user.world, &copy), "a copy has joined: {:?}", copy.moved);
        }
        kill_all(&copy);
        Ok(Step::Done)
    }
}
