//! A seeded property test of what a schedule keeps, among manual, forced and wrongly dated backups.

use std::ops::Range;
use std::sync::Arc;

use object_store::memory::InMemory;
use serde_json::json;

use super::*;
use crate::Location;
use crate::id::time_text;

/// The interval of the schedule, in seconds.
const EVERY_S: u64 = 86_400;

/// The time between two events.
const STEP_S: u64 = EVERY_S / 4;

const SEEDS: u64 = 40;

/// A backup as the test has made it.
struct Made {
    id: String,
    date_s: u64,
    /// The time of its last restore point, or its date.
    end_s: u64,
    /// Whether a clock that was years ahead has dated it.
    is_of_future: bool,
}

/// A cluster with a schedule and an archive, and its location.
struct World {
    repository: Repository,
    random: fastrand::Rng,
    keep: u64,
    now_s: u64,
    /// The index of the only group, which each backup raises.
    index: u64,
    /// The backups that have not been removed.
    backups: Vec<Made>,
    /// The id of the backup to which the archive adds its points.
    archived: Option<String>,
    /// The times in which the cluster was down. That with a backdated backup in it counts twice.
    outages: Vec<Range<u64>>,
    removals: u64,
}

impl World {
    fn new(seed: u64) -> Self {
        let location = Location::parse("s3://memory".as_ref()).unwrap();
        let mut random = fastrand::Rng::with_seed(seed);
        Self {
            repository: Repository::with_store(&location, Arc::new(InMemory::new())),
            keep: random.u64(1..=5),
            random,
            now_s: 1_800_000_000,
            index: 0,
            backups: Vec::new(),
            archived: None,
            outages: Vec::new(),
            removals: 0,
        }
    }

    async fn back_up(&mut self, date_s: u64) -> String {
        self.index += 1;
        let date = time_text(date_s * 1_000).replace([':', 'Z'], "");
        let id = format!("{date}.000Z-{:04x}", self.index);
        let rows = json!({
            "group": 1, "applied": self.index, "rows": 0, "digest": 0, "keys": [], "leases": [],
        });
        let manifest = json!({
            "format": 1, "id": id, "release": "0", "cluster": "a", "namespaces": [], "groups": [rows],
            "eventual": [], "late_leases": [], "moment_ms": date_s * 1_000,
        });
        self.repository.put_manifest(&serde_json::from_value(manifest).unwrap()).await.unwrap();
        let is_of_future = date_s > self.now_s;
        self.backups.push(Made { id: id.clone(), date_s, end_s: date_s, is_of_future });
        id
    }

    async fn add_point(&mut self) {
        let archived =
            self.backups.iter_mut().find(|made| Some(&made.id) == self.archived.as_ref());
        let Some(made) = archived else { return };
        made.end_s = self.now_s;
        let point = json!({
            "format": 1, "backup": made.id, "moment_ms": self.now_s * 1_000, "namespaces": [],
            "late_leases": [], "changes": [],
        });
        self.repository.put_point(&serde_json::from_value(point).unwrap()).await.unwrap();
    }

    /// Lets something happen that the schedule has not asked for.
    async fn disturb(&mut self) {
        match self.random.u8(..24) {
            0..3 => {
                for _ in 0..self.random.u64(1..=2 * self.keep) {
                    self.back_up(self.now_s).await;
                }
            }
            // As after a restart of the archive, or a restore into the cluster.
            3..6 => self.archived = Some(self.back_up(self.now_s).await),
            6 => drop(self.back_up(self.now_s + 1_000 * EVERY_S).await),
            7 => {
                let date_s = self.now_s - self.random.u64(1..2 * EVERY_S);
                let outage = self.outages.iter().find(|outage| outage.contains(&date_s)).cloned();
                self.outages.extend(outage.map(|_| date_s..date_s + 1));
                self.back_up(date_s).await;
            }
            8 => {
                let began_s = self.now_s;
                self.now_s += self.random.u64(1..20) * EVERY_S;
                self.outages.push(began_s..self.now_s);
                self.archived = None;
            }
            _ => {}
        }
    }

    fn newest_s(&self) -> u64 {
        let present = self.backups.iter().filter(|made| !made.is_of_future);
        present.map(|made| made.date_s).max().unwrap_or(0)
    }

    /// Returns the time since another one, in which each outage counts as one interval.
    fn running_s(&self, since_s: u64) -> u64 {
        let mut running_s = self.now_s - since_s;
        for outage in self.outages.iter().filter(|outage| outage.end > since_s) {
            let down_s = outage.end - outage.start.max(since_s);
            running_s = running_s + EVERY_S - down_s.min(running_s);
        }
        running_s.min(self.now_s - since_s)
    }

    /// Prunes, and returns the first promise that this breaks.
    async fn prune(&mut self, every: Option<Duration>) -> Result<(), String> {
        let keep = usize::try_from(self.keep).unwrap();
        let removal = Removal::Superseded { keep, every, cluster: None };
        let plan = self.repository.plan_prune(&removal, self.now_s * 1_000).await.unwrap();
        self.repository.carry_out(&plan).await.unwrap();
        let (covered_s, newest_s) = (self.keep * EVERY_S, self.newest_s());
        // The schedule finds a backup due up to one step late.
        let longest_s = self.keep * (EVERY_S + STEP_S);
        let has_paused = self.outages.iter().any(|outage| outage.end + longest_s > newest_s);
        for planned in plan.backups() {
            let Made { id, end_s, is_of_future, .. } =
                self.backups.iter().find(|made| made.id == planned.id).unwrap();
            match planned.reason {
                None if *is_of_future || self.running_s(*end_s) < covered_s => {
                    return Err(format!("{id} is pushed out"));
                }
                Some(KeptFor::Recent) if !has_paused && end_s + longest_s <= newest_s => {
                    return Err(format!("{id} stays for too long"));
                }
                None => self.removals += 1,
                Some(_) => {}
            }
        }
        let listed = self.repository.ids().await.unwrap();
        self.backups.retain(|made| listed.contains(&made.id));
        Ok(())
    }

    /// Runs the schedule for some intervals.
    async fn run(&mut self, every: Option<Duration>, is_disturbed: bool) -> Result<(), String> {
        for _ in 0..16 * EVERY_S / STEP_S {
            self.now_s += STEP_S;
            self.add_point().await;
            if is_disturbed {
                self.disturb().await;
            }
            let is_due = self.now_s - self.newest_s() >= EVERY_S;
            if is_due {
                self.back_up(self.now_s).await;
            }
            if is_due || self.random.u8(..8) == 0 {
                self.prune(every).await?;
            }
        }
        Ok(())
    }
}

#[tokio::test]
async fn no_extra_backup_pushes_out_one_that_the_schedule_promises() {
    let mut removals = 0;
    for seed in 0..SEEDS {
        let mut world = World::new(seed);
        let verdict = world.run(Some(Duration::from_secs(EVERY_S)), true).await;
        assert_eq!(verdict, Ok(()), "seed {seed}");
        removals += world.removals;
    }
    assert!(removals > 10 * SEEDS, "only {removals} backups were removed");
}

#[tokio::test]
async fn counting_backups_alone_breaks_that_promise() {
    let mut broken = 0;
    for seed in 0..SEEDS {
        let verdict = World::new(seed).run(None, true).await;
        broken += u64::from(verdict.is_err_and(|promise| promise.contains("pushed out")));
    }
    println!("{broken} of {SEEDS} seeds lose a promised backup");
    assert!(broken > SEEDS / 2);
}

#[tokio::test]
async fn a_schedule_alone_keeps_exactly_its_number_of_backups() {
    for seed in 0..5 {
        let mut world = World::new(seed);
        world.run(Some(Duration::from_secs(EVERY_S)), false).await.unwrap();
        assert_eq!(u64::try_from(world.backups.len()), Ok(world.keep));
    }
}
