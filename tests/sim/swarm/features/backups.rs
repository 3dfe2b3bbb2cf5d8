//! A backup has what was acknowledged before it, or names the gap. An interrupted restore can be
//! continued. Each step restores the namespace of a random feature under a new name. Before or after its backup,
//! another one may meet a full bucket, and must leave no unused chunk. A restored eventual namespace is new to the
//! backup, so it may then join a restore point, and is restored once more from there.

mod bucket;

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use tetrarch::runtime::boxed;
use tetrarch_backup::{
    Archived, BackupError, Change, CutPolicy, HomeError, Location, Manifest, Part, Repository,
    Source, Wanted,
};

use super::copy_oracle::{JOINED, archive};
use super::{CHUNKS_OF_FAILED_BACKUPS, Feature, Step, access};
use crate::simulation::call::Call;
use crate::simulation::node_run::chain;
use crate::simulation::plan::pick;
use crate::simulation::swarm::ledger::Ledger;
use crate::simulation::swarm::lost_disks::given_up;
use crate::simulation::swarm::user::{Dataset, User, Verdict, ensure};
use bucket::Bucket;

struct Backups {
    ledger: Rc<Ledger>,
    bucket: Arc<Bucket>,
    repository: Repository,
}

pub async fn set_up(user: &User) -> Verdict<Rc<dyn Feature>> {
    let ledger = Ledger::create(user, json!({"name": "saved"}), "lww").await?;
    let place = Location::parse("s3://memory".as_ref()).unwrap();
    let bucket = Arc::new(Bucket::default());
    let repository = Repository::with_store(&place, Arc::clone(&bucket) as _);
    Ok(Rc::new(Backups { ledger, bucket, repository }))
}

impl Backups {
    /// Makes a backup as the command does. The outer error is a clean-up that has failed.
    async fn create(&self, user: &User) -> Verdict<Result<Manifest, BackupError>> {
        let trace = &user.world.trace;
        let source = Source {
            client: user.client(user.rng().bool()).with_token(&access::token("backup")).unwrap(),
            bytes_per_second: None,
            cut_policy: CutPolicy::Required,
            progress: &|_, _| {},
            warn: &|warning| trace.log(&format!("the backup warns: {warning}")),
        };
        let env = user.env();
        let mut locked =
            self.repository.lock_bucket(Change::Add, &env).await.map_err(|error| chain(&error))?;
        let made = Box::pin(tetrarch_backup::create(&locked, source, &env)).await;
        if made.is_err() {
            let removed =
                locked.clean_up_after_failure(&env).await.map_err(|error| chain(&error))?;
            let counters = &mut user.world.activity.lock().counters;
            *counters.entry(CHUNKS_OF_FAILED_BACKUPS.to_owned()).or_default() += removed;
        }
        locked.close().await;
        let locks = self.bucket.names("locks").await;
        ensure!(locks.is_empty(), "a backup has left the locks {locks:?}");
        Ok(made)
    }

    /// Sometimes makes a backup into a bucket with little space, and checks what stays if it does not fit.
    async fn meet_full_bucket(&self, user: &User) -> Verdict {
        if user.rng().u8(..4) > 0 {
            return Ok(());
        }
        self.ledger.write(user).await?;
        // A backup that succeeds leaves unused chunks if it has read a group twice.
        let (unused_before, _) = self.unused_and_missing_chunks().await;
        let chunks = self.bucket.names("chunks").await.len() + user.rng().usize(..3);
        *self.bucket.quota.lock() = Some(chunks);
        let made = self.create(user).await?;
        *self.bucket.quota.lock() = None;
        if !made.is_err_and(|error| error.is_full()) {
            return Ok(());
        }
        let (unused, missing) = self.unused_and_missing_chunks().await;
        let left = unused.difference(&unused_before).count();
        ensure!(
            left == 0 && missing == 0,
            "a failed backup has left {left} chunks, and removed {missing} used ones"
        );
        Ok(())
    }

    /// Adds a restore point, and restores a namespace from it that no full backup has. Returns the new name, unless a
    /// fault has prevented that point, or has left a gap in it.
    async fn restore_from_point(&self, user: &User, name: &str) -> Verdict<Option<String>> {
        let Ok((_, Archived::Changes(_))) = archive::step(user, &self.repository, None).await
        else {
            return Ok(None);
        };
        let wanted = Wanted { now_ms: user.env().clock.wall_ms(), ..Wanted::default() };
        let target = user.fresh("restored");
        let selection = [(name.to_owned(), target.clone())].into();
        let choice = match self.repository.choose(&wanted, &selection, &[]).await {
            Err(_) if !user.has_right_clocks() => return Ok(None),
            chosen => chosen.map_err(|error| chain(&error))?,
        };
        if choice.lead().gaps.iter().any(|gap| gap.namespace.as_deref() == Some(name)) {
            return Ok(None);
        }
        restore(user, &self.repository, &choice.parts()).await?;
        user.count(JOINED);
        Ok(Some(target))
    }

    /// Returns the chunks that no backup has, and the number of those that a backup lacks.
    async fn unused_and_missing_chunks(&self) -> (BTreeSet<String>, usize) {
        let mut used = BTreeSet::new();
        for (_, manifest) in self.repository.backups().await.unwrap() {
            used.extend(manifest.unwrap().chunks().map(|chunk| chunk.sha256.clone()));
        }
        let stored = BTreeSet::from_iter(self.bucket.names("chunks").await);
        (&stored - &used, used.difference(&stored).count())
    }
}

/// Runs a restore until it is complete.
pub(super) async fn restore(user: &User, repository: &Repository, parts: &[Part<'_>]) -> Verdict {
    user.until_ok(async || {
        let (client, env) = (user.client(false), user.env());
        match Box::pin(tetrarch_backup::restore(repository, parts, &client, &|_, _| {}, &env)).await
        {
            // The target exists if only the last response of an earlier run was lost.
            Ok(_) | Err(BackupError::NotEmpty(_) | BackupError::Home(HomeError::Exists(_))) => {
                Ok(())
            }
            Err(error) => {
                Err(format!("the restore of {:?} fails: {}", parts[0].selection, chain(&error)))
            }
        }
    })
    .await
}

#[boxed(?Send)]
impl Feature for Backups {
    fn pause(&self, _: &User) -> Duration {
        Duration::from_secs(4)
    }

    async fn step(&self, user: &User) -> Verdict<Step> {
        self.meet_full_bucket(user).await?;
        self.ledger.write(user).await?;
        let dataset: Rc<dyn Dataset> = Rc::clone(pick(&mut user.rng(), &user.datasets.borrow()));
        let (name, target, began) = (dataset.namespace(), user.fresh("restored"), user.now());
        let manifest = match self.create(user).await? {
            Ok(manifest) => manifest,
            Err(error) => return Ok(Step::Failed(chain(&error))),
        };
        let ended = user.now();
        let gap = manifest.gaps.iter().find(|gap| gap.namespace.as_deref() == Some(name));
        if let Some(gap) = gap.filter(|gap| gap.node.is_none()) {
            return Ok(Step::Failed(gap.text.clone()));
        }
        if manifest.missing_homes().contains(&name) {
            return Ok(Step::Failed(format!("the backup lacks the home {name}")));
        }
        ensure!(
            manifest.namespaces.iter().any(|saved| saved.name == name),
            "a backup omits {name} in silence"
        );
        self.meet_full_bucket(user).await?;
        let lost_before = given_up(&user.world);
        let selection = [(name.to_owned(), target.clone())].into();
        restore(user, &self.repository, &[Part { manifest: &manifest, selection }]).await?;
        let is_eventual = manifest.eventual.iter().any(|export| export.namespace == name);
        let check_and_delete = async |target: &str| {
            user.until_ok(async || {
                let items = user.items_at(user.node(), target).await?;
                // Like any eventual write, a restored one is at first on one disk.
                let may_be_lost = is_eventual && given_up(&user.world) != lost_before;
                let from = if gap.is_some() || may_be_lost { Duration::ZERO } else { began };
                let verdict = dataset.check(&user.world, &items, from..=ended);
                verdict.map_err(|wrong| format!("{target}, of {began:?} to {ended:?}: {wrong}"))
            })
            .await?;
            user.send(user.node(), &Call::delete(&format!("/v1/namespaces/{target}"))).await;
            Verdict::Ok(())
        };
        if is_eventual
            && user.rng().bool()
            && let Some(again) = self.restore_from_point(user, &target).await?
        {
            check_and_delete(&again).await?;
        }
        check_and_delete(&target).await?;
        Ok(Step::Done)
    }
}
