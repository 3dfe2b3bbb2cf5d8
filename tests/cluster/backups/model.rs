//! A model test of a place of backups: two clusters make, archive and prune backups in it at random, with kills,
//! store errors, wrong clocks, damaged chunks and foreign files.
//!
//! The code of the commands runs in this process, against real nodes. After each step, each listed backup restores
//! to what its cluster had acknowledged at each of its moments, and no foreign file has changed.

mod checks;
mod place;
mod store;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tetrarch::client::{Client, ClientOptions};
use tetrarch_backup::{Archive, Archived, CutPolicy, Removal, Source, create};
use tetrarch_runtime::{Clock, Env, Instant};

use crate::support::cluster::{Cluster, Shape};
use crate::support::seed::seeded;
use checks::{Expected, Keys};
use place::TestLocation;
use store::{Fault, FaultyStore};

const DAY_MS: i64 = 24 * 60 * 60 * 1_000;

/// What a run must have met, so that it shows something.
const EVENTS: [&str; 9] = [
    "kill",
    "store error",
    "retained manifest",
    "wrong clock",
    "damaged chunk",
    "foreign file",
    "point",
    "pruned backup",
    "prune beside another cluster",
];

#[tokio::test(flavor = "multi_thread")]
async fn backups_in_a_directory_survive_random_faults() {
    Box::pin(run(TestLocation::directory(), 20)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_in_a_bucket_survive_random_faults() {
    Box::pin(run(TestLocation::bucket(), 20)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: 300 steps in each kind of place"]
async fn backups_survive_many_random_faults() {
    Box::pin(run(TestLocation::directory(), 300)).await;
    Box::pin(run(TestLocation::bucket(), 300)).await;
}

/// Makes some steps, and then more until each event has happened.
async fn run(place: TestLocation, steps: u32) {
    let (first, second, target) = tokio::join!(Member::start(), Member::start(), Member::start());
    let mut model = Model {
        rng: seeded(),
        place,
        clusters: [first, second],
        expected: Expected::new(target.client.clone()),
        events: BTreeMap::new(),
    };
    let mut step = 0;
    while step < steps || EVENTS.iter().any(|event| model.lacks(event)) {
        assert!(step < steps + 500, "an event never happened: {:?}", model.events);
        print!("{step}: ");
        Box::pin(model.step(step >= steps / 2)).await;
        model.place.check_foreign().await;
        model.expected.check(&model.place.reader()).await;
        step += 1;
    }
    model.clean_up().await;
    println!("{step} steps: {:?}", model.events);
}

/// A cluster of one node.
struct Member {
    _nodes: Cluster,
    client: Client,
    id: String,
    /// What the cluster has acknowledged.
    keys: Keys,
    /// What the last step of its archive has returned.
    archive: Option<Archive>,
}

impl Member {
    async fn start() -> Self {
        let nodes = Cluster::start(&Shape { groups: Some(2), ..Shape::one_node() }).await;
        let endpoints = nodes.all_urls();
        let options = ClientOptions { endpoints, timeout: Duration::from_secs(30), pinned: false };
        let client = Client::new(options, &Env::system()).unwrap();
        let id = client.cluster_status().await.unwrap().status.view.cluster.unwrap();
        Self { _nodes: nodes, client, id, keys: Keys::default(), archive: None }
    }

    /// Writes and deletes a few keys, or none.
    async fn write(&mut self, rng: &mut fastrand::Rng) {
        for _ in 0..rng.u32(..3) {
            let key = format!("k{}", rng.u32(..6));
            self.keys.writes += 1;
            if rng.u32(..4) == 0 && self.keys.values.remove(&key).is_some() {
                self.client.delete("default", key.as_bytes()).await.unwrap();
            } else {
                let value = format!("{} {}", self.id, self.keys.writes);
                self.client.put("default", key.as_bytes(), value.clone().into()).await.unwrap();
                self.keys.values.insert(key, value);
            }
        }
    }

    fn source(&self, cut_policy: CutPolicy) -> Source<'static> {
        Source {
            client: self.client.clone(),
            bytes_per_second: None,
            cut_policy,
            progress: &|_bytes, _what| {},
            warn: &|warning| println!("  {warning}"),
        }
    }
}

/// A clock whose wall time is off by some milliseconds.
#[derive(Debug)]
struct WrongClock(Arc<dyn Clock>, i64);

impl Clock for WrongClock {
    fn now(&self) -> Instant {
        self.0.now()
    }

    fn wall_ms(&self) -> u64 {
        self.0.wall_ms().saturating_add_signed(self.1)
    }
}

struct Model {
    rng: fastrand::Rng,
    place: TestLocation,
    clusters: [Member; 2],
    expected: Expected,
    events: BTreeMap<&'static str, u32>,
}

impl Model {
    fn count(&mut self, event: &'static str) {
        *self.events.entry(event).or_default() += 1;
    }

    fn lacks(&self, event: &str) -> bool {
        !self.events.contains_key(event)
    }

    /// Makes a random step. Late in a run, steps that have not happened yet are preferred.
    async fn step(&mut self, is_late: bool) {
        let cluster = self.rng.usize(..2);
        match self.rng.u32(..20) {
            _ if self.lacks("foreign file") => self.add_foreign().await,
            ..4 if is_late && self.lacks("damaged chunk") => self.damage().await,
            ..6 if is_late && self.lacks("point") => self.store(cluster, true).await,
            0..6 => self.store(cluster, false).await,
            6..11 => self.store(cluster, true).await,
            11..18 => self.prune(cluster).await,
            18 => self.damage().await,
            _ => self.add_foreign().await,
        }
    }

    async fn add_foreign(&mut self) {
        println!("foreign files");
        for _ in 0..12 {
            self.place.add_foreign(&mut self.rng).await;
        }
        self.count("foreign file");
    }

    /// Returns the environment and the fault of a command.
    fn conditions(&mut self, deletes: bool) -> (Env, Fault) {
        let offset_ms = match self.rng.u32(..8) {
            0 => self.rng.i64(1..400) * DAY_MS,
            1 => -self.rng.i64(1..400) * DAY_MS,
            _ => 0,
        };
        if offset_ms != 0 {
            self.count("wrong clock");
        }
        let env = Env::system();
        let env = Env { clock: Arc::new(WrongClock(Arc::clone(&env.clock), offset_ms)), ..env };
        let takes_effect = self.rng.bool();
        let fault = match self.rng.u32(..6) {
            _ if deletes && self.lacks("retained manifest") => {
                Fault::Retain { is_silent: takes_effect }
            }
            0 | 1 => Fault::Kill { write: self.rng.u32(..5), takes_effect },
            2 => Fault::Error { request: self.rng.u32(..12), takes_effect },
            3 if deletes => Fault::Retain { is_silent: takes_effect },
            _ => Fault::None,
        };
        println!("clock {offset_ms:+} ms, {fault:?}");
        (env, fault)
    }

    /// Counts the fault of a command that has ended. Without one, the command must have succeeded.
    fn ended(&mut self, store: &FaultyStore, fault: Fault, error: Option<&str>) {
        if store.has_struck() {
            self.count(fault.kind());
        } else {
            assert_eq!(error, None, "the command failed without a fault");
        }
    }

    /// Makes a backup, or a step of an archive.
    async fn store(&mut self, cluster: usize, archives: bool) {
        print!("{} of cluster {cluster}, ", if archives { "archive" } else { "create" });
        let (env, fault) = self.conditions(false);
        let member = &mut self.clusters[cluster];
        member.write(&mut self.rng).await;
        let (repository, store) = self.place.open(fault, &env).await;
        let stored = if archives {
            // The archive is started again from time to time.
            let last = member.archive.take().filter(|_| self.rng.u32(..4) != 0);
            let source = member.source(CutPolicy::Required);
            let ended = Box::pin(store.run(Archive::step(last, &repository, source, &env))).await;
            ended.map(|ended| {
                let (archive, archived) = ended?;
                member.archive = Some(archive);
                Ok(archived)
            })
        } else {
            let source =
                member.source(if self.rng.bool() { CutPolicy::Required } else { CutPolicy::No });
            let ended = store.run(create(&repository, source, &env)).await;
            ended.map(|ended| ended.map(|manifest| Archived::Backup(manifest.id)))
        };
        // Also a command that failed may have stored the present moment.
        self.expected.note(&self.place.reader(), &member.id, &member.keys).await;
        if let Some(Ok(archived)) = &stored {
            self.expected.assert_stored(&member.id, &member.keys, archived);
        }
        if let Some(Ok(Archived::Changes(_))) = stored {
            self.count("point");
        }
        let error = stored.and_then(Result::err).map(|error| format!("{error:?}"));
        self.ended(&store, fault, error.as_deref());
    }

    /// Prunes as the schedule of a cluster does, or as the command does.
    async fn prune(&mut self, cluster: usize) {
        let (keep, id) = (self.rng.usize(1..=2), self.clusters[cluster].id.clone());
        let only = Some(id.as_str()).filter(|id| self.rng.bool() && self.expected.count(id) > 0);
        print!("prune of {only:?} to {keep}, ");
        let (env, fault) = self.conditions(true);
        let (repository, store) = self.place.open(fault, &env).await;
        let now_ms = env.clock.wall_ms();
        let removal = Removal::Superseded { keep, every: None, cluster: only.map(str::to_owned) };
        let prune =
            async { repository.carry_out(&repository.plan_prune(&removal, now_ms).await?).await };
        let ended = store.run(prune).await;
        self.place.check_foreign().await;
        let removed = self.expected.pruned(&self.place.reader(), only, keep).await;
        if let Some(Ok(pruned)) = &ended {
            assert_eq!(pruned.backups, removed, "the reported number of removed backups");
        }
        if removed > 0 {
            self.count("pruned backup");
            if self.clusters.iter().all(|member| self.expected.count(&member.id) > 0) {
                self.count("prune beside another cluster");
            }
        }
        let error = ended.and_then(Result::err).map(|error| format!("{error:?}"));
        self.ended(&store, fault, error.as_deref());
    }

    /// Damages or deletes a chunk of the backup with the newest date.
    async fn damage(&mut self) {
        let reader = self.place.reader();
        let newest = reader.backups().await.unwrap().pop().map(|(_, backup)| backup.unwrap());
        let chunks: Vec<_> = newest.iter().flat_map(|backup| backup.chunks().cloned()).collect();
        let (number, deletes) = (self.rng.usize(..), self.rng.bool());
        let chunk = number.checked_rem(chunks.len()).map(|index| &chunks[index]);
        println!("damage of {chunk:?}");
        if let Some(chunk) = chunk {
            self.place.damage(chunk, deletes).await;
            self.expected.damaged(&chunk.sha256);
            self.count("damaged chunk");
        }
    }

    /// Checks that nothing stays for ever: a new backup supersedes all others but that of an archive.
    async fn clean_up(&mut self) {
        let env = Env::system();
        let env = Env { clock: Arc::new(WrongClock(Arc::clone(&env.clock), 500 * DAY_MS)), ..env };
        let (repository, _) = self.place.open(Fault::None, &env).await;
        for member in &self.clusters {
            create(&repository, member.source(CutPolicy::No), &env).await.unwrap();
            self.expected.note(&repository, &member.id, &member.keys).await;
        }
        let removal = Removal::Superseded { keep: 1, every: None, cluster: None };
        let plan = repository.plan_prune(&removal, env.clock.wall_ms()).await.unwrap();
        repository.carry_out(&plan).await.unwrap();
        self.expected.pruned(&repository, None, 1).await;
        self.expected.check(&repository).await;
        self.place.check_foreign().await;
        assert!(self.clusters.iter().all(|member| self.expected.count(&member.id) <= 2));
    }
}
