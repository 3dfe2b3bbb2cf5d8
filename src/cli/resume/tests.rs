//! An import that is interrupted and resumed leaves the same keys as one that is not.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

use super::*;
use crate::journal::Journal;
use crate::record_ops::{Action, action};

const NOW_MS: u64 = 1_000;

/// The value and the deadline of each key.
type Store = BTreeMap<Bytes, (Bytes, Option<u64>)>;

/// How a run reads its input, and how it ends.
#[derive(Clone, Copy, Debug)]
struct Run {
    is_pipe: bool,
    /// The number of writes after which it ends.
    writes_max: usize,
    /// If it is killed, the number of writes that reach the journal.
    journaled_max: Option<usize>,
    /// Whether it skips each record with the journal's value, as releases up to 0.5.0 do.
    is_released: bool,
}

const WHOLE: Run =
    Run { is_pipe: false, writes_max: usize::MAX, journaled_max: None, is_released: false };

fn record(key: u8, value: u8, expires_at_ms: Option<u64>) -> Record {
    Record { key: vec![key].into(), value: vec![value].into(), expires_at_ms, ..Record::default() }
}

/// Imports records into a model of a namespace; returns the number of writes.
fn import(records: &[Record], path: &Path, store: &mut Store, run: Run) -> usize {
    let mut journal = Journal::open(path).unwrap();
    let acked = journal::load(path).unwrap();
    let mut resume = match run.is_pipe {
        true => Resume::of_stream(acked.clone()),
        false => Resume::of_file(&acked, journal.was_complete, records.iter().cloned()),
    };
    let selected = records.iter().cloned().filter_map(|record| match run.is_released {
        true if acked.get(&record.key[..]).map(|hash| hash.value)
            == Some(journal::hash(&record.value)) =>
        {
            None
        }
        true => Some(record),
        false => resume.select(record),
    });
    let mut writes = 0;
    for record in selected.take(run.writes_max) {
        let hash = match action(record.expires_at_ms, record.has_earlier, NOW_MS) {
            Action::Skip => continue,
            Action::Delete => {
                store.remove(&record.key);
                journal::NO_VALUE
            }
            Action::Write => {
                store.insert(record.key.clone(), (record.value.clone(), record.expires_at_ms));
                match run.is_released {
                    true => RecordHash::of(&Record { expires_at_ms: None, ..record.clone() }),
                    false => RecordHash::of(&record),
                }
            }
        };
        writes += 1;
        if run.journaled_max.is_none_or(|max| writes <= max) {
            journal.append(&record.key, hash).unwrap();
        }
    }
    journal.close(run.journaled_max.is_none() && !run.is_released).unwrap();
    writes
}

/// Records, each with the first run in which its line is not malformed.
fn lines() -> impl Strategy<Value = Vec<(Record, usize)>> {
    let deadline = prop::sample::select(vec![None, None, Some(NOW_MS - 1), Some(NOW_MS + 1)]);
    let corrected = prop::sample::select(vec![0_usize, 0, 0, 1, 2, 3]);
    let line = (0_u8..2, 0_u8..4, deadline, corrected)
        .prop_map(|(key, value, deadline, corrected)| (record(key, value, deadline), corrected));
    prop::collection::vec(line, 1..9)
}

fn runs() -> impl Strategy<Value = Vec<Run>> {
    let run = (any::<bool>(), 0_usize..9, prop::option::of(0_usize..5), prop::bool::weighted(0.3))
        .prop_map(|(is_pipe, writes_max, journaled_max, is_released)| Run {
            is_pipe,
            writes_max,
            journaled_max,
            is_released,
        });
    prop::collection::vec(run, 1..4)
}

proptest! {
    #![proptest_config(Config { cases: 500, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

    #[test]
    fn a_resumed_import_equals_an_uninterrupted_one(lines in lines(), runs in runs(), is_pipe: bool) {
        let dir = tempfile::tempdir().unwrap();
        let input = |run: usize| -> Vec<Record> {
            lines.iter().filter(|line| line.1 <= run).map(|line| line.0.clone()).collect()
        };
        let mut resumed = Store::new();
        for (number, run) in runs.iter().enumerate() {
            import(&input(number), &dir.path().join("resumed"), &mut resumed, *run);
        }
        let corrected = input(usize::MAX);
        import(&corrected, &dir.path().join("resumed"), &mut resumed, Run { is_pipe, ..WHOLE });

        let mut uninterrupted = Store::new();
        import(&corrected, &dir.path().join("whole"), &mut uninterrupted, WHOLE);
        prop_assert_eq!(&resumed, &uninterrupted);

        let last = corrected.into_iter().map(|record| (record.key, (record.value, record.expires_at_ms)));
        let mut expected: Store = last.collect();
        expected.retain(|_, (_, deadline)| deadline.is_none_or(|at| at > NOW_MS));
        prop_assert_eq!(resumed, expected);
    }
}

#[test]
fn a_corrected_line_does_not_replace_a_later_record() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("journal");
    let mut store = Store::new();
    let records = [1, 2, 3].map(|value| record(0, value, None));
    import(&[records[0].clone(), records[2].clone()], &path, &mut store, WHOLE);
    assert_eq!(import(&records, &path, &mut store, WHOLE), 0);
}

#[test]
fn after_a_kill_only_the_last_record_is_written() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("journal");
    let mut store = Store::new();
    let records = [1, 2, 3, 4].map(|value| record(0, value, None));
    import(&records, &path, &mut store, Run { writes_max: 3, journaled_max: Some(1), ..WHOLE });
    assert_eq!(import(&records, &path, &mut store, WHOLE), 1);
}

#[test]
fn a_record_whose_deadline_or_content_type_changed_is_written() {
    for is_pipe in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("journal");
        let typed = Record { content_type: Some("text/plain".to_owned()), ..record(0, 1, None) };
        let expiring = |left_ms| record(0, 1, Some(NOW_MS + left_ms));
        for changed in [record(0, 1, None), expiring(1), expiring(2), typed, record(0, 1, None)] {
            let records = [changed];
            let resume = || import(&records, &path, &mut Store::new(), Run { is_pipe, ..WHOLE });
            assert_eq!([resume(), resume()], [1, 0], "{records:?}");
        }
    }
}
