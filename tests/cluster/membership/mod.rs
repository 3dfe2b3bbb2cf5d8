//! Changes of the nodes and groups of a cluster.

mod drain;
mod founders;
pub(crate) mod grow;
mod join;
pub(crate) mod replace;
pub(crate) mod resharding;
