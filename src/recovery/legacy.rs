//! What a recovery does differently for the directory of a cluster whose catalog is older than format 4.
//!
//! A node finalizes such a cluster before it serves, but `inspect` and `recover` read the directory as it was left.

use tetrarch_placement::Catalog;
use tetrarch_placement::legacy::LegacyFeature;

/// Returns whether idempotency records keep their outcome when a resharding copies them.
pub(super) fn copies_outcomes(catalog: &Catalog) -> bool {
    catalog.had(LegacyFeature::RecordsV3)
}

/// Returns whether a resharding copies TTLs into the TTL index.
pub(super) fn has_ttl_index(catalog: &Catalog) -> bool {
    catalog.had(LegacyFeature::TtlIndex)
}

/// Returns whether namespaces may get short floors. Otherwise release 0.3.0 may have restored or recovered them since
/// the directory was written, with a floor of the other kind.
pub(super) fn allows_short_floors(catalog: &Catalog) -> bool {
    catalog.had(LegacyFeature::ShortFloors)
}
