//! Reads what a location has, and gives a restore its sources: a manifest and a time for each namespace.
//!
//! Promises: see `choice`. An unfinished restore goes on with the sources with which it began, also if the location
//! has newer ones. Memory holds the manifests of the sources only.

mod homes;
mod snapshot;
#[cfg(test)]
mod tests;

use super::choice::{Candidates, State, Stored, Wanted, is_ahead};
use super::error::BackupError;
use super::error::choice::ChoiceError;
use super::error::homes::HomeError;
use super::gaps::Gap;
use super::homes::is_home;
use super::id::{time_of, time_text};
use super::limits::AT_GAP_QUIET_MAX_MS;
use super::listing::is_lost;
use super::manifest::{Manifest, Selection, is_recorded};
use super::position::Position;
use super::repository::Repository;
use tetrarch_placement::limits::CUT_HOME_AGE_MAX_MS;
use tetrarch_runtime::{CollectBTree, boxed, causes};
use tetrarch_wire::NamespaceView;

/// Namespaces that a restore takes from one backup.
#[derive(Clone, Debug)]
pub struct Part<'a> {
    /// The backup, as of the wanted restore point.
    pub manifest: &'a Manifest,
    /// The namespaces.
    pub selection: Selection,
}

/// A namespace of a cluster whose restore has begun and not ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unfinished {
    /// Its name in the cluster.
    pub target: String,
    /// Its name in the backup.
    pub namespace: String,
    /// The id of the cluster that the backup is of.
    pub cluster: Option<String>,
    /// The id of the backup.
    pub backup: String,
    /// The moment of the manifest that is restored.
    pub moment_ms: Option<u64>,
}

/// From where a restore takes each namespace.
#[derive(Clone, Debug)]
pub struct Choice {
    /// The manifests of the sources. The first one is the lead, which says which namespaces exist.
    manifests: Vec<Manifest>,
    /// The time of the lead, if it is of one moment, in milliseconds since 1970.
    pub moment_ms: Option<u64>,
    /// The namespaces to restore, by name.
    pub namespaces: Vec<NamespaceSource>,
    /// What the user must know: data that is older than the user may expect, and backups that were left out.
    pub warnings: Vec<String>,
    /// The homes that existed at the time of the lead, and that no source has.
    pub left_out: Vec<String>,
    /// Why the first of them has no source.
    refusal: Option<HomeError>,
}

/// From where a restore takes one namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamespaceSource {
    /// Its name in the backup.
    pub name: String,
    /// Its name in the cluster.
    pub target: String,
    /// Whether its mode is eventual.
    pub is_eventual: bool,
    /// Whether it had a home. That has a moment of its own, between `from_ms` and `until_ms`.
    pub is_home: bool,
    /// The id of the backup.
    pub backup: String,
    /// It has every write that was acknowledged before this time, in milliseconds since 1970. `None` if the
    /// backup does not say when it began.
    pub from_ms: Option<u64>,
    /// It has no write that began after this time.
    pub until_ms: u64,
    /// Whether all its keys are of the moment `until_ms`.
    pub is_one_moment: bool,
    /// The index of its manifest.
    manifest: usize,
}

impl Choice {
    /// Lets the namespaces with the layout `etcd` continue above a revision that the backups do not know of.
    /// Without one, it warns of those that need it for short revisions.
    pub fn raise_etcd_revisions(&mut self, revision: Option<u64>) {
        if let Some(revision) = revision {
            self.manifests.iter_mut().for_each(|manifest| manifest.raise_etcd_floors(revision));
        }
        for NamespaceSource { name, target, manifest, .. } in &self.namespaces {
            let mut saved = self.manifests.get(*manifest).into_iter().flat_map(|it| &it.namespaces);
            if saved
                .any(|it| it.name == *name && it.layout == "etcd" && it.revision_floor.is_none())
            {
                self.warnings.push(format!(
                    "the revisions of {target} get 16 digits, since release 0.3.0 may have restored this backup \
                     before; Lua clients need 14: see --etcd-revisions-above in docs/reference/etcd.md"
                ));
            }
        }
    }

    /// Returns the newest source, which says which namespaces exist.
    pub fn lead(&self) -> &Manifest {
        self.manifests.first().expect("a choice has its lead")
    }

    /// Returns the manifests of all sources, the lead first.
    pub fn manifests(&self) -> &[Manifest] {
        &self.manifests
    }

    /// Returns each manifest with the namespaces that come from it.
    pub fn parts(&self) -> Vec<Part<'_>> {
        let parts = self.manifests.iter().enumerate().map(|(index, manifest)| {
            let own = self.namespaces.iter().filter(|source| source.manifest == index);
            let selection = own.map(|own| (own.name.clone(), own.target.clone())).collect_btree();
            Part { manifest, selection }
        });
        // An empty selection would stand for all namespaces.
        parts.filter(|part| !part.selection.is_empty()).collect()
    }

    /// Returns the index of the manifest that has the keys of a namespace: the given one, or that of its partial backup.
    fn with_keys_of(&mut self, namespace: u64, manifest: usize) -> usize {
        let partial = self.manifests.get(manifest).and_then(|own| own.of_partial_backup(namespace));
        let Some(partial) = partial else { return manifest };
        self.manifests.iter().position(|known| *known == partial).unwrap_or_else(|| {
            self.manifests.push(partial);
            self.manifests.len() - 1
        })
    }

    fn has(&self, name: &str) -> bool {
        self.namespaces.iter().any(|source| source.name == name)
    }

    /// Adds a namespace that comes from a manifest.
    fn add(&mut self, namespace: &NamespaceView, target: &str, manifest: usize, backup: &Stored) {
        let moment_ms = if manifest == 0 {
            self.moment_ms
        } else {
            self.manifests.get(manifest).and_then(|own| own.moment_ms)
        };
        let moment_ms = moment_ms.filter(|_| is_in_points(namespace));
        let is_eventual = namespace.mode == "eventual";
        let is_home = is_home(namespace);
        let copied_ms =
            self.manifests.get(manifest).and_then(|own| own.copied_ms.get(&namespace.id));
        // A backup reads the rows of the groups before its moment, and eventual namespaces after it.
        let (from_ms, until_ms) = match (moment_ms, copied_ms) {
            (Some(moment_ms), _) if is_home => {
                (Some(moment_ms.saturating_sub(CUT_HOME_AGE_MAX_MS)), moment_ms)
            }
            (Some(moment_ms), _) => (Some(moment_ms), moment_ms),
            (None, Some(copied_ms)) => (Some(*copied_ms.start()), *copied_ms.end()),
            (None, None) if is_eventual => {
                (backup.moment_ms.or(backup.began_ms), backup.complete_ms)
            }
            (None, None) => (backup.began_ms, backup.end_ms()),
        };
        let manifest = self.with_keys_of(namespace.id, manifest);
        self.namespaces.push(NamespaceSource {
            name: namespace.name.clone(),
            target: target.to_owned(),
            is_eventual,
            is_home,
            backup: backup.id.clone(),
            from_ms: from_ms.map(|from_ms| from_ms.min(until_ms)),
            until_ms,
            is_one_moment: moment_ms.is_some() && !is_home,
            manifest,
        });
    }
}

/// A namespace of an unfinished restore, with the source with which it began.
struct Begun<'a> {
    namespace: NamespaceView,
    backup: &'a Stored,
    moment_ms: Option<u64>,
}

impl Repository {
    /// Returns the newest source of each selected namespace up to the wanted time.
    ///
    /// `unfinished` are the namespaces of the cluster that an earlier restore has begun.
    ///
    /// # Errors
    ///
    /// When the user must choose, the location has nothing of that time, or a source is damaged.
    #[boxed]
    pub async fn choose(
        &self,
        wanted: &Wanted,
        selection: &Selection,
        unfinished: &[Unfinished],
    ) -> Result<Choice, BackupError> {
        let all = self.stored().await?;
        let begun = self.begun(&all, wanted, selection, unfinished).await?;
        let cluster = begun.first().map(|one| cluster_name(one.backup).to_owned());
        let wanted =
            Wanted { cluster: cluster.or_else(|| wanted.cluster.clone()), ..wanted.clone() };
        let abandoned = match wanted.id {
            Some(_) => Vec::new(),
            None => self.histories(&all, &wanted).await?.abandoned(wanted.target.as_ref())?,
        };
        let kept = Vec::from_iter(all.iter().filter(|one| !abandoned.contains(&one.id)).cloned());
        let candidates = Candidates::new(&kept, &wanted)?;
        let led = begun.iter().filter(|one| is_in_points(&one.namespace));
        let mut lead = match led.map(Begun::state).max_by_key(State::start_ms) {
            Some(lead) => lead,
            None => candidates.lead()?,
        };
        let mut choice = self.choice_of(lead, &wanted).await?;
        if begun.is_empty() {
            if let Some(other @ State { backup, point_ms: Some(point_ms) }) =
                candidates.other_point(lead)
                && is_ahead(
                    &self.last_changed(&backup.id, point_ms).await?,
                    &choice.lead().indexes_after(point_ms),
                )
            {
                lead = other;
                choice = self.choice_of(lead, &wanted).await?;
            }
            candidates.check_date(lead, |time_ms| choice.lead().indexes_after(time_ms))?;
        }
        let mut namespaces = choice.lead().namespaces.clone();
        namespaces.retain(|one| begun.iter().all(|begun| begun.namespace.name != one.name));
        for one in &begun {
            let manifest = self.load(&mut choice, one.backup, one.moment_ms).await?;
            let target = target(selection, &one.namespace.name).unwrap_or_default();
            choice.add(&one.namespace, target, manifest, one.backup);
        }
        for namespace in &namespaces {
            let Some(target) = target(selection, &namespace.name) else { continue };
            let copied_ms = choice.lead().copied_ms.get(&namespace.id).map(|read| *read.start());
            let backup = match is_in_points(namespace) {
                true => lead.backup,
                false => candidates.source(namespace.id, lead.backup, copied_ms)?,
            };
            let manifest = match backup.id == lead.backup.id {
                true => 0,
                false => self.load(&mut choice, backup, backup.moment_ms).await?,
            };
            choice.add(namespace, target, manifest, backup);
        }
        self.add_earlier_homes(&mut choice, (&all, &candidates), &wanted, selection).await?;
        choice.namespaces.sort_by(|a, b| a.name.cmp(&b.name));
        check_selection(&choice, selection, &candidates, lead, &wanted)?;
        let of_sources = warnings(&choice, &candidates, &wanted);
        choice.warnings.extend(of_sources);
        choice.warnings.extend(abandoned.iter().map(|id| {
            format!("the backup {id} is left out: the cluster has not continued its history")
        }));
        Ok(choice)
    }

    /// Returns what the choice needs to know of each backup.
    pub(super) async fn stored(&self) -> Result<Vec<Stored>, BackupError> {
        let mut all = Vec::new();
        for (id, name) in self.names().await? {
            let mut stored = Stored { complete_ms: complete_ms(&id), id, ..Stored::default() };
            match self.manifest(&name).await {
                Ok(backup) => {
                    stored.rows = backup.groups.iter().map(|group| group.rows).sum();
                    (stored.indexes, stored.position) =
                        (backup.indexes(), Position::of_backup(&backup));
                    let homes = backup.home_copies().into_iter();
                    stored.homes = homes.map(|(id, copy)| (id, copy.name)).collect_btree();
                    let namespaces = backup.namespaces.into_iter();
                    stored.namespaces = namespaces.map(|one| (one.id, one.name)).collect_btree();
                    (stored.began_ms, stored.moment_ms) = (backup.began_ms, backup.moment_ms);
                    stored.cluster = backup.cluster;
                }
                Err(BackupError::Damaged { reason, .. }) => {
                    stored.damage = Some(format!("its manifest is damaged ({reason})"));
                }
                Err(error @ BackupError::Format { .. }) => stored.damage = Some(causes(&error)),
                // It was removed since it was listed.
                Err(error) if is_lost(&error) => continue,
                Err(error) => return Err(error),
            }
            if stored.moment_ms.is_some() || stored.damage.is_some() {
                stored.points = self.points(&stored.id).await?.into_keys().collect();
            }
            all.push(stored);
        }
        Ok(all)
    }

    /// Returns the unfinished namespaces that this restore continues. A wanted time names its sources itself.
    async fn begun<'a>(
        &self,
        all: &'a [Stored],
        wanted: &Wanted,
        selection: &Selection,
        unfinished: &[Unfinished],
    ) -> Result<Vec<Begun<'a>>, BackupError> {
        let (mut begun, mut read): (Vec<Begun<'a>>, Option<Manifest>) = (Vec::new(), None);
        for one in unfinished {
            let Some(backup) = all.iter().find(|backup| backup.id == one.backup) else { continue };
            let fits = wanted.until_ms.is_none()
                && target(selection, &one.namespace) == Some(&one.target)
                && wanted.id.as_ref().is_none_or(|id| *id == backup.id)
                && wanted.cluster.as_ref().is_none_or(|own| cluster_name(backup).starts_with(own))
                && begun.first().is_none_or(|first| first.backup.cluster == backup.cluster);
            if !fits {
                continue;
            }
            let manifest = match read.take() {
                Some(read) if read.id == one.backup && read.moment_ms == one.moment_ms => read,
                _ => self.at(&one.backup, one.moment_ms.unwrap_or(0)).await?,
            };
            let found = manifest.namespaces.iter().find(|found| found.name == one.namespace);
            let is_unwanted =
                |found| wanted.one_moment && one.moment_ms.is_none() && is_in_points(found);
            if let Some(namespace) = found.filter(|found| !is_unwanted(found)).cloned() {
                begun.push(Begun { namespace, backup, moment_ms: one.moment_ms });
            }
            read = Some(manifest);
        }
        Ok(begun)
    }

    /// Returns a choice with its lead, and without namespaces.
    async fn choice_of(&self, lead: State<'_>, wanted: &Wanted) -> Result<Choice, BackupError> {
        let manifest = self.at_point(&lead.backup.id, lead.point_ms).await?;
        let mut moment_ms = manifest.moment_ms.map(|_| lead.end_ms());
        if let Some(until_ms) = wanted.until_ms
            && self.is_unchanged_after(&manifest, until_ms).await?
        {
            moment_ms = Some(until_ms);
        }
        Ok(Choice {
            manifests: vec![manifest],
            moment_ms,
            namespaces: Vec::new(),
            warnings: Vec::new(),
            left_out: Vec::new(),
            refusal: None,
        })
    }

    /// Adds a backup as of a restore point to the sources, unless it is there; returns its index.
    async fn load(
        &self,
        choice: &mut Choice,
        backup: &Stored,
        moment_ms: Option<u64>,
    ) -> Result<usize, BackupError> {
        let is_same = |one: &Manifest| one.id == backup.id && one.moment_ms == moment_ms;
        if let Some(index) = choice.manifests.iter().position(is_same) {
            return Ok(index);
        }
        let mut manifest = self.at(&backup.id, moment_ms.unwrap_or(0)).await?;
        // Points have the settings of all namespaces, also of those whose keys they lack.
        if choice.moment_ms > Some(backup.end_ms()) {
            for old in &mut manifest.namespaces {
                if let Some(new) = choice.lead().namespaces.iter().find(|new| new.id == old.id) {
                    old.clone_from(new);
                }
            }
        }
        for old in &mut manifest.homes {
            if let Some(new) = choice.lead().home_of(old.namespace) {
                old.zone.clone_from(&new.zone);
                old.read_zones.clone_from(&new.read_zones);
            }
        }
        choice.manifests.push(manifest);
        Ok(choice.manifests.len() - 1)
    }
}

impl<'a> Begun<'a> {
    fn state(&self) -> State<'a> {
        let point_ms = self.moment_ms.filter(|_| self.moment_ms != self.backup.moment_ms);
        State { backup: self.backup, point_ms }
    }
}

/// Fails if a choice lacks a selected namespace.
fn check_selection(
    choice: &Choice,
    selection: &Selection,
    candidates: &Candidates<'_>,
    lead: State<'_>,
    wanted: &Wanted,
) -> Result<(), ChoiceError> {
    let Some(name) = selection.keys().find(|name| !choice.has(name)) else { return Ok(()) };
    let last = candidates.newest_backup(|one| one.namespaces.values().any(|own| own == name));
    let last = last.filter(|last| last.start_ms() < lead.start_ms());
    let last = last.filter(|_| wanted.id.is_none()).map(|last| last.id.clone());
    Err(ChoiceError::NoNamespace { name: name.clone(), last })
}

/// Returns whether points have the changes of a namespace.
fn is_in_points(namespace: &NamespaceView) -> bool {
    namespace.mode != "eventual" && is_recorded(namespace)
}

fn cluster_name(backup: &Stored) -> &str {
    backup.cluster.as_deref().unwrap_or("unknown")
}

/// Returns the name that a namespace gets in the cluster; `None` if it is not restored.
fn target<'a>(selection: &'a Selection, name: &'a str) -> Option<&'a str> {
    if selection.is_empty() { Some(name) } else { selection.get(name).map(String::as_str) }
}

/// Returns the time in the id of a backup, in milliseconds since 1970.
pub(super) fn complete_ms(id: &str) -> u64 {
    let seconds = time_of(id).and_then(|seconds| u64::try_from(seconds).ok()).unwrap_or(0);
    let fraction = id.split_once('.').and_then(|(_, rest)| rest.get(..3)?.parse::<u64>().ok());
    seconds * 1_000 + fraction.unwrap_or(0)
}

/// Returns what the user must know about a choice.
fn warnings(choice: &Choice, candidates: &Candidates<'_>, wanted: &Wanted) -> Vec<String> {
    let mut warnings = Vec::new();
    for backup in candidates.of_future() {
        warnings.push(format!(
            "the backup {} or some of its restore points are dated in the future, and are left out: a clock was or \
             is wrong; to use them, give that id",
            backup.id
        ));
    }
    for Stored { id, damage, .. } in candidates.damaged() {
        warnings.push(format!("the backup {id} is left out: {}", damage.as_deref().unwrap_or("")));
    }
    warnings.extend(gap_warnings(choice));
    let newest_ms = choice.namespaces.iter().map(|source| source.until_ms).max();
    let Some(time_ms) = wanted.until_ms.or(choice.moment_ms).or(newest_ms) else { return warnings };
    for NamespaceSource { name, until_ms, .. } in &choice.namespaces {
        let (own, time) = (time_text(*until_ms), time_text(time_ms));
        if time_ms.saturating_sub(*until_ms) > AT_GAP_QUIET_MAX_MS {
            warnings.push(format!("namespace {name} lacks the writes between {own} and {time}"));
        } else if wanted.until_ms.is_some() && *until_ms > time_ms {
            warnings.push(format!("namespace {name} may have writes after {time}, up to {own}"));
        }
    }
    warnings
}

/// Returns what the sources lack of the chosen namespaces, and the namespaces that the lead lacks.
fn gap_warnings(choice: &Choice) -> Vec<String> {
    let mut warnings = Vec::new();
    for (index, backup) in choice.manifests.iter().enumerate() {
        let is_named = |gap: &Gap, name: &str| gap.namespace.as_deref() == Some(name);
        let matters = |gap: &&Gap| match gap.node {
            Some(_) => choice
                .namespaces
                .iter()
                .any(|one| one.manifest == index && is_named(gap, &one.name)),
            // A later point may have the namespace.
            None => index == 0 && !backup.namespaces.iter().any(|one| is_named(gap, &one.name)),
        };
        warnings.extend(backup.gaps.iter().filter(matters).map(|gap| gap.warning(&backup.id)));
    }
    warnings
}
