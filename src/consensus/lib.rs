//! The linearizable consensus module: replicates commands through Raft groups. The only package
//! that uses openraft.
//!
//! Start with [`raft`], which defines the words and follows a write and a read. The other modules:
//!
//! | module | job |
//! |---|---|
//! | `reads` | confirms a leader for linearizable reads; reads of bounded staleness and of the history |
//! | `follower_commit` | lets a distant follower answer the writes that it has forwarded |
//! | `membership` | decides whether this node may take part, which replicas it has, and which node should lead |
//! | `maintenance` | background work: ends leases, deletes expired and unused rows, and purges the log |
//! | `quiesce` | stops the heartbeats of idle groups |
//! | `takeover` | replaces the leaders of a lost node without waiting for an election timeout |
//! | `fitness`, `detour` | find sick nodes, and go around a broken link |
//! | `resharding` | splits and merges groups |
//! | `divergence` | finds replicas that differ |
//! | `disk_space` | keeps a leader from filling the disks of its followers |
//! | `rpc_channels`, `rpc_server` | define and answer the calls between nodes |
//!
//! Promises: no acknowledged write is lost while a majority of each group keeps its disks; a failed
//! flush stops the node. Relies on: `storage` for durable logs and state, `peer` for the transport,
//! `model` and `placement` for deterministic commands. It does not know HTTP, the names of
//! namespaces or the eventual module.

pub mod background;
mod detour;
mod disk_space;
pub mod divergence;
pub mod error;
pub mod fitness;
mod follower_commit;
mod group_collector;
pub mod limits;
pub mod maintenance;
pub mod membership;
pub mod metrics;
pub mod quiesce;
pub mod raft;
pub mod reads;
pub mod refusals;
pub mod resharding;
mod rpc_channels;
pub mod rpc_server;
pub mod sent_commit;
pub mod takeover;
#[cfg(test)]
mod testing;
pub mod wanted_commit;

pub use detour::Detours;
pub use error::{ProposeError, ReadError};
pub use follower_commit::Ticket;
pub use follower_commit::replies::LocalReply;
pub use group_collector::GroupCollector;
pub use maintenance::lease_table::{LeaseChanges, LeaseTable};
pub use membership::finalization::PendingUpgrade;
pub use membership::node_report::SelfDescription;
pub use membership::placement_view::PlacementReport;
pub use raft::groups::{Groups, GroupsConfig};
pub use raft::incoming::AwaitedCopy;
pub use raft::proposal_queue::Proposed;
pub use raft::status::{GroupStatus, Role, VoterSets};
pub use raft::types::CommandBytes;
pub use reads::follower_vote::FollowerVote;
pub use reads::newest_commits::ConfirmedCommit;
