//! What eventual namespaces need only for the data of older releases, which export files and backups still have.

mod dropped_resets;
pub(super) mod renaming;
