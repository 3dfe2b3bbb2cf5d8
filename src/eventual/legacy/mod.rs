//! What shards need only for the data that releases up to 0.3.0 have written.

pub(crate) mod export_naming;
pub(crate) mod loss_repair;
