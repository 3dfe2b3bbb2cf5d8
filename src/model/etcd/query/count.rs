//! Counts the keys of a span at a revision, without their values.
//!
//! Each Range reports the number of all keys of its span, whatever its limit is. So that number is cached in *runs* of
//! consecutive keys. A count adds up the runs in its span, corrected by the events since their revisions ([`runs`]),
//! and reads only the keys between them ([`keys_at`]).
//!
//! Relies on the caller to check afterwards that the history at the revision was not removed.

mod events;
mod keys_at;
mod runs;

use bytes::Bytes;

use self::keys_at::KeysAt;
use self::runs::KnownRuns;
use crate::apply::ApplyError;
use crate::etcd::range::after;
use crate::etcd::{PartitionReader, Span};
use crate::limits::{ETCD_COUNT_RUNS, ETCD_PAGE_ROWS, ETCD_RUN_KEYS_MAX, ETCD_RUN_KEYS_MIN};
use crate::rows::usage_key;
use crate::usage::NamespaceUsage;

/// A run: the number of keys in `[from, to)` at a revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Counted {
    /// The start of the keys.
    pub from: Bytes,
    /// Their end.
    pub to: Bytes,
    /// The revision.
    pub revision: u64,
    /// Their number.
    pub keys: u64,
}

/// The cached runs of one partition. They may overlap.
pub trait CountCache {
    /// Returns the runs that lie wholly in a span, in the order of their starts.
    fn within(&self, span: &Span) -> Vec<Counted>;

    /// Offers new runs in place of outdated ones. They are right only if the query succeeds.
    fn offer(&mut self, outdated: Vec<Counted>, new: Vec<Counted>);
}

/// Counts the first keys of a span. Returns their number, and the rest of the span.
pub(super) fn count(
    reader: PartitionReader<'_>,
    span: Span,
    revision: u64,
    cache: &mut dyn CountCache,
) -> Result<(u64, Option<Span>), ApplyError> {
    let run_keys = run_keys(reader)?;
    let known = KnownRuns::choose(cache.within(&span), revision);
    let mut known_runs = known.at_revision(reader, &span)?;
    // A run that has grown is counted again, which divides it.
    known_runs.retain(|run| run.keys <= 4 * run_keys as u64);
    let mut known_runs = known_runs.into_iter().peekable();
    let mut keys = KeysAt::new(reader, revision);
    let mut new = NewRuns { revision, run_keys, runs: Vec::new() };
    let (mut count, mut next) = (0, Some(span.from));
    while let Some(from) = next.take_if(|_| keys.work() < ETCD_PAGE_ROWS) {
        if let Some(run) = known_runs.next_if(|run| run.from == from) {
            count += run.keys;
            next = Some(run.to.clone());
            new.add(run);
            continue;
        }
        let known_from = known_runs.peek().map(|run| run.from.clone());
        let unknown = Span { from, to: known_from.clone().or(span.to.clone()) };
        let (found, end) = keys.first_of(&unknown)?;
        count += found.len() as u64;
        next = end.or(known_from);
        new.add_keys(&unknown.from, &found, next.as_ref());
    }
    if next.is_some() {
        known_runs.for_each(|run| new.add(run));
    } else {
        new.drop_short_ends();
    }
    known.replace_by(new.runs, cache);
    Ok((count, next.map(|from| Span { from, to: span.to })))
}

/// Returns the keys of a full run. They grow with the namespace, so that the number of runs does not.
fn run_keys(reader: PartitionReader<'_>) -> Result<usize, ApplyError> {
    let row = reader.view.get(&usage_key(reader.id.namespace))?;
    let usage = row.as_ref().map(NamespaceUsage::decode).transpose()?.unwrap_or_default();
    let keys = usize::try_from(usage.keys / ETCD_COUNT_RUNS).unwrap_or(usize::MAX);
    Ok(keys.clamp(ETCD_RUN_KEYS_MIN, ETCD_RUN_KEYS_MAX).next_power_of_two())
}

/// The runs of one count, in their order.
struct NewRuns {
    revision: u64,
    /// The keys of a full run.
    run_keys: usize,
    runs: Vec<Counted>,
}

impl NewRuns {
    /// Adds the next run, and joins it to the one before if both are short.
    fn add(&mut self, run: Counted) {
        match self.runs.last_mut() {
            Some(last) if last.keys + run.keys <= self.run_keys as u64 && last.to == run.from => {
                last.keys += run.keys;
                last.to = run.to;
            }
            _ => self.runs.push(run),
        }
    }

    /// Adds all keys of `[from, to)`. Without `to` they are the last ones of the span.
    fn add_keys(&mut self, from: &[u8], keys: &[Bytes], to: Option<&Bytes>) {
        // A copy, since the start of a span keeps its request in memory.
        let mut from = Bytes::copy_from_slice(from);
        let revision = self.revision;
        for part in keys.chunks(self.run_keys) {
            let Some(end) = part.last().map(|last| after(last)) else { continue };
            let start = std::mem::replace(&mut from, end.clone());
            self.add(Counted { from: start, to: end, revision, keys: part.len() as u64 });
        }
        if let Some(to) = to.filter(|to| from < **to) {
            self.add(Counted { from, to: Bytes::copy_from_slice(to), revision, keys: 0 });
        }
    }

    /// Drops the first and the last run unless they are full: they depend on the span, and are cheap to count again.
    fn drop_short_ends(&mut self) {
        let is_short = |run: &Counted| run.keys < self.run_keys as u64;
        self.runs.pop_if(|run| is_short(run));
        if self.runs.first().is_some_and(is_short) {
            self.runs.remove(0);
        }
    }
}
