//! What applications use: keys, namespaces, transactions, watches, leases and locks.

mod any_node;
mod increments;
mod leases;
mod lists;
mod locks;
mod namespaces;
pub(crate) mod transactions;
mod ttls;
mod watchers;
