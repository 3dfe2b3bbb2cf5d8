//! Leases and locks.

mod etcd_names;
pub mod etcd_rights;
pub(crate) mod lease;
pub mod lease_access;
pub(crate) mod lease_keys;
pub(crate) mod list;
pub(crate) mod lock;
pub(crate) mod silent_groups;
mod switched_ttls;
pub(crate) mod waiter;
