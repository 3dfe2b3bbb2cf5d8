//! The Raft groups of a node: log store, network, state machine and proposal queue for openraft.

mod append_stream;
mod batch_end;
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
pub mod log_store;
pub mod network;
pub mod offline;
pub mod proposal_queue;
pub mod rebuild;
mod request_counters;
mod rows;
pub mod state_machine;
pub mod status;
pub(crate) mod stopped;
pub mod types;
pub mod wire;
pub mod write_hold;
