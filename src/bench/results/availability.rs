//! What a site served during a fault, and its longest outage, computed from the seconds of a run.
//!
//! A site *serves* a request if the request succeeds in time: within a second of its intended start. An *outage* is a
//! sequence of whole seconds in which the site got requests of one kind, and served none.
//!
//! Promises: a request that can succeed in time after the fault does not count as one during the fault. A time without
//! requests is no outage, and reads do not hide an outage of writes.

use std::iter::Sum;

use super::{Run, Second, SecondAtSite};
use crate::stats::ratio;

/// A kind of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requests {
    /// Reads and writes.
    All,
    /// Reads.
    Reads,
    /// Everything but reads.
    Writes,
}

impl Requests {
    /// Returns its name in reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::All => "requests",
            Self::Reads => "reads",
            Self::Writes => "writes",
        }
    }

    fn count(self, second: &SecondAtSite) -> Served {
        match self {
            Self::All => Served { in_time: second.in_time, wanted: second.wanted },
            Self::Reads => Served { in_time: second.reads_in_time, wanted: second.reads },
            Self::Writes => Served {
                in_time: second.in_time.saturating_sub(second.reads_in_time),
                wanted: second.wanted.saturating_sub(second.reads),
            },
        }
    }
}

/// How many requests were served, and of how many.
#[derive(Clone, Copy, Default)]
struct Served {
    in_time: u64,
    wanted: u64,
}

impl Sum for Served {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(Self::default(), |sum, part| Self {
            in_time: sum.in_time.saturating_add(part.in_time),
            wanted: sum.wanted.saturating_add(part.wanted),
        })
    }
}

impl Run {
    /// Returns the share of their requests that these sites served during the fault; `None` if they got none.
    pub fn served_during_fault(&self, sites: &[u64], requests: Requests) -> Option<f64> {
        let (from, to) = self.fault_active_s.or(self.fault_s)?;
        let last_start = to - self.availability.within_ms / 1_000.0;
        let is_inside = |second: &&Second| {
            let begin = ratio(second.t, 1);
            begin >= from && begin + 1.0 <= last_start
        };
        let seconds = self.per_second.iter().filter(is_inside);
        let at_sites =
            seconds.flat_map(|second| sites.iter().filter_map(|site| second.sites.get(site)));
        let Served { in_time, wanted } = at_sites.map(|second| requests.count(second)).sum();
        (wanted > 0).then(|| ratio(in_time, wanted))
    }

    /// Returns the seconds of a site's longest outage in the whole run; 0 if it had none.
    pub fn longest_outage_s(&self, site: u64, requests: Requests) -> u64 {
        let mut longest = 0;
        let mut outage_begin = None;
        for second in &self.per_second {
            let served = second.sites.get(&site).map(|at| requests.count(at)).unwrap_or_default();
            if served.in_time > 0 {
                outage_begin = None;
            } else if served.wanted > 0 {
                let begin = *outage_begin.get_or_insert(second.t);
                longest = longest.max(second.t.saturating_sub(begin) + 1);
            }
        }
        longest
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::Availability;

    /// Returns a run with a fault from second 1 to 6. Each letter is a second of site 1, which serves `a`ll requests,
    /// only `r`eads or `n`one, or gets none (`-`).
    fn run(seconds: &str) -> Run {
        let counts = |letter| {
            let all = SecondAtSite { wanted: 4, reads: 2, ..SecondAtSite::default() };
            match letter {
                'a' => SecondAtSite { in_time: 4, reads_in_time: 2, ..all },
                'r' => SecondAtSite { in_time: 2, reads_in_time: 2, ..all },
                'n' => all,
                _ => SecondAtSite::default(),
            }
        };
        let second = |(t, letter)| Second { t, sites: [(1, counts(letter))].into() };
        Run {
            fault_active_s: Some((1.002, 6.001)),
            per_second: (0..).zip(seconds.chars()).map(second).collect(),
            availability: Availability { within_ms: 1_000.0, ..Availability::default() },
            ..Run::default()
        }
    }

    #[test]
    fn requests_answered_after_the_fault_are_not_served_during_it() {
        let served = |seconds, requests| run(seconds).served_during_fault(&[1], requests);
        assert_eq!(served("aannnaa", Requests::All), Some(0.0));
        assert_eq!(served("arrrraa", Requests::All), Some(0.5));
        assert_eq!(served("arrrraa", Requests::Reads), Some(1.0));
        assert_eq!(served("arrrraa", Requests::Writes), Some(0.0));
        assert_eq!(served("aa---aa", Requests::All), None);
    }

    #[test]
    fn outage_is_a_time_in_which_requests_of_a_kind_go_unserved() {
        let outages = |seconds| {
            [Requests::Reads, Requests::Writes].map(|kind| run(seconds).longest_outage_s(1, kind))
        };
        assert_eq!(outages("aa---aa"), [0, 0]);
        assert_eq!(outages("arrrrra"), [0, 5]);
        assert_eq!(outages("nan-n-a"), [3, 3]);
    }
}
