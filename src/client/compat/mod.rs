//! Code that exists only for older releases: their nodes, their data or their behaviour.

pub(crate) mod lock_names;
