//! What eventual namespaces need only for the data of releases up to 0.5.0, which export files and backups still have.

mod dropped_resets;
pub(super) mod renaming;
