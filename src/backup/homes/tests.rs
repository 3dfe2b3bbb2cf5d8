//! Tests of backups that lack homes, in a directory: their sources, their clean-up, and where a restore puts them.

use serde_json::json;
use tempfile::TempDir;

use super::*;
use crate::manifest::Point;
use crate::repository::{chunk_name, chunk_of};
use crate::{Choice, Location, PruneError, Removal, Repository, Selection, Wanted};

const DAY_MS: u64 = 86_400_000;

/// What a backup or a point has of a home.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Has {
    Keys,
    Missing,
    /// The home does not exist.
    Nothing,
}

use Has::{Keys, Missing, Nothing};

const NAMES: [&str; 3] = ["a", "b", "c"];

fn namespace(name: &str, id: u64, layout: &str) -> NamespaceView {
    let view = json!({
        "name": name, "id": id, "mode": "linearizable", "layout": layout, "history": "5m", "groups": 1,
        "limits": {},
    });
    serde_json::from_value(view).unwrap()
}

/// Returns the namespaces and the homes. The id of a home and of its group is its position plus 2.
fn listing(all: &[Has]) -> (Vec<NamespaceView>, Vec<SavedHome>) {
    let mut namespaces = vec![namespace("default", 1, "spread")];
    let mut homes = Vec::new();
    for ((id, name), has) in (2..).zip(NAMES).zip(all).filter(|(_, has)| **has != Nothing) {
        namespaces.extend((*has == Keys).then(|| namespace(name, id, "home")));
        homes.push(SavedHome {
            namespace: id,
            name: name.to_owned(),
            group: id,
            zone: "eu".to_owned(),
            read_zones: vec!["us".to_owned()],
            is_missing: *has == Missing,
        });
    }
    (namespaces, homes)
}

/// Returns the id of the backup of a day in January 1970, counted from 0.
fn id(day: u64) -> String {
    format!("1970-01-{:02}T000000.000Z-0000", day + 1)
}

/// A location. The shared group never changes, and each home changes every day.
struct Fixture {
    root: TempDir,
    repository: Repository,
}

impl Fixture {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let repository = Repository::open(&Location::Directory(root.path().to_owned())).unwrap();
        Self { root, repository }
    }

    async fn backup(&self, day: u64, all: &[Has]) -> Manifest {
        let chunk = chunk_of(id(day).as_bytes());
        self.repository.put_chunk(&chunk, id(day).into()).await.unwrap();
        let (namespaces, homes) = listing(all);
        let rows = |group: u64, applied: u64| {
            json!({
                "group": group, "applied": applied, "rows": 0, "digest": 0, "keys": [chunk], "leases": [],
            })
        };
        let mut groups = vec![rows(1, 0)];
        groups
            .extend(homes.iter().filter(|home| !home.is_missing).map(|home| rows(home.group, day)));
        let manifest = json!({
            "format": format_with(&homes), "id": id(day), "release": "0", "cluster": "aa", "groups": groups,
            "namespaces": namespaces, "homes": homes, "eventual": [], "late_leases": [],
            "moment_ms": day * DAY_MS,
        });
        let manifest = serde_json::from_value(manifest).unwrap();
        self.repository.put_manifest(&manifest).await.unwrap();
        manifest
    }

    /// Adds a point to the backup of an earlier day.
    async fn point(&self, of_day: u64, day: u64, all: &[Has]) {
        let before = self.repository.at(&id(of_day), u64::MAX).await.unwrap();
        let (namespaces, homes) = listing(all);
        let (mut changes, mut groups) = (Vec::new(), Vec::new());
        for home in homes.iter().filter(|home| !home.is_missing) {
            let after = before.indexes().get(&home.group).copied().unwrap_or(day);
            if !before.indexes().contains_key(&home.group) {
                let content = format!("{} on day {day}", home.name);
                let chunk = chunk_of(content.as_bytes());
                self.repository.put_chunk(&chunk, content.into()).await.unwrap();
                groups.push(json!({
                    "group": home.group, "applied": day, "rows": 0, "digest": 0, "keys": [chunk], "leases": [],
                }));
            }
            changes.push(json!({ "group": home.group, "after": after, "last": day, "chunks": [] }));
        }
        let copies =
            json!({ "began_ms": 0, "ended_ms": 0, "groups": groups, "eventual": [], "gaps": [] });
        let point = json!({
            "copies": (!groups.is_empty()).then_some(copies),
            "format": format_with(&homes), "backup": id(of_day), "moment_ms": day * DAY_MS,
            "follows_ms": before.moment_ms, "namespaces": namespaces, "homes": homes, "changes": changes,
            "late_leases": [],
        });
        self.repository.put_point(&serde_json::from_value::<Point>(point).unwrap()).await.unwrap();
    }

    async fn choose(&self, wanted: Wanted, names: &[&str]) -> Result<Choice, BackupError> {
        let selection: Selection =
            names.iter().map(|name| ((*name).to_owned(), (*name).to_owned())).collect();
        self.repository.choose(&Wanted { now_ms: 99 * DAY_MS, ..wanted }, &selection, &[]).await
    }

    /// Prunes on a day, and returns the days of the backups that stay.
    async fn prune(&self, keep: usize, day: u64) -> Vec<u64> {
        let removal = Removal::Superseded { keep, every: None, cluster: None };
        let plan = self.repository.plan_prune(&removal, day * DAY_MS).await.unwrap();
        self.repository.carry_out(&plan).await.unwrap();
        let ids = self.repository.ids().await.unwrap();
        (0..31).filter(|day| ids.contains(&id(*day))).collect()
    }
}

/// Returns the day as of which a choice has a namespace.
fn day_of(choice: &Choice, name: &str) -> Option<u64> {
    let source = choice.namespaces.iter().find(|source| source.name == name)?;
    Some(source.until_ms / DAY_MS)
}

fn at(day: u64) -> Wanted {
    Wanted { until_ms: Some(day * DAY_MS), ..Wanted::default() }
}

#[tokio::test]
async fn a_missing_home_comes_from_its_last_point_with_a_warning() {
    let fixture = Fixture::new();
    assert_eq!(fixture.backup(1, &[Keys]).await.format, 1);
    fixture.point(1, 2, &[Keys]).await;
    fixture.point(1, 3, &[Missing]).await;
    let partial = fixture.backup(4, &[Missing]).await;
    assert_eq!((partial.format, partial.missing_homes()), (2, vec!["a"]));
    assert!(partial.check_homes().unwrap_err().to_string().contains("lacks the home a"));

    let choice = fixture.choose(Wanted::default(), &[]).await.unwrap();
    assert_eq!([day_of(&choice, "default"), day_of(&choice, "a")], [Some(4), Some(2)]);
    assert!(choice.warnings[0].contains("as of 1970-01-03T00:00:00Z"), "{:?}", choice.warnings);
    assert!(choice.check_homes().is_ok() && !choice.is_one_moment());

    let only_partial = Wanted { id: Some(id(4)), ..Wanted::default() };
    let choice = fixture.choose(only_partial.clone(), &[]).await.unwrap();
    assert_eq!(choice.left_out, ["a"]);
    let named = fixture.choose(only_partial, &["a"]).await.unwrap_err();
    for error in [named, choice.check_homes().unwrap_err()] {
        assert!(error.to_string().contains(&format!("the backup {} has it", id(1))), "{error}");
    }
}

#[tokio::test]
async fn cuts_that_overlap_may_read_a_home_in_the_other_order() {
    for (later_ms, is_misdated) in [(CUT_HOME_AGE_MAX_MS, false), (CUT_HOME_AGE_MAX_MS + 1, true)] {
        let fixture = Fixture::new();
        let mut other = fixture.backup(1, &[Keys]).await;
        other.id = id(2);
        other.moment_ms = Some(DAY_MS + later_ms);
        other.groups[1].applied -= 1;
        fixture.repository.put_manifest(&other).await.unwrap();
        let chosen = fixture.choose(Wanted::default(), &[]).await;
        assert_eq!(chosen.is_err(), is_misdated, "{chosen:?}");
    }
}

#[tokio::test]
async fn a_deleted_home_comes_back_only_by_name_and_stays_a_month() {
    let fixture = Fixture::new();
    for (day, has) in (1..).zip([Keys, Keys, Missing, Nothing, Nothing, Nothing]) {
        fixture.backup(day, &[has]).await;
    }
    assert_eq!(fixture.prune(1, 7).await, [2, 4, 6]);
    assert_eq!(day_of(&fixture.choose(Wanted::default(), &[]).await.unwrap(), "a"), None);
    assert_eq!(day_of(&fixture.choose(Wanted::default(), &["a"]).await.unwrap(), "a"), Some(2));
    assert!(fixture.choose(at(6), &["a"]).await.is_err());
    assert_eq!(fixture.prune(1, 34).await, [2, 4, 6]);
    assert_eq!(fixture.prune(1, 35).await, [6]);
}

#[tokio::test]
async fn the_last_copy_of_a_home_is_read_back_and_cannot_be_removed() {
    let fixture = Fixture::new();
    for (day, has) in (1..).zip([Keys, Keys, Keys, Missing, Missing]) {
        fixture.backup(day, &[has]).await;
    }
    let all_copies = Removal::Backups((1..=3).map(id).collect());
    let refused = fixture.repository.plan_prune(&all_copies, 6 * DAY_MS).await.unwrap_err();
    assert!(matches!(refused, BackupError::Prune(PruneError::LastOfHome { .. })), "{refused}");
    let chunk = chunk_name(&chunk_of(id(3).as_bytes()));
    std::fs::write(fixture.root.path().join(chunk.as_ref()), "damaged").unwrap();
    assert_eq!(fixture.prune(1, 900).await, [2, 3, 5]);
}

/// Backups and points follow each other at random, while homes come, fail, return and go.
#[tokio::test]
async fn each_home_is_restored_from_its_newest_copy_whatever_is_pruned() {
    for seed in 0..40 {
        let mut random = fastrand::Rng::with_seed(seed);
        let fixture = Fixture::new();
        let lives: Vec<_> = NAMES.iter().map(|_| random.u64(..6)..random.u64(6..24)).collect();
        let mut copied: [Option<u64>; 3] = [None; 3];
        let mut archive: Option<u64> = None;
        for day in 1..14 {
            let mut all = Vec::new();
            for (life, copied) in lives.iter().zip(&mut copied) {
                let has =
                    if life.contains(&day) { [Keys, Missing][random.usize(..2)] } else { Nothing };
                *copied = if has == Keys { Some(day) } else { *copied };
                all.push(has);
            }
            match archive.filter(|_| random.bool()) {
                Some(of_day) => fixture.point(of_day, day, &all).await,
                None => {
                    fixture.backup(day, &all).await;
                    if random.bool() {
                        archive = Some(day);
                    }
                }
            }
            if random.bool() {
                let staying = fixture.prune(random.usize(1..3), day).await;
                archive = archive.filter(|of_day| staying.contains(of_day));
            }
            let choice = fixture.choose(Wanted::default(), &[]).await.unwrap();
            for chunk in choice.manifests().iter().flat_map(Manifest::chunks) {
                fixture.repository.chunk(chunk).await.unwrap();
            }
            for ((name, has), copied) in NAMES.into_iter().zip(all).zip(copied) {
                let case = format!("seed {seed}, day {day}, home {name}");
                assert_eq!(day_of(&choice, name), copied.filter(|_| has != Nothing), "{case}");
                let is_left_out = choice.left_out.iter().any(|left| left == name);
                assert_eq!(is_left_out, has == Missing && copied.is_none(), "{case}");
                let named = fixture.choose(Wanted::default(), &[name]).await.ok();
                assert_eq!(named.and_then(|named| day_of(&named, name)), copied, "{case}");
            }
        }
    }
}

#[tokio::test]
async fn the_placement_decides_on_the_zone_and_the_layout() {
    let mut manifest = Fixture::new().backup(1, &[Keys]).await;
    let zone = || "ap".to_owned();
    for (placement, id, layout, expected) in [
        (HomePlacement::AsSaved, 2, "home", Some("home in eu+us")),
        (HomePlacement::AsSaved, 9, "home", None),
        (HomePlacement::MoveTo(zone()), 2, "home-etcd", Some("home-etcd in ap+us")),
        (HomePlacement::MoveTo(zone()), 1, "spread", Some("spread")),
        (HomePlacement::AllIn(zone()), 1, "spread", Some("home in ap+")),
        (HomePlacement::AllIn(zone()), 1, "etcd", Some("home-etcd in ap+")),
        (HomePlacement::AllIn(zone()), 1, "kubernetes", None),
        (HomePlacement::Shared, 2, "home", Some("ordered")),
        (HomePlacement::Shared, 9, "home-etcd", Some("etcd")),
    ] {
        manifest.place_homes(placement);
        let saved = namespace("n", id, layout);
        let found = manifest.new_home(&saved).ok().map(|home| {
            let layout = new_layout(&saved, home.as_ref());
            home.map_or(layout.to_owned(), |home| {
                format!("{layout} in {}+{}", home.zone, home.read_zones.concat())
            })
        });
        assert_eq!(found.as_deref(), expected, "{:?}", manifest.placement);
    }
}
