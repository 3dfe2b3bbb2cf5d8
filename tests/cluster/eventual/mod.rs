//! Eventual namespaces: within a cluster, between two clusters, and the switch of their mode.

pub(crate) mod bridge;
mod convergence;
mod switching;
