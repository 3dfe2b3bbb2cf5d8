//! The store of a node's timeline, which outlives its runs and checks each save.
//!
//! The invariant: each series is bounded and numbered without gaps, and continues what was saved before, also by an
//! earlier run. Only its oldest records are dropped, once it is full, and only its newest sample changes.

use std::io;

use parking_lot::Mutex;

use tetrarch::admin::timeline::limits::{COARSE_SAMPLES_MAX, EVENTS_MAX, FINE_SAMPLES_MAX};
use tetrarch::storage::engine::{SideRows, SideStore};

/// A store in memory. A violation panics, which fails the node and so the simulation.
#[derive(Debug, Default)]
pub struct CheckedTimeline(Mutex<SideRows>);

impl SideStore for CheckedTimeline {
    fn load(&self) -> io::Result<SideRows> {
        Ok(self.0.lock().clone())
    }

    fn save(&self, rows: SideRows) -> io::Result<()> {
        let mut saved = self.0.lock();
        assert_eq!(violation(&saved, &rows), None, "the timeline is wrong");
        *saved = rows;
        Ok(())
    }
}

fn series(rows: &SideRows, tag: u8) -> Vec<(u64, &[u8])> {
    let own = rows.iter().filter(|(key, _)| key[0] == tag);
    own.map(|(key, value)| (u64::from_be_bytes(key[1..].try_into().unwrap()), &value[..])).collect()
}

fn violation(before: &SideRows, now: &SideRows) -> Option<&'static str> {
    let limits = [EVENTS_MAX, EVENTS_MAX, FINE_SAMPLES_MAX, COARSE_SAMPLES_MAX];
    for (tag, max) in b"elfc".iter().copied().zip(limits) {
        let (mut before, now) = (series(before, tag), series(now, tag));
        if now.len() > max {
            return Some("too long");
        }
        if now.windows(2).any(|pair| pair[0].0 + 1 != pair[1].0) {
            return Some("a gap");
        }
        before.retain(|(number, _)| now.len() < max || *number >= now[0].0);
        let fixed = before.len().saturating_sub(usize::from(b"fc".contains(&tag)));
        if now.len() < before.len() || !now.starts_with(&before[..fixed]) {
            return Some("not continued");
        }
    }
    None
}

#[test]
fn check_of_the_timeline_finds_each_violation() {
    fn events(numbers: impl IntoIterator<Item = u64>, value: &'static str) -> SideRows {
        let key = |number: u64| [&b"e"[..], &number.to_be_bytes()].concat().into();
        numbers.into_iter().map(|number| (key(number), value.into())).collect()
    }
    let (before, max) = (events(0..2, "a"), EVENTS_MAX as u64);
    assert_eq!(violation(&before, &events(1..=max, "a")), None);
    assert_eq!(violation(&before, &events(0..=max, "a")), Some("too long"));
    assert_eq!(violation(&before, &events([0, 1, 3], "a")), Some("a gap"));
    assert_eq!(violation(&before, &events(1..4, "a")), Some("not continued"));
    assert_eq!(violation(&before, &events(0..4, "b")), Some("not continued"));
}
