//! The parts of etcd's API that run at a replica, or that native requests must respect.

pub(crate) mod count_cache;
pub mod deletions;
pub mod replica;
