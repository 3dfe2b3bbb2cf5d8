//! Linearizable reads, reads of bounded staleness, and reads of earlier versions.

pub mod check_leader;
pub mod commit_reports;
pub(crate) mod confirmations;
pub mod follower_vote;
pub(crate) mod history;
pub mod history_holds;
pub mod newest_commits;
pub mod read_barrier;
pub mod staleness;
pub mod vote_tracker;
