//! Finds earlier backups from which a restore can take the homes that its newest backup lacks.
//!
//! A *home* is a namespace with a Raft group of its own, whose voters are in one zone. A backup goes on without a home
//! that is down. A *source* is the backup or restore point from which a namespace is restored. The *lead* is the newest
//! source, which says which namespaces exist. A [`Choice`] has the sources of all namespaces of a restore, and a
//! [`Part`] the namespaces that come from one source. A *state* is a backup as it was made, or as of one of its restore
//! points. The [`Selection`] has the namespaces that the user has named; an empty one stands for all.
//!
//! Promises: a missing home comes from the newest backup or restore point that has it, and the user is told from when.
//! If there is none, the user is told which home is left out. A deleted home comes back only if the user names it, and
//! gives no time to restore to.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use super::{Choice, Part, target};
use crate::choice::{Candidates, Stored, Wanted};
use crate::error::BackupError;
use crate::error::homes::HomeError;
use crate::homes::{HomeCopy, HomePlacement};
use crate::id::time_text;
use crate::manifest::Selection;
use crate::repository::Repository;

/// The copies of homes in the backups that were read so far, by the id of the backup and then of the namespace.
type ReadCopies<'a> = BTreeMap<&'a str, BTreeMap<u64, HomeCopy>>;

/// A home that the lead lacks.
struct Lacked {
    name: String,
    /// The id of its namespace; `None` if the lead has no namespace of this name, so it may be a deleted home.
    id: Option<u64>,
}

impl Lacked {
    /// Returns whether this is the home with this id and name.
    fn is(&self, id: u64, name: &str) -> bool {
        name == self.name && self.id.is_none_or(|own| own == id)
    }

    /// Returns whether a backup has it, without its restore points.
    fn is_in(&self, backup: &Stored) -> bool {
        backup.homes.iter().any(|(id, name)| self.is(*id, name))
    }
}

/// The state of a backup that has the newest copy of a home.
#[derive(Clone, Copy)]
struct Found<'a> {
    backup: &'a Stored,
    namespace: u64,
    /// The time of the copy; `None` if the backup has read its groups at different times.
    moment_ms: Option<u64>,
}

impl Found<'_> {
    fn time_ms(&self) -> u64 {
        self.moment_ms.unwrap_or_else(|| self.backup.start_ms())
    }
}

impl Part<'_> {
    /// Returns a warning if the part stands for a whole backup, and that lacks homes.
    pub(crate) fn missing_homes_warning(&self) -> Option<String> {
        self.manifest.missing_homes_warning().filter(|_| self.selection.is_empty())
    }
}

impl Choice {
    /// Checks that each home has a source.
    ///
    /// # Errors
    ///
    /// When one is left out.
    pub fn check_homes(&self) -> Result<(), BackupError> {
        self.refusal.clone().map_or(Ok(()), |refusal| Err(refusal.into()))
    }

    /// Says where the restore puts the namespaces.
    pub fn place_homes(&mut self, placement: &HomePlacement) {
        for manifest in &mut self.manifests {
            manifest.place_homes(placement.clone());
        }
    }

    /// Returns the selected homes that have no source yet.
    fn lacked_homes(&self, wanted: &Wanted, selection: &Selection) -> Vec<Lacked> {
        let mut lacked = Vec::new();
        for home in self.lead().homes.iter().filter(|home| home.is_missing) {
            lacked.push(Lacked { name: home.name.clone(), id: Some(home.namespace) });
        }
        // A name that the lead does not know may be a deleted home. A restore to a given time does not bring that back.
        if wanted.until_ms.is_none() {
            for name in selection.keys() {
                if lacked.iter().all(|home| home.name != *name) {
                    lacked.push(Lacked { name: name.clone(), id: None });
                }
            }
        }
        lacked.retain(|home| target(selection, &home.name).is_some() && !self.has(&home.name));
        lacked
    }

    /// Notes a missing home without a source. `all` are the backups of the location.
    fn leave_out(&mut self, home: &Lacked, all: &[Stored]) {
        let cluster = &self.lead().cluster;
        let others = all.iter().filter(|one| one.cluster == *cluster && home.is_in(one));
        let other = others.max_by_key(|one| one.start_ms()).map(|one| one.id.clone());
        let name = home.name.clone();
        self.warnings.push(format!("the home {name} could not be read, and no source has it"));
        self.left_out.push(name.clone());
        self.refusal.get_or_insert(HomeError::NoSource { name, other });
    }
}

impl Repository {
    /// Adds the homes that the lead lacks to a choice. `all` are the backups of the location, and `candidates` those
    /// that this restore may use.
    pub(super) async fn add_earlier_homes(
        &self,
        choice: &mut Choice,
        (all, candidates): (&[Stored], &Candidates<'_>),
        wanted: &Wanted,
        selection: &Selection,
    ) -> Result<(), BackupError> {
        let mut read = ReadCopies::new();
        for home in choice.lacked_homes(wanted, selection) {
            let Some(found) = self.last_copy(&home, candidates, &mut read).await? else {
                if home.id.is_some() {
                    choice.leave_out(&home, all);
                }
                continue;
            };
            // A later backup that is damaged may have a newer copy, so this one must not pass for the newest.
            let copied_ms = found.time_ms().max(found.backup.complete_ms);
            candidates.check_no_damage_after(copied_ms, found.backup)?;
            let manifest_index = self.load(choice, found.backup, found.moment_ms).await?;
            let mut saved =
                choice.manifests.get(manifest_index).into_iter().flat_map(|one| &one.namespaces);
            let namespace = saved.find(|one| one.id == found.namespace).cloned();
            let namespace = namespace.ok_or_else(|| BackupError::NoNamespace(home.name.clone()))?;
            let target = target(selection, &home.name).unwrap_or_default();
            choice.add(&namespace, target, manifest_index, found.backup);
            let why = if home.id.is_some() { "could not be read later" } else { "was deleted" };
            choice.warnings.push(format!(
                "the home {} {why}: it is taken as of {}, from the backup {}",
                home.name,
                time_text(found.time_ms()),
                found.backup.id
            ));
        }
        // A home that the user has named must have a source. In a restore of everything, the caller decides.
        if selection.is_empty() { Ok(()) } else { choice.check_homes() }
    }

    /// Returns the newest state up to the wanted time that has a home.
    async fn last_copy<'a>(
        &self,
        home: &Lacked,
        candidates: &Candidates<'a>,
        read: &mut ReadCopies<'a>,
    ) -> Result<Option<Found<'a>>, BackupError> {
        let mut states = candidates.states();
        states.sort_by_key(|state| Reverse(state.start_ms()));
        let mut newest: Option<Found<'a>> = None;
        for state in states {
            if newest.is_some_and(|newest| newest.time_ms() >= state.start_ms()) {
                break;
            }
            let backup = state.backup;
            // A home may have joined a backup with any of its points.
            if state.point_ms.is_none() && !home.is_in(backup) {
                continue;
            }
            let copies = match read.entry(&backup.id) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(place) => {
                    let manifest = self.at(&backup.id, state.point_ms.unwrap_or(0)).await?;
                    place.insert(manifest.home_copies())
                }
            };
            let own = copies.iter().filter(|(id, copy)| home.is(**id, &copy.name));
            let Some((&namespace, copy)) = own.max_by_key(|(_, copy)| copy.moment_ms) else {
                continue;
            };
            let found = Found { backup, namespace, moment_ms: copy.moment_ms };
            if newest.is_none_or(|newest| newest.time_ms() < found.time_ms()) {
                newest = Some(found);
            }
        }
        Ok(newest)
    }
}
