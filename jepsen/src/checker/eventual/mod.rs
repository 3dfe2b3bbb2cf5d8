//! The checkers of eventual namespaces.
//!
//! They do not check an order, but the final state: all replicas are equal, and every acknowledged
//! write is accounted for. Each checker uses only the history: what clients had read, what each
//! node acknowledged, and what every node reports at the end.

mod ack_ttl;
mod availability;
mod causality;
mod convergence;
mod deletions;
mod fates;
mod loss_model;
mod lost_disks;
mod merging;
mod partition_latency;
mod phantom_values;
mod version_vector;

pub use ack_ttl::AckTtlChecker;
pub use availability::Availability;
pub use convergence::Agreement;
pub use deletions::Deletions;
pub use fates::FateChecker;
pub use merging::Merging;
pub use phantom_values::Written;
