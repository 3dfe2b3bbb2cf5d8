//! What is needed only for the backups and restore points that releases up to 0.5.0 have made.

pub(crate) mod members;
pub(crate) mod unrecorded;
