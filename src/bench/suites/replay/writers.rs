//! Finds the unconditional puts of a trace that may be computed from a read, and who wrote their keys.
//!
//! Why it exists: such a put overwrites what another writer has written since the read. A trace has
//! no values, and a client may read on one connection and write on another. So reads and puts are
//! matched by key and time.
//!
//! Promises: several connections count as several writers only with further evidence.

use std::collections::BTreeMap;

use super::origins::SiteSource;
use super::requests::{Kind, Request};

/// A put is matched with a read of its key that began at most so many microseconds earlier.
const MATCH_WITHIN_US: u64 = 1_000_000;

/// A key is updated by read-modify-write if this percentage of its puts has a read of its own.
const MATCHED_PERCENT: usize = 90;

/// The numbers of unconditional puts that follow a read of their key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PutsAfterReads {
    /// The read-modify-writes of keys with several writers.
    pub several_writers: usize,
    /// The read-modify-writes of keys whose writers cannot be counted.
    pub unknown_writers: usize,
    /// The puts of keys with one writer.
    pub one_writer: usize,
    /// The other puts, of keys that may have several writers. They do not regularly follow a read.
    pub irregular: usize,
}

impl PutsAfterReads {
    /// Returns the number of those that may overwrite an update of another writer.
    pub const fn at_risk(&self) -> usize {
        self.several_writers + self.unknown_writers + self.irregular
    }

    /// Counts them in requests that are sorted by time. The read-modify-writes of keys that may have
    /// several writers become [`Kind::Rewrite`], so that a replay measures their losses.
    pub(super) fn mark(requests: &mut [Request], source: SiteSource) -> Self {
        let mut by_key: BTreeMap<u64, Vec<&mut Request>> = BTreeMap::new();
        for request in requests {
            by_key.entry(request.key).or_default().push(request);
        }
        let mut counts = Self::default();
        for requests_of_key in by_key.values_mut() {
            counts.mark_key(requests_of_key, source);
        }
        counts
    }

    fn mark_key(&mut self, requests: &mut [&mut Request], source: SiteSource) {
        let puts = match_puts(requests);
        let is_regular = 100 * puts.matched >= MATCHED_PERCENT * puts.all;
        match count_writers(requests, source, puts.has_race) {
            Writers::One => self.one_writer += puts.after_any_read,
            Writers::Several | Writers::Unknown if !is_regular => {
                self.irregular += puts.after_any_read;
            }
            Writers::Several => {
                self.several_writers += puts.all;
                mark_as_rewrites(requests);
            }
            Writers::Unknown => {
                self.unknown_writers += puts.all;
                mark_as_rewrites(requests);
            }
        }
    }
}

fn mark_as_rewrites(requests: &mut [&mut Request]) {
    for put in requests.iter_mut().filter(|request| request.kind == Kind::Put) {
        put.kind = Kind::Rewrite;
    }
}

/// The unconditional puts of one key.
#[derive(Default)]
struct Puts {
    all: usize,
    after_any_read: usize,
    /// Those that have a recent read of their own.
    matched: usize,
    /// Whether another writer's put came between a put and its read.
    has_race: bool,
}

fn match_puts(requests: &[&mut Request]) -> Puts {
    let mut puts = Puts::default();
    let mut was_read = false;
    let mut unmatched_reads: Vec<&Request> = Vec::new();
    let mut last_put: Option<&Request> = None;
    for request in requests {
        if request.kind == Kind::Read {
            was_read = true;
            unmatched_reads.push(request);
        } else if request.kind == Kind::Put {
            let is_recent = |read: &&Request| request.at_us - read.at_us <= MATCH_WITHIN_US;
            let read = unmatched_reads.pop().filter(is_recent);
            puts.all += 1;
            puts.after_any_read += usize::from(was_read);
            puts.matched += usize::from(read.is_some());
            puts.has_race |=
                read.zip(last_put).is_some_and(|(read, other)| is_race(read, other, request));
            last_put = Some(request);
        }
    }
    puts
}

/// Returns whether `other` came between `read` and `put`, and may be of another writer. It is not if
/// one connection has sent both puts, and the read is a bystander's.
const fn is_race(read: &Request, other: &Request, put: &Request) -> bool {
    read.at_us < other.at_us
        && (other.connection != put.connection || read.connection == put.connection)
}

enum Writers {
    One,
    Several,
    Unknown,
}

fn count_writers(requests: &[&mut Request], source: SiteSource, has_race: bool) -> Writers {
    let mut writes = requests.iter().filter(|request| request.kind != Kind::Read);
    let Some(first) = writes.next() else { return Writers::One };
    let is_elsewhere = |write: &Request| {
        write.host != first.host || (source == SiteSource::Nodes && write.node != first.node)
    };
    if has_race || writes.clone().any(|write| is_elsewhere(write)) {
        Writers::Several
    } else if writes.all(|write| write.connection == first.connection) {
        Writers::One
    } else {
        Writers::Unknown
    }
}
