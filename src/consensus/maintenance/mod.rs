//! Maintenance of the groups by their leaders: ends expired leases, removes old idempotency
//! records, purges deleted namespaces.
//!
//! One task per node checks every group here ten times a second, at almost no cost for a group that
//! needs nothing. It proposes [`Maintenance`] entries; the state machine checks indexes and knows
//! no time.
//!
//! **No lease ends early.** Let a client's renewal be sent at `s` and applied here, at the leader,
//! at `a >= s`. The driver reads its clock after it has seen the renewal, so at `n1 >= a`, and ends
//! the lease at `n2`, when its time has advanced by the ttl. Its time
//! ([`PauseAwareClock`](pause_aware_clock::PauseAwareClock)) never runs faster than the monotonic
//! clock, so `n2 - s >= n2 - n1 >= ttl`. No wall clock is read, so a jump of one has no effect.
//! These cases remain:
//! * *A renewal that is in flight at `n2`.* The proposal to end the lease names the renewal on
//!   which it is based. Entries have one order, and a proposal that follows a newer renewal has no
//!   effect.
//! * *Another leader.* The new leader continues the clock from the newest reading in the log, and
//!   adds only time that has passed since it applied that reading ([`lease_timer`]). It counts a
//!   lease from a mark that was set after the renewal, or else from the moment at which it sees the
//!   renewal. The old leader's proposals can no longer be committed.
//!   A node that leads in two terms counts as two leaders, even if it did not notice
//!   the time between them.
//! * *A node that was paused* and still leads: its clock advanced, and renewals that were sent in
//!   time are unread in its sockets. A late check ends no lease, and the next
//!   check comes one interval later, after the sockets were read.
//! * *Clocks that run at different rates*: the rates are assumed to be equal, as everywhere in this
//!   package.
//!
//! A key with a TTL counts from the same `n1`, which the leader writes into the
//! [TTL index](tetrarch_model::ttl_index) together with a reading; [`ttl_sweep`] finds it there.
//!
//! **Every lease that is not renewed ends**, unless the group has no leader: each leader continues
//! the recorded time, a proposal that failed is repeated, and the driver's time always advances.
//!
//! **The data of a deleted namespace is removed for good**: first the group's minimum epoch is
//! raised, so that no request routed by an older catalog can write to the namespace, then its rows
//! are removed in batches; see `namespace_purge`. A crash at any point loses only state in memory:
//! the next leader reads the epoch and the rows and continues.

pub mod driver;
pub mod entry_age;
mod expiry_window;
pub(crate) mod group_stats;
pub mod group_tasks;
pub(crate) mod history_retention;
pub mod lease_checkpoints;
pub mod lease_deadlines;
pub mod lease_table;
pub mod lease_timer;
pub mod limits;
pub mod log_gc;
pub mod namespace_purge;
pub mod pause_aware_clock;
pub mod remote_leases;
mod ttl_overtaking;
pub mod ttl_sweep;
pub mod ttl_throttle;
pub mod usage_reports;

pub use driver::run;
pub use remote_leases::{LeaseOwner, LeaseOwnerUnavailable, RemoteLeaseOwners};

#[cfg(doc)]
use tetrarch_model::Maintenance;
