//! What catalogs below [`SERVING_FORMAT_MIN`](crate::SERVING_FORMAT_MIN) lacked, as far as it still matters.
//!
//! No node serves with such a catalog. But the log of the system group can begin in any format, and each of its entries
//! must be applied as the release that wrote it did. `inspect` and `recover` read such directories too, and a node that
//! waits for the upgrade writes only what the old release can read. No other code asks for these features.

use super::catalog::Catalog;

/// Something that came with one of the formats 3 to 6. Format 2 added [`Catalog::placement`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LegacyFeature {
    /// The epochs at which users were created.
    CheckedRights,
    /// Removals that can be cancelled or give up writes, and links that a replacement inherits.
    Departures,
    /// Nodes that join with their zone and role.
    JoinWithRole,
    /// The built-in roles `backup` and `monitor`.
    BuiltInRoles,
    /// The times of gaps in the change history, histories above a day, and control records.
    KeyHistory,
    /// A reserve beyond the limit of namespaces.
    NamespaceReserve,
    /// Names of data directories that are unique to an eventual namespace.
    OwnMembers,
    /// Idempotency records that keep their outcome in a resharding.
    RecordsV3,
    /// Floors of at most 14 digits in the layout `etcd`.
    ShortFloors,
    /// The TTL index.
    TtlIndex,
    /// Another preferred leader for a retired group.
    Drain,
    /// The time of a namespace's creation, and the indexes at which its history begins.
    VersionDetails,
    /// Ids of versions that name their history, and a fence before recording stops.
    HistoryGenerations,
    /// Quotas of eventual namespaces.
    SharedQuotas,
}

impl LegacyFeature {
    /// Returns the first format of the catalog that had the feature.
    pub const fn min_format(self) -> u64 {
        match self {
            Self::CheckedRights | Self::Departures | Self::JoinWithRole => 3,
            Self::BuiltInRoles
            | Self::KeyHistory
            | Self::NamespaceReserve
            | Self::OwnMembers
            | Self::RecordsV3
            | Self::ShortFloors
            | Self::TtlIndex => 4,
            Self::Drain | Self::VersionDetails => 5,
            Self::HistoryGenerations | Self::SharedQuotas => 6,
        }
    }
}

impl Catalog {
    /// Returns whether the format of this catalog has a feature.
    pub fn had(&self, feature: LegacyFeature) -> bool {
        self.format() >= feature.min_format()
    }
}
