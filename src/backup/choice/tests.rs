//! Tests of the choice: single cases, and random histories of clusters.

use std::collections::BTreeSet;

use super::*;

const MINUTE: u64 = 60_000;
const NOW: u64 = 1_000 * MINUTE;

fn plain(minute: u64) -> Stored {
    Stored {
        id: format!("b{minute:04}"),
        cluster: Some("aa11".to_owned()),
        began_ms: Some(minute * MINUTE),
        complete_ms: minute * MINUTE,
        namespaces: [(1, "n".to_owned())].into(),
        ..Stored::default()
    }
}

fn archive(minute: u64, points: &[u64]) -> Stored {
    let points = points.iter().map(|point| point * MINUTE).collect();
    Stored { moment_ms: Some(minute * MINUTE), points, ..plain(minute) }
}

fn damaged(backup: Stored) -> Stored {
    let Stored { id, complete_ms, points, .. } = backup;
    Stored { id, complete_ms, points, damage: Some("torn".to_owned()), ..Stored::default() }
}

fn newest() -> Wanted {
    Wanted { now_ms: NOW, ..Wanted::default() }
}

fn at(minute: u64) -> Wanted {
    Wanted { until_ms: Some(minute * MINUTE), ..newest() }
}

/// Returns the id of the lead and its minute.
fn lead(all: &[Stored], wanted: &Wanted) -> Result<(String, u64), ChoiceError> {
    let lead = Candidates::new(all, wanted)?.lead()?;
    Ok((lead.backup.id.clone(), lead.end_ms() / MINUTE))
}

#[test]
fn a_plain_backup_after_the_last_point_is_the_lead() {
    let all = [archive(10, &[11, 12]), plain(20)];
    assert_eq!(lead(&all, &newest()), Ok(("b0020".to_owned(), 20)));
    assert_eq!(lead(&all, &at(21)), Ok(("b0020".to_owned(), 20)));
    assert_eq!(lead(&all, &at(19)), Ok(("b0010".to_owned(), 12)));
    let one_moment = Wanted { one_moment: true, ..newest() };
    assert_eq!(lead(&all, &one_moment), Ok(("b0010".to_owned(), 12)));
    assert_eq!(lead(&all[1..], &one_moment), Err(ChoiceError::NoMoment));
}

#[test]
fn a_slow_backup_is_as_old_as_its_beginning() {
    let all = [plain(15), Stored { began_ms: Some(10 * MINUTE), ..plain(20) }];
    assert_eq!(lead(&all, &newest()), Ok(("b0015".to_owned(), 15)));
}

#[test]
fn only_a_time_before_the_backups_is_refused() {
    let all = [archive(10, &[11, 12])];
    assert_eq!(lead(&all, &at(9)), Err(ChoiceError::BeforeFirst { first_ms: 10 * MINUTE }));
    assert_eq!(lead(&all, &at(73)), Ok(("b0010".to_owned(), 12)));
}

#[test]
fn several_clusters_need_a_choice() {
    let of = |cluster: &str, minute, rows| Stored {
        cluster: Some(cluster.to_owned()),
        rows,
        ..plain(minute)
    };
    let all = [of("aa11", 10, 100), of("aa22", 20, 0), Stored { cluster: None, ..plain(5) }];
    let asked = lead(&all, &newest()).unwrap_err().to_string();
    let line = "aa11: 1 backups up to 1970-01-01T00:10:00Z, the newest with 1 namespaces and 100 ";
    assert!(asked.contains("3 clusters") && asked.contains(line), "{asked}");
    let with = |prefix: &str| lead(&all, &Wanted { cluster: Some(prefix.to_owned()), ..newest() });
    assert_eq!(with("aa1"), Ok(("b0010".to_owned(), 10)));
    assert_eq!(with("unknown"), Ok(("b0005".to_owned(), 5)));
    assert!(matches!(with("aa"), Err(ChoiceError::Clusters(two)) if two.len() == 2));
    assert!(matches!(with("b"), Err(ChoiceError::NoCluster { .. })));
    let by_id = Wanted { id: Some("b0010".to_owned()), ..newest() };
    assert_eq!(lead(&all, &by_id), Ok(("b0010".to_owned(), 10)));
    let other = Wanted { cluster: Some("aa22".to_owned()), ..by_id };
    assert!(matches!(lead(&all, &other), Err(ChoiceError::NoCluster { .. })));
}

#[test]
fn a_date_in_the_future_is_not_the_newest() {
    let all = [archive(10, &[11, 2_000]), plain(3_000)];
    assert_eq!(lead(&all, &newest()), Ok(("b0010".to_owned(), 11)));
    assert_eq!(Candidates::new(&all, &newest()).unwrap().of_future().count(), 2);
    assert_eq!(lead(&all[1..], &newest()), Err(ChoiceError::OnlyFuture("b3000".to_owned())));
    for (id, minute) in [("b0010", 2_000), ("b3000", 3_000)] {
        let by_id = Wanted { id: Some(id.to_owned()), ..newest() };
        assert_eq!(lead(&all, &by_id), Ok((id.to_owned(), minute)));
    }
}

#[test]
fn a_wrong_date_is_found_after_its_time_has_come() {
    let with = |index, minute| Stored { indexes: [(1, index)].into(), ..plain(minute) };
    let check = |all: &[Stored]| {
        let wanted = newest();
        let candidates = Candidates::new(all, &wanted).unwrap();
        let lead = candidates.lead().unwrap();
        candidates.check_date(lead, |_time_ms| lead.backup.indexes.clone())
    };
    assert_eq!(check(&[with(7, 10), with(7, 20)]), Ok(()));
    let misdated = ChoiceError::Misdated { id: "b0020".to_owned(), later: "b0010".to_owned() };
    assert_eq!(check(&[with(8, 5), with(9, 10), with(7, 20)]), Err(misdated));
    // A quick backup of release 0.2.0 was made while a slow one went from the first group to the second.
    let old = |first, second, minute| Stored {
        indexes: [(1, first), (2, second)].into(),
        began_ms: None,
        ..plain(minute)
    };
    assert_eq!(check(&[old(8, 8, 10), old(7, 9, 20)]), Ok(()));
}

#[test]
fn a_damaged_newest_backup_is_not_replaced() {
    let is_damaged = |error| matches!(error, ChoiceError::Damaged { .. });
    let all = [plain(10), damaged(plain(20))];
    let error = lead(&all, &newest()).unwrap_err();
    assert!(error.to_string().ends_with("give the id b0010"), "{error}");
    assert_eq!(lead(&all, &at(19)), Ok(("b0010".to_owned(), 10)));
    assert!(is_damaged(lead(&[damaged(archive(5, &[30])), plain(10)], &newest()).unwrap_err()));
    assert_eq!(lead(&[damaged(plain(5)), plain(10)], &newest()), Ok(("b0010".to_owned(), 10)));
    // The points are newer than the damaged backup, but the eventual namespaces are not.
    let (all, wanted) = ([archive(10, &[30]), damaged(plain(20))], newest());
    let candidates = Candidates::new(&all, &wanted).unwrap();
    assert!(is_damaged(candidates.source(1, candidates.lead().unwrap().backup, None).unwrap_err()));
}

/// What a cluster had when a backup or a point was stored.
#[derive(Debug)]
struct Event {
    cluster: usize,
    time_ms: u64,
    /// The index of the backup.
    backup: usize,
    is_point: bool,
    /// The ids of the eventual namespaces.
    namespaces: BTreeSet<u64>,
}

/// Returns a location that clusters have written, and what really happened, in its order. What has a date in the
/// future is in the location only.
fn history(rng: &mut fastrand::Rng) -> (Vec<Stored>, Vec<Event>) {
    let (mut all, mut events): (Vec<Stored>, Vec<Event>) = (Vec::new(), Vec::new());
    let mut living = [BTreeSet::from([1]), BTreeSet::from([1])];
    let (clusters, mut time_ms) = (rng.usize(1..=2), 0);
    for step in 2..rng.u64(3..30) {
        time_ms += rng.u64(1..30) * MINUTE;
        let cluster = rng.usize(..clusters);
        let namespaces = &mut living[cluster];
        match rng.u8(..8) {
            0 => drop(namespaces.insert(step)),
            1 => drop(namespaces.pop_first()),
            _ => {}
        }
        let continued = events
            .iter()
            .rfind(|event| event.cluster == cluster && all[event.backup].moment_ms.is_some());
        let continued = continued.filter(|event| event.namespaces == *namespaces && rng.bool());
        let continued = continued.map(|event| event.backup);
        if let Some(backup) = continued {
            all[backup].points.push(time_ms);
        } else {
            let is_future = rng.u8(..8) == 0;
            let dated = time_ms + if is_future { 2 * NOW } else { 0 };
            all.push(Stored {
                id: format!("b{dated:012}"),
                cluster: Some(format!("c{cluster}")),
                began_ms: rng.bool().then_some(dated - 2),
                moment_ms: rng.bool().then_some(dated),
                complete_ms: dated,
                namespaces: namespaces.iter().map(|id| (*id, "n".to_owned())).collect(),
                ..Stored::default()
            });
            if is_future {
                continue;
            }
        }
        let (backup, is_point) = (continued.unwrap_or(all.len() - 1), continued.is_some());
        events.push(Event { cluster, time_ms, backup, is_point, namespaces: namespaces.clone() });
    }
    (all, events)
}

/// Returns the ids of the lead and of the source of each namespace, and the time of the lead.
fn choose(
    all: &[Stored],
    wanted: &Wanted,
    namespaces: &BTreeSet<u64>,
) -> Result<(Vec<String>, u64), ChoiceError> {
    let candidates = Candidates::new(all, wanted)?;
    let lead = candidates.lead()?;
    let mut ids = vec![lead.backup.id.clone()];
    for namespace in namespaces {
        ids.push(candidates.source(*namespace, lead.backup, None)?.id.clone());
    }
    Ok((ids, lead.end_ms()))
}

#[test]
fn each_namespace_comes_from_its_newest_source() {
    let (mut mixed, mut refused) = (0, 0);
    for seed in 0..3_000 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let (mut all, events) = history(&mut rng);
        let until_ms = rng.bool().then(|| rng.u64(..600) * MINUTE);
        let wanted = Wanted { cluster: Some("c0".to_owned()), until_ms, ..newest() };
        let own: Vec<&Event> = events.iter().filter(|event| event.cluster == 0).collect();
        let past =
            || own.iter().rev().filter(|event| until_ms.is_none_or(|ms| event.time_ms <= ms));
        let Some(last) = past().next() else {
            assert!(lead(&all, &wanted).is_err(), "seed {seed}");
            continue;
        };
        let found = choose(&all, &wanted, &last.namespaces);
        let source = |id| past().find(|event| !event.is_point && event.namespaces.contains(id));
        let sources = last.namespaces.iter().map(|id| source(id).unwrap().backup);
        let used: Vec<usize> = [last.backup].into_iter().chain(sources).collect();
        let right = (used.iter().map(|at| all[*at].id.clone()).collect(), last.time_ms);
        assert_eq!(found.as_ref(), Ok(&right), "seed {seed}");
        mixed += u32::from(used.iter().any(|at| *at != last.backup));

        let is_shared = all.iter().any(|one| one.cluster != all[0].cluster);
        let unasked = lead(&all, &Wanted { cluster: None, ..wanted.clone() });
        assert_eq!(matches!(unasked, Err(ChoiceError::Clusters(_))), is_shared, "seed {seed}");

        // A damaged manifest stops the restore, or changes nothing.
        let broken = rng.usize(..all.len());
        all[broken] = damaged(all[broken].clone());
        match choose(&all, &wanted, &last.namespaces) {
            Ok(found) => assert!(found == right && !used.contains(&broken), "seed {seed}"),
            Err(_) => refused += 1,
        }
    }
    assert!(mixed > 50 && refused > 50, "{mixed} {refused}");
}
