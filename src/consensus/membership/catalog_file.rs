//! The file `catalog`: a copy of the catalog, which may be newer than this node's replica of the system group.
//!
//! Promises: a node starts with the newer of the two. A damaged file stops the start, since the node would otherwise
//! go back to an older catalog. A file that an earlier identity of the directory has left is ignored.

use bytes::Bytes;

use super::checked_file;
use tetrarch_model::Incarnation;
use tetrarch_placement::Catalog;
use tetrarch_storage::{Disk, StorageError};

use super::catalog_copies::limits::CATALOG_COPY_BYTES_MAX;

/// The name of the file.
pub const FILE: &str = "catalog";

/// Returns the newer one of the file's catalog and that of the system group.
///
/// # Errors
///
/// When the file cannot be read, or is damaged.
pub fn newest(
    disk: &dyn Disk,
    incarnation: Incarnation,
    applied: Option<Catalog>,
) -> Result<Option<Catalog>, StorageError> {
    let Some(bytes) = checked_file::read_up_to(disk, FILE, CATALOG_COPY_BYTES_MAX)? else {
        return Ok(applied);
    };
    let damaged = |reason| StorageError::Corrupt { path: FILE.into(), offset: 0, reason };
    let (owner, encoded): (Incarnation, Bytes) =
        checked_file::decode(FILE, &bytes).map_err(|error| damaged(error.to_string()))?;
    if owner != incarnation {
        return Ok(applied);
    }
    let copy = Catalog::decode(&encoded).map_err(|error| damaged(error.to_string()))?;
    Ok(applied.filter(|applied| applied.epoch >= copy.epoch).or(Some(copy)))
}

/// Replaces the file durably.
pub(super) fn write(
    disk: &dyn Disk,
    incarnation: Incarnation,
    catalog: &Catalog,
) -> Result<(), StorageError> {
    checked_file::write(disk, FILE, &(incarnation, catalog.encode()))
}

#[cfg(test)]
mod tests {
    use tetrarch_model::{ClusterId, NodeId};
    use tetrarch_placement::{CATALOG_FORMAT, CatalogCommand};
    use tetrarch_storage::disk::SimDisk;

    use super::*;

    fn catalog_at(epoch: u64) -> Catalog {
        let mut catalog = Catalog::unfounded();
        catalog.apply(&CatalogCommand::FoundInFormat {
            format: CATALOG_FORMAT,
            cluster: ClusterId(1),
            nodes: vec![(NodeId(1), "h:1".to_owned(), Incarnation(7))],
            groups: 1,
            replicas: 1,
        });
        catalog.epoch = epoch;
        catalog
    }

    #[test]
    fn node_starts_with_the_newer_catalog_of_its_own_directory() {
        let disk = SimDisk::new();
        let first_epoch = |incarnation, applied: Option<u64>| {
            let first = newest(&disk, Incarnation(incarnation), applied.map(catalog_at));
            first.map(|catalog| catalog.map(|catalog| catalog.epoch))
        };
        assert_eq!(first_epoch(7, Some(3)).unwrap(), Some(3));
        write(&disk, Incarnation(7), &catalog_at(5)).unwrap();
        assert_eq!(first_epoch(7, None).unwrap(), Some(5));
        assert_eq!(first_epoch(7, Some(3)).unwrap(), Some(5));
        assert_eq!(first_epoch(7, Some(6)).unwrap(), Some(6));
        assert_eq!(first_epoch(8, Some(3)).unwrap(), Some(3));
        checked_file::write(&disk, FILE, &()).unwrap();
        assert!(matches!(first_epoch(7, Some(3)), Err(StorageError::Corrupt { .. })));
    }
}
