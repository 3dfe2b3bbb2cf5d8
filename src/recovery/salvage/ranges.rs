//! Sets of row keys, as lists of ranges.

use std::ops::Range;

use bytes::Bytes;

/// A range of row keys.
pub(crate) type KeyRange = Range<Bytes>;

/// Returns the smallest key behind a key.
pub(crate) fn after(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// Returns the range of all rows of a kind.
pub(crate) fn of_kind(kind: u8) -> KeyRange {
    let (from, to) = tetrarch_model::rows::kind_rows(kind);
    from..to
}

/// Returns the parts of the ranges that are within `bounds`.
pub(crate) fn within(ranges: &[KeyRange], bounds: &KeyRange) -> Vec<KeyRange> {
    let cut = |range: &KeyRange| {
        (&range.start).max(&bounds.start).clone()..(&range.end).min(&bounds.end).clone()
    };
    ranges.iter().map(cut).filter(|range| !range.is_empty()).collect()
}

/// Returns the keys that are in both sets.
pub(crate) fn common(ranges: &[KeyRange], others: &[KeyRange]) -> Vec<KeyRange> {
    ranges.iter().flat_map(|range| within(others, range)).collect()
}

/// Returns the keys of the first set that are not in the second one.
pub(crate) fn without(ranges: &[KeyRange], others: &[KeyRange]) -> Vec<KeyRange> {
    others.iter().fold(ranges.to_vec(), |ranges, other| {
        let sides = |range: KeyRange| {
            let below = range.start.clone()..(&range.end).min(&other.start).clone();
            [below, (&range.start).max(&other.end).clone()..range.end]
        };
        ranges.into_iter().flat_map(sides).filter(|range| !range.is_empty()).collect()
    })
}
