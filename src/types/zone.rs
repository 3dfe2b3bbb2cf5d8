//! Compares zones, which say where nodes are.
//!
//! A zone is written from its widest part to its narrowest: `eu/a/rack-2`. Its first part is its *region*. Of two
//! nodes, the *nearer* one is that whose zone shares more leading parts with one's own. Every choice of a near node,
//! in the server and in the client, ranks by [`nearness`].

/// Returns how many leading parts two zones share. It is 0 across regions, and for a node without a zone.
pub fn nearness(zone: &str, other: &str) -> usize {
    let pairs = zone.split('/').zip(other.split('/'));
    pairs.take_while(|(part, other_part)| part == other_part && !part.is_empty()).count()
}

/// Returns the first `parts` parts of a zone, or all if it has fewer.
pub fn leading_parts(zone: &str, parts: usize) -> &str {
    let Some(last) = parts.checked_sub(1) else { return "" };
    let end = zone.match_indices('/').nth(last).map_or(zone.len(), |(at, _)| at);
    zone.get(..end).unwrap_or(zone)
}

/// Returns the first part of a zone; empty for a node without a zone.
pub fn region(zone: &str) -> &str {
    leading_parts(zone, 1)
}

/// Returns whether a zone is another one or lies in it.
pub fn is_in_zone(zone: &str, outer: &str) -> bool {
    zone.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearness_counts_whole_leading_parts() {
        let cases = [
            ("eu/a", "eu/a", 2),
            ("eu/a", "eu/b", 1),
            ("eu", "eu/b", 1),
            ("eu/a/1", "eu/a/2", 2),
            ("eu/a/1", "eu/b/1", 1),
            ("eu/a", "us/a", 0),
            ("eu/a", "europe/a", 0),
            ("eu/a", "eu/ab", 1),
            ("", "eu", 0),
            ("", "", 0),
        ];
        for (zone, other, expected) in cases {
            assert_eq!(nearness(zone, other), expected, "{zone} and {other}");
            assert_eq!(nearness(other, zone), expected, "{other} and {zone}");
        }
    }

    #[test]
    fn leading_parts_end_at_a_slash() {
        let prefixes = [0, 1, 2, 3].map(|parts| leading_parts("eu/a", parts));
        assert_eq!(prefixes, ["", "eu", "eu/a", "eu/a"]);
        assert_eq!((region("eu/a/1"), region("")), ("eu", ""));
    }

    #[test]
    fn zones_contain_each_other_by_whole_parts() {
        assert!(is_in_zone("north/1", "north") && is_in_zone("north", "north"));
        assert!(!is_in_zone("northwest", "north") && !is_in_zone("north", "north/1"));
    }
}
