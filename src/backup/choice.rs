//! Decides from which backup a restore takes each namespace. Pure: it reads no location and no clock.
//!
//! ```text
//!   backup A --- point --- point ----------- point     linearizable namespaces: the last point of A
//!                               backup B               eventual ones, and those without history: B
//! ```
//!
//! Promises: all sources are of one cluster, none is later than the wanted time, and none is dated in the
//! future. The newest source is the lead: it says which namespaces exist. Namespaces are matched by their ids,
//! so one that was created again or switched never gets the keys of the one before it. A damaged backup that may
//! be newer than a source is an error.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use super::error::choice::{ChoiceError, ClusterSummary};
use super::limits::CLOCK_ERROR_S;
use super::position::Position;
use tetrarch_wire::Lineage;

/// What the user asks for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wanted {
    /// The id of the only backup that is used.
    pub id: Option<String>,
    /// The id of the cluster, or its beginning. Needed if the location has several clusters.
    pub cluster: Option<String>,
    /// The wanted time in milliseconds since 1970; `None`: the newest data.
    pub until_ms: Option<u64>,
    /// Whether the lead must be of one moment.
    pub one_moment: bool,
    /// The present time in milliseconds since 1970.
    pub now_ms: u64,
    /// The lineage of the cluster that is restored into, with a new mark.
    pub target: Option<Lineage>,
}

/// What the choice needs to know of a backup. Times are in milliseconds since 1970.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Stored {
    pub id: String,
    pub cluster: Option<String>,
    pub position: Position,
    pub began_ms: Option<u64>,
    pub moment_ms: Option<u64>,
    pub complete_ms: u64,
    /// The times of its restore points, in their order.
    pub points: Vec<u64>,
    /// The names of its namespaces by their ids, without those that only points have.
    pub namespaces: BTreeMap<u64, String>,
    /// Those of them with a home.
    pub homes: BTreeMap<u64, String>,
    /// The number of keys and leases in linearizable namespaces.
    pub rows: u64,
    /// The index up to which it has each group, without its points.
    pub indexes: BTreeMap<u64, u64>,
    /// Why its manifest cannot be read. Then only `id`, `complete_ms` and `points` are known.
    pub damage: Option<String>,
}

impl Stored {
    /// Returns the time before which the backup has every acknowledged write.
    pub(super) fn start_ms(&self) -> u64 {
        self.moment_ms.or(self.began_ms).unwrap_or(self.complete_ms).min(self.end_ms())
    }

    /// Returns the time after which the backup has no write of a linearizable namespace.
    pub(super) fn end_ms(&self) -> u64 {
        self.moment_ms.unwrap_or(self.complete_ms)
    }
}

/// A backup as of one of its points, or as it was made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct State<'a> {
    pub backup: &'a Stored,
    pub point_ms: Option<u64>,
}

impl State<'_> {
    pub(super) fn start_ms(&self) -> u64 {
        self.point_ms.unwrap_or_else(|| self.backup.start_ms())
    }

    pub(super) fn end_ms(&self) -> u64 {
        self.point_ms.unwrap_or_else(|| self.backup.end_ms())
    }
}

/// Returns the latest time that is not in the future.
pub(super) fn present_end_ms(now_ms: u64) -> u64 {
    now_ms.saturating_add(CLOCK_ERROR_S.unsigned_abs() * 1_000)
}

/// The backups among which a restore chooses.
#[derive(Debug)]
pub(super) struct Candidates<'a> {
    /// Those of the chosen cluster, also the ones of the future.
    readable: Vec<&'a Stored>,
    /// Those of an unknown cluster.
    damaged: Vec<&'a Stored>,
    wanted: &'a Wanted,
    /// Later times are of the future.
    present_ms: u64,
}

impl<'a> Candidates<'a> {
    /// Returns the backups of the wanted cluster, or the wanted backup.
    pub(super) fn new(all: &'a [Stored], wanted: &'a Wanted) -> Result<Self, ChoiceError> {
        let named = all.iter().filter(|one| wanted.id.as_ref().is_none_or(|id| *id == one.id));
        let (mut readable, damaged): (Vec<_>, Vec<_>) = named.partition(|one| one.damage.is_none());
        let known = clusters(&readable, wanted.now_ms);
        let mut fitting = known.clone();
        if let Some(prefix) = &wanted.cluster {
            fitting.retain(|cluster| cluster.name().starts_with(prefix));
            if fitting.is_empty() && !known.is_empty() {
                return Err(ChoiceError::NoCluster { wanted: prefix.clone(), known });
            }
        }
        if fitting.len() > 1 {
            return Err(ChoiceError::Clusters(fitting));
        }
        readable.retain(|one| fitting.iter().any(|cluster| cluster.id == one.cluster));
        // A user who names a backup takes it, whatever its date.
        let present_ms = if wanted.id.is_some() { u64::MAX } else { present_end_ms(wanted.now_ms) };
        Ok(Self { readable, damaged, wanted, present_ms })
    }

    /// Returns the last state of each readable backup up to the wanted time.
    pub(super) fn states(&self) -> Vec<State<'a>> {
        self.readable.iter().filter_map(|one| self.state(one, self.until_ms())).collect()
    }

    /// Returns the newest state up to the wanted time.
    pub(super) fn lead(&self) -> Result<State<'a>, ChoiceError> {
        let lead = self.newest(self.until_ms());
        let damaged = self.damaged.iter().filter_map(|one| self.state(one, self.until_ms()));
        if let Some(damaged) = damaged.max_by_key(State::end_ms)
            && lead.is_none_or(|lead| damaged.end_ms() >= lead.end_ms())
        {
            return Err(ChoiceError::damaged(damaged.backup, lead.map(|lead| lead.backup)));
        }
        lead.ok_or_else(|| self.why_none())
    }

    /// Fails if a backup with an earlier date has later entries of a log than the lead. `indexes_after` returns those
    /// of the lead that nothing of a given earlier time can exceed.
    /// The date of the lead may once have been in the future. If the lead is later in another group, the two
    /// backups were made at the same time: release 0.2.0 does not say when a backup began.
    pub(super) fn check_date(
        &self,
        lead: State<'_>,
        indexes_after: impl Fn(u64) -> BTreeMap<u64, u64>,
    ) -> Result<(), ChoiceError> {
        let earlier = self.usable().filter(|one| one.end_ms() < lead.start_ms());
        let later = earlier.filter(|one| {
            let indexes = indexes_after(one.end_ms());
            is_ahead(&one.indexes, &indexes) && !is_ahead(&indexes, &one.indexes)
        });
        match later.max_by_key(|one| one.indexes.values().copied().map(u128::from).sum::<u128>()) {
            Some(later) => {
                Err(ChoiceError::Misdated { id: lead.backup.id.clone(), later: later.id.clone() })
            }
            None => Ok(()),
        }
    }

    /// Returns the newest point of the other backups: the lead may seem newer only because the clock of the
    /// machine that made it was ahead of the nodes. `None` if the lead does not say when it began.
    pub(super) fn other_point(&self, lead: State<'_>) -> Option<State<'a>> {
        lead.backup.moment_ms.or(lead.backup.began_ms)?;
        let others = self.leads(self.until_ms()).filter(|state| state.backup.id != lead.backup.id);
        others.filter(|state| state.point_ms.is_some()).max_by_key(State::start_ms)
    }

    /// Returns the newest backup with a namespace whose changes no point has. The lead has that namespace;
    /// `copied_ms` is the time of its copy, if that is in a point.
    pub(super) fn source(
        &self,
        namespace: u64,
        lead: &'a Stored,
        copied_ms: Option<u64>,
    ) -> Result<&'a Stored, ChoiceError> {
        let having = self.usable().filter(|one| one.namespaces.contains_key(&namespace));
        let newer = having.filter(|one| Some(one.start_ms()) >= copied_ms);
        let source = newer.max_by_key(|one| order(one)).unwrap_or(lead);
        self.check_no_damage_after(source.complete_ms.max(copied_ms.unwrap_or(0)), lead)?;
        Ok(source)
    }

    /// Fails if a backup after a time cannot be read. The error advises to use `other`.
    pub(super) fn check_no_damage_after(
        &self,
        time_ms: u64,
        other: &Stored,
    ) -> Result<(), ChoiceError> {
        let mut damaged = self.damaged.iter().filter(|one| self.is_usable(one, self.until_ms()));
        match damaged.rfind(|one| one.complete_ms > time_ms) {
            Some(damaged) => Err(ChoiceError::damaged(damaged, Some(other))),
            None => Ok(()),
        }
    }

    /// Returns the newest backup up to the wanted time for which a condition holds.
    pub(super) fn newest_backup(&self, holds: impl Fn(&Stored) -> bool) -> Option<&'a Stored> {
        self.usable().filter(|one| holds(one)).max_by_key(|one| order(one))
    }

    /// Returns the backups that are, or have points that are, left out for a date in the future.
    pub(super) fn of_future(&self) -> impl Iterator<Item = &'a Stored> {
        self.readable.iter().copied().filter(|one| {
            self.is_of_future(one) || one.points.last().is_some_and(|last| *last > self.present_ms)
        })
    }

    /// Returns the backups whose manifests cannot be read.
    pub(super) fn damaged(&self) -> &[&'a Stored] {
        &self.damaged
    }

    fn until_ms(&self) -> u64 {
        self.wanted.until_ms.unwrap_or(u64::MAX)
    }

    fn is_of_future(&self, backup: &Stored) -> bool {
        backup.complete_ms.max(backup.end_ms()) > self.present_ms
    }

    fn is_usable(&self, backup: &Stored, until_ms: u64) -> bool {
        !self.is_of_future(backup) && backup.end_ms() <= until_ms
    }

    fn usable(&self) -> impl Iterator<Item = &'a Stored> {
        self.readable.iter().copied().filter(|one| self.is_usable(one, self.until_ms()))
    }

    /// Returns the last state of a backup up to a time.
    fn state(&self, backup: &'a Stored, until_ms: u64) -> Option<State<'a>> {
        let last = until_ms.min(self.present_ms);
        let point_ms = backup.points.iter().copied().rfind(|point| *point <= last);
        self.is_usable(backup, until_ms).then_some(State { backup, point_ms })
    }

    /// Returns the last state up to a time of each backup that can be the lead.
    fn leads(&self, until_ms: u64) -> impl Iterator<Item = State<'a>> {
        let fits = |one: &&&Stored| !self.wanted.one_moment || one.moment_ms.is_some();
        self.readable.iter().filter(fits).filter_map(move |one| self.state(one, until_ms))
    }

    fn newest(&self, until_ms: u64) -> Option<State<'a>> {
        // Of two states of the same time, that of one moment is the better one.
        self.leads(until_ms).max_by_key(|state| {
            (state.start_ms(), state.backup.moment_ms.is_some(), order(state.backup))
        })
    }

    /// Returns why there is no lead.
    fn why_none(&self) -> ChoiceError {
        let first_ms = self.leads(u64::MAX).map(|state| state.backup.end_ms()).min();
        let has_present = self.readable.iter().any(|one| !self.is_of_future(one));
        let all = self.readable.iter().chain(&self.damaged);
        match (first_ms, all.map(|one| &one.id).max()) {
            (Some(first_ms), _) => ChoiceError::BeforeFirst { first_ms },
            (None, _) if has_present => ChoiceError::NoMoment,
            (None, Some(id)) => ChoiceError::OnlyFuture(id.clone()),
            (None, None) => ChoiceError::Missing(self.wanted.id.clone()),
        }
    }
}

/// Returns whether some indexes have a later entry of any group than other ones.
pub(super) fn is_ahead(own: &BTreeMap<u64, u64>, other: &BTreeMap<u64, u64>) -> bool {
    own.iter().any(|(group, index)| other.get(group).is_some_and(|other| index > other))
}

/// Returns what orders backups from the oldest to the newest.
fn order(backup: &Stored) -> (u64, &str) {
    (backup.start_ms(), &backup.id)
}

/// Returns the clusters of some readable backups, the one with the newest data last.
fn clusters(backups: &[&Stored], now_ms: u64) -> Vec<ClusterSummary> {
    let present_ms = present_end_ms(now_ms);
    let mut clusters: BTreeMap<Option<&str>, Vec<&Stored>> = BTreeMap::new();
    for backup in backups {
        clusters.entry(backup.cluster.as_deref()).or_default().push(backup);
    }
    let summary = |own: Vec<&Stored>| {
        let last_ms = |one: &Stored| {
            let point = one.points.iter().copied().rfind(|point| *point <= present_ms);
            point.unwrap_or_else(|| one.end_ms())
        };
        // A time of the future counts only if there is no other one.
        let last_ms =
            own.iter().map(|one| last_ms(one)).max_by_key(|ms| (*ms <= present_ms, *ms))?;
        let newest = own.iter().max_by_key(|one| (one.complete_ms <= present_ms, order(one)))?;
        Some(ClusterSummary {
            id: newest.cluster.clone(),
            backups: own.len(),
            last_ms,
            namespaces: newest.namespaces.len(),
            rows: newest.rows,
        })
    };
    let mut summaries: Vec<_> = clusters.into_values().filter_map(summary).collect();
    summaries.sort_by_key(|cluster| (cluster.last_ms <= present_ms, cluster.last_ms));
    summaries
}

impl ChoiceError {
    pub(super) fn damaged(backup: &Stored, other: Option<&Stored>) -> Self {
        Self::Damaged {
            id: backup.id.clone(),
            reason: backup.damage.clone().unwrap_or_default(),
            other: other.map(|other| other.id.clone()),
        }
    }
}
