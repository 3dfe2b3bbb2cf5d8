//! The [floor](tetrarch_model::floor) that a restore gives to its namespaces.

use tetrarch_model::floor::{FLOOR_MAX, floor_above};

use super::Service;
use super::error::{ErrorKind, ServiceError};

impl Service {
    /// Returns the floor of a restore that begins now. `above` is the highest revision or fencing token that
    /// its backups know of.
    ///
    /// # Errors
    ///
    /// `Invalid` if the numbers above it would not stay below 2^53.
    pub fn revision_floor(&self, above: u64) -> Result<u64, ServiceError> {
        floor_above(above, self.env().clock.wall_ms()).ok_or_else(|| {
            let reason = format!(
                "the backup has revisions up to {above}, and those of a restore cannot begin above \
                 {FLOOR_MAX}: restore an earlier backup"
            );
            ErrorKind::Invalid { reason }.into()
        })
    }
}
