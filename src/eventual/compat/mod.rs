//! Code that exists only for older releases: their nodes, their data or their behaviour.

pub(crate) mod export_naming;
pub(crate) mod loss_repair;
