//! The Raft groups of a node: log store, network, state machine and proposal queue for openraft.
//!
//! The keys are divided among *groups*, each a Raft cluster of its own. A node has a *replica* of some of them: `group`
//! is one replica, and `groups` finds all. They share one log on disk, so one sync serves many groups. The *system
//! group* stores the *catalog*, which lists the nodes, groups and namespaces. A group's state is a sorted map of
//! *rows*. A *checkpoint* is a durable copy of them, and serves as Raft's snapshot.
//!
//! **The write path.** A *command* is an encoded write, and a *proposal* is a command on its way into the leader's log.
//!
//! 1. `groups` admits it. It waits while a consistent read of many groups holds back writes (`write_hold`). It is
//!    refused if the disks are full, or if a node of an older release could not read it (`format_gate`).
//! 2. `proposal_queue` submits it to openraft, in a batch with those that have arrived meanwhile. Until then a failure
//!    means that it was not applied. From then on, a timeout leaves the outcome unknown.
//! 3. `log_store` appends the entry here, while `network` and `append_stream` send it to the followers. `codec` and
//!    `wire` define its bytes. It is *committed* once a majority has synced it.
//! 4. `state_machine` applies it to the rows on every replica, and the leader replies. Applying does not wait for a
//!    sync: after a crash, the log is applied again from the last checkpoint.
//!
//! **The read path.** A linearizable read writes no entry. The leader notes the *read index*, which covers every write
//! that a client may have seen. It then asks a majority whether it still leads, since it could have been replaced
//! without noticing. Once a replica has applied the read index, the read has passed the *barrier* and may use that
//! replica's rows (`group::reads`). No clock is involved.
//!
//! **Pacing** delays some work so that the rest is cheaper or faster. Safety never depends on it. A node that is short
//! of CPU waits for larger batches (`batch_pace`, and `renewal_pace` for the renewals of leases). `batch_limit` bounds
//! the bytes of a batch, so that leases and locks can overtake bulk data. `catch_up` and `copy_pace` limit the
//! bandwidth for checkpoints and for new replicas, so that they do not slow down the clients.
//!
//! **Offline use.** `offline` reads the replicas of a stopped node without starting Raft, and applies their logs with
//! the same state machine. Disaster recovery uses it to form a new cluster after a majority is lost. A running node
//! whose checkpoint is damaged needs less: it keeps its log and its vote, and fetches another replica's checkpoint
//! (`rebuild`). So does one whose disk has no space for a checkpoint beside the old one (`receive`).

mod append_stream;
mod apply_entry;
mod batch_end;
mod batch_limit;
mod batch_pace;
pub mod campaign_gate;
mod catch_up;
pub mod check_quorum;
mod checkpoint_builder;
pub mod codec;
pub mod copy_pace;
mod deletion;
pub mod followers;
mod format_gate;
pub mod group;
pub mod groups;
mod heartbeats;
pub mod incoming;
mod limits;
pub mod log_store;
pub mod network;
mod offers;
pub mod offline;
pub mod proposal_queue;
pub mod rebuild;
pub(crate) mod receive;
mod renewal_pace;
pub mod request_counters;
mod rows;
pub(crate) mod stalled_writes;
pub mod state_machine;
pub mod status;
pub(crate) mod stopped;
mod txn_activity;
pub mod types;
pub mod wire;
pub mod work_meter;
pub mod write_hold;
