//! Counts from cached runs agree with a model, and read few rows.

use std::cell::Cell;
use std::collections::BTreeSet;

use super::*;
use crate::limits::ETCD_RUN_KEYS_MIN;
use crate::{View, ViewError};
use tetrarch_runtime::Rng;

const FILLED: usize = 1_000;

/// A cache without a limit.
#[derive(Default)]
struct Runs(BTreeMap<(Bytes, u64), Counted>);

impl CountCache for Runs {
    fn within(&self, span: &Span) -> Vec<Counted> {
        let is_inside = |run: &&Counted| {
            span.contains(&run.from) && span.to.as_ref().is_none_or(|to| run.to <= *to)
        };
        self.0.values().filter(is_inside).cloned().collect()
    }

    fn offer(&mut self, outdated: Vec<Counted>, new: Vec<Counted>) {
        for run in outdated {
            self.0.remove(&(run.from, run.revision));
        }
        self.0.extend(new.into_iter().map(|run| ((run.from.clone(), run.revision), run)));
    }
}

/// Counts the rows that scans return. After the first scan it shows other rows, as if entries had been applied.
struct Observed<'a> {
    first: &'a dyn View,
    later: &'a dyn View,
    scans: Cell<usize>,
    rows: Cell<usize>,
}

impl View for Observed<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        if self.scans.get() == 0 { self.first.get(key) } else { self.later.get(key) }
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Bytes, Bytes)>, ViewError> {
        let rows = self.later.scan(from, to, limit)?;
        self.scans.update(|scans| scans + 1);
        self.rows.update(|read| read + rows.len());
        Ok(rows)
    }
}

/// A partition with a cache, and the keys that it had at each revision.
struct Counting {
    group: Group,
    cache: Runs,
    model: BTreeMap<u64, BTreeSet<usize>>,
}

fn key(number: usize) -> Bytes {
    format!("{number:05}").into()
}

fn span(numbers: &std::ops::Range<usize>) -> Span {
    Span { from: key(numbers.start), to: Some(key(numbers.end)) }
}

/// Returns the number of keys, and the rows that were read for it.
fn count(views: [&dyn View; 2], cache: &mut Runs, span: Span, revision: u64) -> (usize, usize) {
    let [first, later] = views;
    let view = Observed { first, later, scans: Cell::new(0), rows: Cell::new(0) };
    let (mut rest, mut keys) = (Some(span), 0);
    while let Some(span) = rest {
        let wanted = KeysQuery { span, revision, is_continued: false, limit: 0, has_values: false };
        let query = Query { partition: id(), floor: 0, wanted: Wanted::Keys(wanted) };
        let answer = query.run(&view, cache).unwrap().unwrap();
        (rest, keys) = (answer.rest, keys + answer.counted);
    }
    (usize::try_from(keys).unwrap(), view.rows.get())
}

impl Counting {
    /// Returns a partition with every tenth number as a key.
    fn filled() -> Self {
        let model = BTreeMap::from([(1, BTreeSet::new())]);
        let mut counting = Self { group: Group::new(), cache: Runs::default(), model };
        counting.put((0..FILLED).map(|number| 10 * number).collect());
        counting
    }

    fn write(&mut self, then: Vec<Step>, change: impl FnOnce(&mut BTreeSet<usize>)) -> u64 {
        let mut keys = self.model.values().last().unwrap().clone();
        change(&mut keys);
        let revision = run(&mut self.group, EtcdOp::Txn(Txn { then, ..Txn::default() })).revision;
        self.model.insert(revision, keys);
        revision
    }

    fn put(&mut self, numbers: Vec<usize>) -> u64 {
        let put = |number: &usize| Step::Put(Put { key: key(*number), ..Put::default() });
        self.write(numbers.iter().map(put).collect(), |keys| keys.extend(numbers))
    }

    fn delete(&mut self, numbers: &std::ops::Range<usize>) -> u64 {
        let delete = Step::Delete(Delete { span: span(numbers), has_previous: false });
        self.write(vec![delete], |keys| keys.retain(|number| !numbers.contains(number)))
    }

    fn compact(&mut self, revision: u64) {
        run(&mut self.group, EtcdOp::Compact { revision, is_checked: false });
        while run(&mut self.group, EtcdOp::Trim).result == Ok(Done::Partly) {}
        self.model = self.model.split_off(&revision);
    }

    /// Compares a count with the model, and returns the rows that it has read.
    fn check(&mut self, numbers: std::ops::Range<usize>, revision: u64) -> usize {
        let rows: &dyn View = &self.group.rows;
        let (keys, read) = count([rows, rows], &mut self.cache, span(&numbers), revision);
        let expected = self.model[&revision].range(numbers.clone()).count();
        assert_eq!(keys, expected, "{numbers:?} at revision {revision}");
        read
    }
}

#[test]
fn counts_agree_with_a_model_beside_writes_and_compactions() {
    let rng = Rng::seeded(1);
    let below = |end: usize| usize::try_from(rng.below(end as u64)).unwrap();
    let mut counting = Counting::filled();
    let end = 10 * FILLED;
    for _ in 0..400 {
        let start = below(end);
        let revisions: Vec<u64> = counting.model.keys().copied().collect();
        let past = revisions[below(revisions.len())];
        let newest = *revisions.last().unwrap();
        match below(20) {
            0..5 => _ = counting.put(vec![start, start + 1 + below(10)]),
            5 => _ = counting.put((start..start + below(300)).collect()),
            6..9 => _ = counting.delete(&(start..start + below(300))),
            9 => counting.compact(past),
            10..13 => _ = counting.check(0..end, newest),
            13..15 => _ = counting.check(0..end, past),
            15..18 => _ = counting.check(start..start + below(end), newest),
            _ => _ = counting.check(start..start + below(end), past),
        }
    }
}

#[test]
fn count_after_a_write_reads_the_changes_instead_of_the_keys() {
    let mut counting = Counting::filled();
    let all = 0..10 * FILLED;
    let few = 3 * ETCD_RUN_KEYS_MIN;
    assert!(counting.check(all.clone(), 2) >= FILLED);
    let created = counting.put(vec![5_001, 5_010]);
    assert!(counting.check(all.clone(), created) < few);
    let deleted = counting.delete(&(3_000..3_100));
    assert!(counting.check(1_234..8_765, deleted) < few, "a range that was not counted before");
    assert!(counting.check(all.clone(), deleted) < few, "runs of several revisions");
    assert!(counting.check(all.clone(), 2) < few, "an earlier revision");
    counting.compact(deleted);
    let last = counting.put(vec![7_777]);
    assert!(counting.check(all, last) < few, "the runs are of the compacted revision");
}

#[test]
fn runs_follow_the_keys_of_a_queue() {
    let mut counting = Counting::filled();
    let end = 10 * FILLED;
    for step in 0..20 {
        counting.put((end + 100 * step..end + 100 * (step + 1)).collect());
        let revision = counting.delete(&(500 * step..500 * (step + 1)));
        counting.check(0..2 * end, revision);
    }
    assert!(counting.cache.0.len() <= 2 * 2_000 / ETCD_RUN_KEYS_MIN);
    assert!(counting.cache.0.values().all(|run| run.keys > 0));
}

#[test]
fn compaction_during_a_count_hides_no_change() {
    let [mut before, mut after] = [Counting::filled(), Counting::filled()];
    before.check(0..10 * FILLED, 2);
    for counting in [&mut before, &mut after] {
        counting.put(vec![1]);
        counting.put(vec![2, 10, 20]);
    }
    after.compact(4);
    let views: [&dyn View; 2] = [&before.group.rows, &after.group.rows];
    assert_eq!(count(views, &mut before.cache, Span::default(), 4).0, FILLED + 2);
}
