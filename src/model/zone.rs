//! The names of zones, which say where nodes are.
//!
//! A zone is written from its widest part to its narrowest: `region/rack`. The settings of a node
//! and the catalog use the same rules.

use crate::limits::ZONE_BYTES_MAX;

pub use tetrarch_types::zone::{is_in_zone, leading_parts, nearness, region};

/// The word in the place of a leader zone that stands for the zone from which most writes of a group
/// come.
pub const WRITERS: &str = "writers";

/// The word in the place of a leader zone that stands for any zone.
pub const ANY: &str = "any";

/// Checks the zone of a node; the error says what to change. An empty one is valid.
pub fn check_node_zone(zone: &str) -> Result<(), String> {
    if [WRITERS, ANY].contains(&zone) {
        return Err(format!(
            "`{zone}` has another meaning as the zone of leaders: choose another name"
        ));
    }
    check_zone(zone)
}

/// Checks the form of a zone; the error says what to change.
pub fn check_zone(zone: &str) -> Result<(), String> {
    let is_name = |part: &str| {
        !part.is_empty() && part.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b))
    };
    if zone.is_empty() || (zone.len() <= ZONE_BYTES_MAX && zone.split('/').all(is_name)) {
        return Ok(());
    }
    Err(format!(
        "a zone is made of letters, digits, `.`, `_` and `-`, with `/` between its parts, such as \
         `north/rack-2`, and has at most {ZONE_BYTES_MAX} bytes"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zones_are_names_with_slashes_between_them() {
        for good in ["", "north", "north/rack-2", "eu.west_1/b/c"] {
            assert_eq!(check_zone(good), Ok(()), "{good}");
        }
        for bad in ["/", "north/", "/north", "a//b", "a b", "ä", &"z".repeat(ZONE_BYTES_MAX + 1)] {
            assert!(check_zone(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn reserved_zone_names_are_refused() {
        assert!(check_node_zone("writers").is_err() && check_node_zone("any").is_err());
        assert_eq!(check_node_zone("any/rack-1"), Ok(()));
    }
}
