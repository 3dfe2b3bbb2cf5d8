//! Makes a full backup and restore points as `backup archive` does, and compares the newest one with the model.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use object_store::memory::InMemory;
use tetrarch_backup::{Archive, Archived, CutPolicy, Location, Repository, Source, Wanted};
use tokio::time::sleep;

use super::model::{Copy, Promise, Tolerance};
use super::writer::Writer;
use super::{BACKUPS, JOINED, RESTORE_POINTS, Stop, delete_namespace, read};
use crate::simulation::node_run::chain;
use crate::simulation::swarm::features::backups::restore;
use crate::simulation::swarm::user::User;

/// When the newest full backup and the newest restore point were made.
pub(super) struct Periods {
    backup: RangeInclusive<Duration>,
    point: Option<RangeInclusive<Duration>>,
}

pub(super) struct Archiver<'a> {
    user: &'a User,
    writer: &'a Writer<'a>,
    repository: Repository,
}

/// Returns an empty backup location.
pub(super) fn new_location() -> Repository {
    let place = Location::parse("s3://memory".as_ref()).unwrap();
    Repository::with_store(&place, Arc::new(InMemory::new()))
}

/// Makes one step of `backup archive`.
pub async fn step(
    user: &User,
    repository: &Repository,
    last: Option<Archive>,
) -> Result<(Archive, Archived), String> {
    let (env, trace) = (user.env(), &user.world.trace);
    let source = Source {
        client: user.client(user.rng().bool()),
        bytes_per_second: None,
        cut_policy: CutPolicy::Required,
        progress: &|_, _| {},
        warn: &|warning| trace.log(&format!("the archive warns: {warning}")),
    };
    Box::pin(Archive::step(last, repository, source, &env)).await.map_err(|error| chain(&error))
}

impl<'a> Archiver<'a> {
    pub(super) const fn new(
        user: &'a User,
        writer: &'a Writer<'a>,
        repository: Repository,
    ) -> Self {
        Self { user, writer, repository }
    }

    /// Makes the first copy of the namespace, as a full backup or a restore point, and some further steps.
    pub(super) async fn archive(&self, points: u8) -> Result<Periods, Stop> {
        let user = self.user;
        let (mut archive, backup, first) = self.step(None).await?;
        if matches!(first, Archived::Changes(_)) {
            user.count(JOINED);
        }
        let mut periods = Periods { backup, point: None };
        for _ in 0..points {
            // The id of a backup is its second.
            sleep(Duration::from_millis(user.rng().u64(1_000..1_500))).await;
            // Mostly no step sees that the history is off.
            while user.rng().u8(..32) > 0 && self.is_history_off(&(user.now()..=user.now())) {
                sleep(Duration::from_millis(100)).await;
            }
            let (next, period, archived) = self.step(Some(archive)).await?;
            archive = next;
            match archived {
                Archived::Backup(_) => periods = Periods { backup: period, point: None },
                Archived::Changes(_) | Archived::Nothing => periods.point = Some(period),
            }
        }
        Ok(periods)
    }

    async fn step(
        &self,
        last: Option<Archive>,
    ) -> Result<(Archive, RangeInclusive<Duration>, Archived), Stop> {
        let (user, began) = (self.user, self.user.now());
        let (archive, archived) = step(user, &self.repository, last).await?;
        if archive.missing_homes().contains(&self.writer.namespace.as_str()) {
            return Err(Stop::Interrupted("the archive lacks the home".to_owned()));
        }
        Ok((archive, began..=user.now(), archived))
    }

    /// Returns whether the history may have been off at some time of a period.
    fn is_history_off(&self, period: &RangeInclusive<Duration>) -> bool {
        self.writer
            .erasure
            .get()
            .is_some_and(|(off, on)| off <= *period.end() && *period.start() <= on)
    }

    /// Restores the newest data under a new name, and compares it with the model.
    pub(super) async fn restore_and_check(&self, periods: Periods) -> Result<(), Stop> {
        let (user, name, target) = (self.user, &self.writer.namespace, self.user.fresh("restored"));
        let wanted = Wanted { now_ms: user.env().clock.wall_ms(), ..Wanted::default() };
        let selection = [(name.clone(), target.clone())].into();
        let choice = self.repository.choose(&wanted, &selection, &[]).await;
        let choice = choice.map_err(|error| chain(&error))?;
        let parts = choice.parts();
        let settings = parts[0].manifest.namespaces.iter().find(|saved| saved.name == *name);
        let is_recorded = settings.is_some_and(|settings| settings.history != "0s");
        let (mut what, mut counter, mut period) = ("a backup", BACKUPS, periods.backup);
        // A namespace without a history has no restore points.
        if let Some(point) = periods.point.filter(|_| is_recorded) {
            (what, counter, period) = ("a restore point", RESTORE_POINTS, point);
        }
        let paused = user.now() - *period.end();
        restore(user, &self.repository, &parts).await.map_err(Stop::Violation)?;
        let keys = read::keys_of(user, &target).await;
        let read = user.now();
        delete_namespace(user, &target).await;
        let has_own_moment = !is_recorded && self.writer.is_in_one_group();
        let promise = if has_own_moment { Promise::ValuesOnly } else { Promise::OneState };
        let copy = Copy { what, keys: keys?, promise, period, paused, read };
        self.writer.model.borrow().check(&copy, Tolerance::of(user))?;
        user.count(counter);
        Ok(())
    }
}
