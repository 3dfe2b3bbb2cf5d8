//! Which nodes belong to the cluster, and which groups have a replica on this node.

pub mod bootstrap;
pub(crate) mod catalog_copies;
pub mod catalog_file;
pub(crate) mod catalog_proposal;
pub(crate) mod checked_file;
pub mod finalization;
pub(crate) mod first_catalog;
pub mod gate;
pub mod identity;
pub mod leader_balancer;
pub mod learners;
pub mod local_replicas;
pub mod member_list;
pub mod node_report;
mod observations;
pub mod own_cluster;
pub mod peer_verifier;
pub mod placement_driver;
pub mod placement_view;
pub mod protection;
mod refusal_code;
pub mod replica_change;
pub mod rollback_detector;
mod seeding;
pub mod starts;
