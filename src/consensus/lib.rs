//! The linearizable consensus module: replicates commands through Raft groups. The only package
//! that uses openraft.
//!
//! A command passes through these steps: `raft::proposal_queue` batches the proposals, openraft
//! appends them through `raft::log_store` while `raft::network` sends them to the followers, and
//! the shared log flushes once for all groups. A command is committed when a quorum has flushed it;
//! `raft::state_machine` then applies it and returns the reply. A linearizable read passes a
//! barrier in `reads` first. With `follower_commit`, a distant follower answers the writes that it has forwarded.
//!
//! The other modules: `membership::bootstrap` and `membership::peer_verifier` decide whether this
//! node may take part in the cluster, `membership::local_replicas` which groups run here,
//! `membership::leader_balancer` which node should lead them, and `membership::replica_moves` moves
//! replicas between nodes. `maintenance` is the background work of a leader: it ends leases,
//! deletes old idempotency records, purges deleted namespaces and truncates the log. `quiesce`
//! stops the heartbeats of idle groups. `takeover` replaces the leaders of a lost node. `resharding` splits and
//! merges groups. `divergence` finds replicas that differ. `fitness` finds sick nodes, and `detour` goes around a
//! broken link.
//!
//! Promises: no acknowledged write is lost while a majority of each group keeps its disks; a failed
//! flush stops the node. Relies on: `storage` for durable logs and state, `peer` for the transport,
//! `model` and `placement` for deterministic commands. It does not know HTTP, the names of
//! namespaces or the eventual module.

pub mod background;
pub mod compat;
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
pub use raft::proposal_queue::Proposed;
pub use raft::status::{GroupStatus, Role, VoterSets};
pub use raft::types::CommandBytes;
pub use reads::follower_vote::FollowerVote;
pub use reads::newest_commits::ConfirmedCommit;
