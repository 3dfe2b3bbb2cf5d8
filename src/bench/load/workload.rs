//! The workloads, and the choice of the next operation.
//!
//! Why it exists: writes per second alone do not show the effect of lost writes on applications.
//! Besides the mixes of YCSB there are five classic examples: a counter, a shopping cart, a profile
//! that several users edit, a stock that must not be oversold, and transfers of money. [`super::operations`] executes
//! them in each mode.
//!
//! Promises: the same seed chooses the same operations in the same order, separately for each site.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::locality::Locality;
use crate::distributions::{ZIPF, Zipf, unit};
use crate::mode::Mode;
use tetrarch_runtime::Rng;

/// A workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Workload {
    /// Half reads, half writes.
    YcsbA,
    /// 95 % reads, 5 % writes.
    YcsbB,
    /// Reads only.
    YcsbC,
    /// Reads of the newest keys; 5 % insertions.
    YcsbD,
    /// Half reads, half reads with a write of the same key.
    YcsbF,
    /// Additions of one.
    Counter,
    /// Puts items into carts (80 %), removes some (15 %), reads carts (5 %).
    Cart,
    /// The writers of each site set a separate field of one key.
    Profile,
    /// Sales from a stock that must not go below zero.
    Inventory,
    /// Transfers of one unit between accounts, whose total must stay zero.
    Transfer,
}

/// There is no workload with this name.
#[derive(Debug, thiserror::Error)]
#[error("there is no workload \"{name}\"; choose among {}", Workload::ALL.map(Workload::name).join(", "))]
pub struct UnknownWorkload {
    name: String,
}

impl Workload {
    /// All workloads.
    pub const ALL: [Self; 10] = [
        Self::YcsbA,
        Self::YcsbB,
        Self::YcsbC,
        Self::YcsbD,
        Self::YcsbF,
        Self::Counter,
        Self::Cart,
        Self::Profile,
        Self::Inventory,
        Self::Transfer,
    ];

    /// Returns its name in reports and on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::YcsbA => "ycsb-a",
            Self::YcsbB => "ycsb-b",
            Self::YcsbC => "ycsb-c",
            Self::YcsbD => "ycsb-d",
            Self::YcsbF => "ycsb-f",
            Self::Counter => "counter",
            Self::Cart => "cart",
            Self::Profile => "profile",
            Self::Inventory => "inventory",
            Self::Transfer => "transfer",
        }
    }

    /// Returns the default share of reads.
    pub const fn reads(self) -> f64 {
        match self {
            Self::YcsbA | Self::YcsbF => 0.5,
            Self::YcsbB | Self::YcsbD => 0.95,
            Self::YcsbC => 1.0,
            Self::Cart => 0.05,
            Self::Counter | Self::Profile | Self::Inventory | Self::Transfer => 0.0,
        }
    }

    /// Returns the default number of keys: enough that a few seconds of load do not use only one,
    /// few enough for conflicts.
    pub const fn keys(self) -> u64 {
        match self {
            Self::Cart | Self::Profile => 100,
            Self::Inventory => 20,
            _ => 1_000,
        }
    }

    /// Returns whether it is possible in a mode: a counter cannot contain documents.
    pub const fn fits(self, mode: Mode) -> bool {
        match mode {
            Mode::Linearizable | Mode::LinearizableSession | Mode::Lww | Mode::LwwAck2 => true,
            Mode::LinearizableHome => self.can_divide_keys(),
            Mode::LinearizableCas => !self.is_ycsb() && !matches!(self, Self::Transfer),
            Mode::Mv => {
                !matches!(self, Self::Counter | Self::Profile | Self::Inventory | Self::Transfer)
            }
            Mode::Counter => matches!(self, Self::Counter | Self::Inventory | Self::Transfer),
            Mode::Set => matches!(self, Self::Cart),
            Mode::Map => matches!(self, Self::Profile),
        }
    }

    /// Returns whether its keys can be divided among the sites: not if all sites read the newest ones.
    pub const fn can_divide_keys(self) -> bool {
        !matches!(self, Self::YcsbD)
    }

    /// Returns whether its values are verified one by one.
    pub const fn is_ycsb(self) -> bool {
        matches!(self, Self::YcsbA | Self::YcsbB | Self::YcsbC | Self::YcsbD | Self::YcsbF)
    }

    /// Returns the number of separately written fields of one key.
    pub const fn fields(self) -> u64 {
        if matches!(self, Self::Profile) { PROFILE_FIELDS } else { 1 }
    }
}

/// The number of fields of a profile, each with its own writers.
pub const PROFILE_FIELDS: u64 = 3;

/// The initial stock of each key: so small that most are sold out within seconds. Only the last
/// pieces can be sold twice.
pub const STOCK: i64 = 10;

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Workload {
    type Err = UnknownWorkload;

    fn from_str(name: &str) -> Result<Self, UnknownWorkload> {
        let found = Self::ALL.into_iter().find(|workload| workload.name() == name);
        found.ok_or_else(|| UnknownWorkload { name: name.to_owned() })
    }
}

/// An operation, with the number of its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Op {
    /// Reads.
    Read(u64),
    /// Sets, without reading first.
    Write(u64),
    /// Creates a key.
    Insert(u64),
    /// Reads, and sets.
    Rewrite(u64),
    /// Adds one.
    Add(u64),
    /// Puts a new item into a cart.
    PutIn(u64),
    /// Removes an item from a cart.
    TakeOut(u64),
    /// Sets one field.
    SetField(u64, u64),
    /// Sells one piece, if there is one.
    Sell(u64),
    /// Moves one unit to another account.
    Transfer(u64, u64),
}

impl Op {
    /// Returns the number of its key.
    pub const fn key(self) -> u64 {
        match self {
            Self::Read(key)
            | Self::Write(key)
            | Self::Insert(key)
            | Self::Rewrite(key)
            | Self::Add(key)
            | Self::PutIn(key)
            | Self::TakeOut(key)
            | Self::SetField(key, _)
            | Self::Transfer(key, _)
            | Self::Sell(key) => key,
        }
    }

    /// Returns the name of its kind in reports.
    pub const fn kind(self) -> &'static str {
        match self {
            Self::Read(_) => "read",
            Self::Write(_) => "write",
            Self::Insert(_) => "insert",
            Self::Rewrite(_) => "rmw",
            Self::Add(_) => "add",
            Self::PutIn(_) => "put-in",
            Self::TakeOut(_) => "take-out",
            Self::SetField(..) => "set-field",
            Self::Sell(_) => "sell",
            Self::Transfer(..) => "transfer",
        }
    }
}

/// Chooses random operations.
#[derive(Clone, Debug)]
pub struct OperationPicker {
    workload: Workload,
    reads: f64,
    keys: Zipf,
    /// The present number of keys, of which the last are the newest.
    key_count: Arc<AtomicU64>,
    /// The maximum number of keys.
    max_keys: u64,
    /// If there is one, `keys` gives a key's rank among those of its owner.
    locality: Option<Locality>,
}

impl OperationPicker {
    /// Creates a picker for a workload with this share of reads over these keys; insertions may add
    /// keys up to `max`.
    pub fn new(workload: Workload, reads: f64, keys: Zipf, max: u64) -> Self {
        let key_count = Arc::new(AtomicU64::new(keys.keys()));
        Self { workload, reads, keys, key_count, max_keys: max, locality: None }
    }

    /// Divides the keys among the sites. Each site's part has its own most frequent keys.
    #[must_use]
    pub fn with_locality(self, locality: Locality) -> Self {
        let keys = Zipf::new(self.keys.keys() / locality.sites, ZIPF);
        Self { keys, locality: Some(locality), ..self }
    }

    /// Returns the next operation of a site.
    pub fn next(&self, site: u64, rng: &Rng) -> Op {
        let owner = self.locality.map_or(site, |locality| locality.draw_owner(site, rng));
        let key_at = |rank| self.locality.map_or(rank, |locality| locality.key(owner, rank));
        let rank = self.keys.draw(rng);
        let key = key_at(rank);
        let reads = unit(rng) < self.reads;
        match self.workload {
            Workload::YcsbD if reads => Op::Read(self.newest(key)),
            Workload::YcsbD => self.insert().unwrap_or(Op::Write(key)),
            _ if reads => Op::Read(key),
            Workload::YcsbA | Workload::YcsbB | Workload::YcsbC => Op::Write(key),
            Workload::YcsbF => Op::Rewrite(key),
            Workload::Counter => Op::Add(key),
            // Of 95 operations that change a cart, 80 put an item in.
            Workload::Cart if unit(rng) < 80.0 / 95.0 => Op::PutIn(key),
            Workload::Cart => Op::TakeOut(key),
            Workload::Profile => Op::SetField(key, site.saturating_sub(1) % PROFILE_FIELDS),
            Workload::Inventory => Op::Sell(key),
            Workload::Transfer => {
                let others = self.keys.keys().saturating_sub(1).max(1);
                Op::Transfer(key, key_at((rank + 1 + rng.below(others)) % self.keys.keys()))
            }
        }
    }

    /// Returns the key that is as far from the newest as `rank` is from the first.
    fn newest(&self, rank: u64) -> u64 {
        self.key_count.load(Ordering::Relaxed).saturating_sub(1).saturating_sub(rank)
    }

    fn insert(&self) -> Option<Op> {
        let next = |key_count: u64| (key_count < self.max_keys).then_some(key_count + 1);
        self.key_count.try_update(Ordering::Relaxed, Ordering::Relaxed, next).ok().map(Op::Insert)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::locality::owner_of;

    fn mix(workload: Workload, count: usize) -> Vec<Op> {
        let picker = OperationPicker::new(workload, workload.reads(), Zipf::new(100, ZIPF), 10_000);
        let rng = Rng::seeded(5);
        (0..count).map(|at| picker.next(1 + at as u64 % 3, &rng)).collect()
    }

    #[test]
    fn names_round_trip_and_each_mode_has_a_workload() {
        for workload in Workload::ALL {
            assert_eq!(workload.name().parse::<Workload>().unwrap(), workload);
        }
        "ycsb-z".parse::<Workload>().unwrap_err();
        for mode in Mode::ALL {
            assert!(Workload::ALL.iter().any(|workload| workload.fits(mode)), "{mode}");
        }
    }

    #[test]
    fn each_mix_has_its_shares() {
        let share = |workload, of: fn(&Op) -> bool| {
            let ops = mix(workload, 20_000);
            ops.iter().filter(|op| of(op)).count() / 200
        };
        assert!((48..=52).contains(&share(Workload::YcsbA, |op| matches!(op, Op::Write(_)))));
        assert!((4..=6).contains(&share(Workload::YcsbB, |op| matches!(op, Op::Write(_)))));
        assert_eq!(share(Workload::YcsbC, |op| matches!(op, Op::Read(_))), 100);
        assert!((48..=52).contains(&share(Workload::YcsbF, |op| matches!(op, Op::Rewrite(_)))));
        assert!((78..=82).contains(&share(Workload::Cart, |op| matches!(op, Op::PutIn(_)))));
        assert!((13..=17).contains(&share(Workload::Cart, |op| matches!(op, Op::TakeOut(_)))));
        assert_eq!(share(Workload::Counter, |op| matches!(op, Op::Add(_))), 100);
    }

    #[test]
    fn transfer_stays_among_the_keys_of_one_site() {
        let picker = OperationPicker::new(Workload::Transfer, 0.0, Zipf::new(20, ZIPF), 20)
            .with_locality(Locality { sites: 3, home_share: 0.5 });
        let rng = Rng::seeded(5);
        for _ in 0..1_000 {
            let Op::Transfer(from, to) = picker.next(1, &rng) else { panic!("not a transfer") };
            assert!(from != to && from.max(to) < 20, "{from} {to}");
            assert_eq!(owner_of(from, 3), owner_of(to, 3));
        }
    }

    #[test]
    fn inserted_keys_are_read_most() {
        let ops = mix(Workload::YcsbD, 20_000);
        let inserted = ops.iter().filter(|op| matches!(op, Op::Insert(_))).count();
        assert!((900..1_100).contains(&inserted), "{inserted}");
        let last = ops.iter().rev().find_map(|op| match op {
            Op::Read(key) => Some(*key),
            _ => None,
        });
        assert!(last.unwrap() > 900, "{last:?}");
    }

    #[test]
    fn profile_writers_set_different_fields() {
        let fields: std::collections::BTreeSet<_> = mix(Workload::Profile, 100)
            .into_iter()
            .map(|op| match op {
                Op::SetField(_, field) => field,
                other => panic!("{other:?}"),
            })
            .collect();
        assert_eq!(fields.len() as u64, PROFILE_FIELDS);
    }
}
