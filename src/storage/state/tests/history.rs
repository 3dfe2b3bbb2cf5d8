//! Compares the history with a model after any sequence of operations. Pages, values and changes
//! must equal those of the model at every index that the history covers, and be errors at earlier
//! ones.
//!
//! Proptest prints a failing case after shrinking it, with the line that replays it.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;

use super::fixture::{Fixture, applied, flush_all, flush_history, merge, send, value_at};
use crate::state::page::PageLimits;
use crate::state::{Change, HistoryTrimmed, Page, State, StateMetrics, StateOptions};
use crate::{Effect, Recorded};
use tetrarch_runtime::Env;
use tetrarch_runtime::metrics::Metrics;

const GROUP: u64 = 1;

#[derive(Clone, Debug)]
enum Step {
    /// Applies entries; each one puts (with a value) or removes some keys.
    Apply(Vec<Vec<(u8, Option<u8>)>>),
    Flush,
    FlushHistory,
    Checkpoint,
    /// Installs the group's own checkpoint again, as if it came from another node.
    Reinstall,
    Reopen,
    /// An unclean stop, after which the log is applied again from the checkpoint.
    Kill,
    /// Raises the floor to this percentage of the applied index.
    Trim(u64),
    /// Drops the oldest chunk, as at the memory limit.
    Forget,
    Merge(usize, usize),
    /// Finalizes an upgrade: checkpoints are incremental from now on, and have history files.
    AllowIncrements,
    /// Removes the history files below the floor.
    Expire,
}

fn step() -> impl Strategy<Value = Step> {
    let change = (0..24u8, proptest::option::weighted(0.6, any::<u8>()));
    let entry = proptest::collection::vec(change, 0..5);
    prop_oneof![
        12 => proptest::collection::vec(entry, 1..6).prop_map(Step::Apply),
        2 => Just(Step::Flush),
        4 => Just(Step::FlushHistory),
        4 => Just(Step::Checkpoint),
        1 => (0..3usize, 2..5usize).prop_map(|(from, count)| Step::Merge(from, count)),
        2 => Just(Step::AllowIncrements),
        1 => Just(Step::Expire),
        1 => Just(Step::Reinstall),
        1 => Just(Step::Reopen),
        1 => Just(Step::Kill),
        1 => (0..110u64).prop_map(Step::Trim),
        1 => Just(Step::Forget),
    ]
}

type Rows = BTreeMap<Bytes, Bytes>;

fn key(number: u8) -> Bytes {
    Bytes::from(format!("{}{number:02}", if number < 12 { "a/" } else { "b/" }))
}

/// All versions and changes since the beginning.
#[derive(Debug, Default)]
struct Model {
    /// The rows after each entry; the first version is the one before all entries.
    versions: Vec<Rows>,
    changes: Vec<Change>,
    durable: u64,
    /// The lowest index that the history must still cover; a higher floor is an error.
    floor: u64,
    durable_floor: u64,
}

impl Model {
    fn index(&self) -> u64 {
        self.versions.len() as u64 - 1
    }

    fn at(&self, index: u64) -> &Rows {
        &self.versions[usize::try_from(index).unwrap()]
    }

    /// Notes the checkpoint that a step may have written.
    fn note_checkpoint(&mut self, state: &State) {
        let index = state.current_checkpoint(GROUP).map_or(0, |found| found.applied().index);
        if self.durable < index {
            assert_eq!(index, self.index());
            (self.durable, self.durable_floor) = (index, self.floor);
        }
    }

    /// Returns the effects of the next entry.
    fn entry(&mut self, parts: &[(u8, Option<u8>)]) -> Vec<Effect> {
        let (mut rows, index) = (self.at(self.index()).clone(), self.index() + 1);
        let mut effects = Vec::new();
        for (number, value) in parts {
            // A history copies, shares or refers to a value, depending on its length.
            let len = |value: u8| [0, 1, 2, 3, 5, 8, 100, 384, 385][usize::from(value % 9)];
            let value = value.map(|value| Bytes::from(vec![value; len(value)]));
            let before = match &value {
                Some(value) => rows.insert(key(*number), value.clone()),
                None => rows.remove(&key(*number)),
            };
            let seq = u32::try_from(effects.len()).unwrap();
            let (key, after, change_kind) = (key(*number), value.clone(), *number);
            let change = Change { index, seq, key: key.clone(), before, after, change_kind };
            let recorded = Some(Recorded { before: change.before.clone(), change_kind });
            self.changes.push(change);
            effects.push(Effect { key, value, history: recorded });
        }
        self.versions.push(rows);
        effects
    }

    /// Returns the effects of an earlier entry.
    fn again(&self, index: u64) -> Vec<Effect> {
        let changes = self.changes.iter().filter(|change| change.index == index);
        let effect = |change: &Change| Effect {
            key: change.key.clone(),
            value: change.after.clone(),
            history: Some(Recorded {
                before: change.before.clone(),
                change_kind: change.change_kind,
            }),
        };
        changes.map(effect).collect()
    }
}

fn apply(state: &State, first: u64, entries: Vec<Vec<Effect>>) {
    let done = state.apply(GROUP, |applying| {
        let mut index = first;
        for effects in entries {
            applying.put_effects(index, effects);
            index += 1;
        }
        applying.set_applied(applied(index - 1));
        Ok(())
    });
    done.unwrap();
}

/// Limits for small steps, so that a page takes many.
const STEP_LIMITS: PageLimits = PageLimits { keys: 3, bytes: 40, changes: 2, steps: 1000 };

/// Returns a page of the model, and whether more rows follow.
fn expected(rows: &Rows, page: &Page) -> (Vec<(Bytes, Bytes)>, bool) {
    let wanted = rows
        .iter()
        .filter(|(key, _)| **key >= page.from && page.to.as_ref().is_none_or(|to| *key < to));
    let mut wanted: Vec<_> = wanted.map(|(key, value)| (key.clone(), value.clone())).collect();
    if page.reverse {
        wanted.reverse();
    }
    let more = wanted.len() > page.limit;
    wanted.truncate(page.limit);
    if page.keys_only {
        wanted.iter_mut().for_each(|(_, value)| *value = Bytes::new());
    }
    (wanted, more)
}

fn pages() -> Vec<Page> {
    let bounds = [("", None), ("a/03", Some("b/15")), ("a/05", Some("a/05")), ("b/", Some("b0"))];
    let mut pages = Vec::new();
    for (from, to) in bounds {
        for reverse in [false, true] {
            for (limit, keys_only) in [(100, false), (3, false), (4, true), (0, false)] {
                let (from, to) = (from.into(), to.map(Bytes::from));
                let (at, bytes_max) = (None, usize::MAX);
                pages.push(Page { from, to, reverse, at, limit, bytes_max, keys_only });
            }
        }
    }
    pages
}

fn compare(state: &State, model: &Model) {
    let now = model.index();
    let floor = state.history_floor(GROUP);
    assert!(floor <= model.floor, "floor {floor}, needed from {}", model.floor);
    for at in 0..=now {
        let all = state.changes(GROUP, at, b"", usize::MAX).unwrap();
        if at < floor {
            assert_eq!(all, Err(HistoryTrimmed { floor }));
            let page = Page { at: Some(at), ..pages()[0].clone() };
            assert_eq!(state.page(GROUP, page).unwrap(), Err(HistoryTrimmed { floor }));
            assert_eq!(value_at(state, GROUP, b"a/01", at), Err(HistoryTrimmed { floor }));
            continue;
        }
        for page in pages() {
            let page = Page { at: Some(at), ..page };
            let found = state.page_with_limits(GROUP, page.clone(), STEP_LIMITS).unwrap().unwrap();
            assert_eq!(
                (found.rows, found.more),
                expected(model.at(at), &page),
                "{page:?} at {now}"
            );
            assert_eq!(found.at, at);
        }
        for number in 0..24 {
            let found = value_at(state, GROUP, &key(number), at).unwrap();
            assert_eq!(found.as_ref(), model.at(at).get(&key(number)), "key {number} at {at}");
        }
        let after = |prefix: &'static [u8]| {
            let changes = model.changes.iter();
            changes.filter(move |c| c.index > at && c.key.starts_with(prefix)).cloned()
        };
        // One call reads the files of one checkpoint, or all changes in memory.
        let all = all.unwrap();
        let base = state.0.inner.find(GROUP).and_then(|group| group.layers.read().base.clone());
        let stored = base.map_or(0, |base| base.history_stored_up_to());
        assert!(all.applied == now && (all.upto == now || all.upto <= stored));
        let first: Vec<_> = after(b"").take_while(|change| change.index <= all.upto).collect();
        assert_eq!(all.changes, first);
        follow(state, at, b"", &after(b"").collect::<Vec<_>>());
        follow(state, at, b"b/", &after(b"b/").collect::<Vec<_>>());
    }
    let page = pages().swap_remove(0);
    let found = state.page_with_limits(GROUP, page.clone(), STEP_LIMITS).unwrap().unwrap();
    assert_eq!((found.rows, found.at), (expected(model.at(now), &page).0, now));
    assert_eq!(*state.applied_watch(GROUP).borrow(), now);
}

/// Reads all changes in small parts, which must have complete entries, without gaps or repetitions.
fn follow(state: &State, mut after: u64, prefix: &[u8], expected: &[Change]) {
    let mut found = Vec::new();
    loop {
        let portion = state.changes(GROUP, after, prefix, 20).unwrap().unwrap();
        assert!(portion.changes.iter().all(|c| c.index > after && c.index <= portion.upto));
        found.extend(portion.changes);
        if portion.upto == portion.applied {
            break;
        }
        assert!(portion.upto > after, "no progress after {after}");
        after = portion.upto;
    }
    assert_eq!(found, expected);
}

fn run(fixture: &Fixture, clean_stop_keeps: bool, steps: Vec<Step>) {
    let mut state = fixture.open();
    let mut model = Model { versions: vec![Rows::new()], ..Model::default() };
    for step in steps {
        let before = model.index();
        match step {
            Step::Apply(entries) => {
                let entries = entries.iter().map(|parts| model.entry(parts)).collect();
                apply(&state, before + 1, entries);
            }
            Step::Flush => flush_all(&state),
            Step::Trim(percent) => {
                state.trim_history(GROUP, before * percent / 100);
                model.floor = model.floor.max(before * percent.min(100) / 100);
            }
            Step::AllowIncrements => state.allow_increments(),
            _ if before == 0 => {}
            Step::Merge(from, count) => merge(&state, GROUP, (from, count)).unwrap(),
            Step::FlushHistory => flush_history(&state, GROUP).unwrap(),
            Step::Expire => state.0.inner.check_groups().unwrap(),
            Step::Forget => {
                let inner = &*state.0.inner;
                let group = inner.find(GROUP).unwrap();
                let mut layers = group.layers.write();
                if let Some(chunk) = layers.history.forget_oldest() {
                    model.floor = model.floor.max(chunk.last());
                }
                inner.count_history(&group, &layers);
            }
            Step::Checkpoint => {
                let checkpoint = state.checkpoint(GROUP).unwrap();
                assert!(
                    !checkpoint.parts().is_whole
                        || checkpoint.rows() == model.at(before).len() as u64
                );
                assert_eq!(checkpoint.applied().index, before);
            }
            Step::Reinstall => {
                if let Some(checkpoint) = state.current_checkpoint(GROUP) {
                    send(&checkpoint, &state);
                    // A checkpoint keeps its history, even if the history in memory was trimmed
                    // since.
                    model.floor = model.durable_floor;
                    replay(&state, &model);
                }
            }
            Step::Reopen | Step::Kill => {
                let clean = matches!(step, Step::Reopen);
                if clean {
                    state.close().unwrap();
                    model.note_checkpoint(&state);
                }
                drop(state);
                state = fixture.open();
                let is_reused = state.rebuilt().is_none();
                let rebuild = state.rebuilt();
                assert!(is_reused || !(clean && clean_stop_keeps), "a clean stop: {rebuild:?}");
                if !(clean && clean_stop_keeps) {
                    model.floor = model.durable_floor;
                    replay(&state, &model);
                }
            }
        }
        model.note_checkpoint(&state);
        if state.0.inner.checkpoints.has_increments() {
            // The removal of history files stores the floor, also in the background.
            model.durable_floor = model.durable_floor.max(model.floor.min(model.durable));
        }
        compare(&state, &model);
    }
    let counted = state.stats().history_bytes;
    let group = state.0.inner.find(GROUP);
    let held = group.map_or(0, |group| group.layers.read().history.bytes());
    assert_eq!(counted, held as u64);
}

/// Applies the log again from the applied index.
fn replay(state: &State, model: &Model) {
    let from = state.applied(GROUP).map_or(0, |applied| applied.index);
    assert_eq!(from, model.durable);
    let entries: Vec<_> = (from + 1..=model.index()).map(|index| model.again(index)).collect();
    if !entries.is_empty() {
        apply(state, from + 1, entries);
    }
}

fn overwrite(state: &State, group: u64, index: u64) {
    let before = state.get(group, b"k").unwrap().value;
    let value = Some(Bytes::from(format!("{index:0>1000}")));
    let recorded = Some(Recorded { before, change_kind: 0 });
    let done = state.apply(group, |applying| {
        applying.put_effects(index, vec![Effect { key: "k".into(), value, history: recorded }]);
        applying.set_applied(applied(index));
        Ok(())
    });
    done.unwrap();
}

#[test]
fn node_limit_trims_the_longest_history() {
    let fixture = Fixture::in_memory();
    let options = StateOptions { history_bytes: 2 << 20, ..StateOptions::default() };
    let metrics = StateMetrics::new(&Metrics::default());
    let env = Env::tokio();
    let state = State::open(fixture.disk(), None, options, &env, metrics, &|_| {}).unwrap();
    overwrite(&state, 2, 1);
    for index in 1..5000 {
        overwrite(&state, 1, index);
        assert!(state.stats().history_bytes <= 2 << 20, "entry {index}");
    }
    assert_eq!(state.history_floor(2), 0, "the short history is not trimmed");
    let floor = state.history_floor(1);
    assert!(floor > 3000, "{floor}");
    let changes = state.changes(1, floor, b"", usize::MAX).unwrap().unwrap();
    assert_eq!(changes.changes.len() as u64, 4999 - floor);
    // The limit also applies to the history that a restart reads, before any entry is applied.
    state.checkpoint(1).unwrap();
    drop(state);
    let options = StateOptions { history_bytes: 1 << 20, ..StateOptions::default() };
    let metrics = StateMetrics::new(&Metrics::default());
    let state = State::open(fixture.disk(), None, options, &env, metrics, &|_| {}).unwrap();
    assert!(state.stats().history_bytes <= 1 << 20);
    assert!(state.history_floor(1) > floor);
}

#[test]
fn a_lost_history_of_a_clean_stop_raises_the_floor() {
    let fixture = Fixture::on_sled();
    let state = fixture.open();
    (1..5).for_each(|index| overwrite(&state, 1, index));
    state.checkpoint(1).unwrap();
    (5..9).for_each(|index| overwrite(&state, 1, index));
    state.close().unwrap();
    drop(state);
    let whole = fixture.copy();
    assert_eq!(whole.open().history_floor(1), 0);
    let path = fixture.root().join("state.history");
    let mut bytes = std::fs::read(&path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    let state = fixture.open();
    assert!(state.rebuilt().is_none());
    assert_eq!(state.history_floor(1), 8);
    assert_eq!(state.changes(1, 7, b"", 1).unwrap(), Err(HistoryTrimmed { floor: 8 }));
    assert!(!path.exists());
}

#[test]
fn waiting_for_an_applied_index_ends_with_the_group() {
    let fixture = Fixture::in_memory();
    let state = fixture.open();
    assert!(state.applied_watch(1).has_changed().is_err(), "not here");
    overwrite(&state, 1, 1);
    let mut watch = state.applied_watch(1);
    assert_eq!(*watch.borrow_and_update(), 1);
    overwrite(&state, 1, 2);
    assert!(watch.has_changed().unwrap());
    assert_eq!(*watch.borrow_and_update(), 2);
    state.drop_group(1).unwrap();
    assert!(watch.has_changed().is_err());
    assert_eq!(state.stats().history_bytes, 0);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 12, ..ProptestConfig::default() })]

    #[test]
    fn kept_versions_read_back_in_memory(
        steps in proptest::collection::vec(step(), 1..16)
    ) {
        run(&Fixture::in_memory(), false, steps);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "long: 96 random histories with the index in memory"]
    fn kept_versions_read_back_in_memory_long(
        steps in proptest::collection::vec(step(), 1..16)
    ) {
        run(&Fixture::in_memory(), false, steps);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 4, ..ProptestConfig::default() })]

    #[test]
    fn kept_versions_read_back_with_sled(
        steps in proptest::collection::vec(step(), 1..16)
    ) {
        run(&Fixture::on_sled(), true, steps);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 16, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "long: 16 random histories with sled"]
    fn kept_versions_read_back_with_sled_long(
        steps in proptest::collection::vec(step(), 1..16)
    ) {
        run(&Fixture::on_sled(), true, steps);
    }
}
