//! Chooses the files of a group's checkpoint that are merged next. Pure.
//!
//! [`MERGE_FILES`] neighbouring files of a similar size become one, so that reads search few files. Before that, a file
//! is rewritten alone if its deletion vector has half of its rows, which frees a full disk one file at a time.

use std::ops::Range;

use crate::GroupId;
use crate::checkpoint::RowsFile;
use crate::limits::{MERGE_FILES, MERGE_SIMILAR_BYTES, MERGE_SPREAD};

/// Returns the files of the next merge that reads at most `bytes_max`. They are given from the oldest on.
pub(super) fn next_merge(
    group: GroupId,
    files: &[RowsFile],
    bytes_max: u64,
    free_space: u64,
) -> Option<Range<usize>> {
    let frees_space = |file: &RowsFile| {
        let bytes = file.table.bytes();
        file.has_vector()
            && bytes <= bytes_max
            && file.remaining_bytes() <= bytes.min(free_space) / 2
    };
    if let Some(at) = files.iter().rposition(frees_space) {
        return Some(at..at + 1);
    }
    let sizes: Vec<u64> = files.iter().map(|file| file.table.bytes()).collect();
    // Groups grow in step, and should not all merge at once.
    let least = MERGE_FILES + usize::try_from(group.wrapping_sub(1) % MERGE_SPREAD).unwrap_or(0);
    similar_files(&sizes, least, bytes_max)
}

/// Returns the newest run of at least `least` files of a similar size that has at most so many bytes.
/// Sizes are given from the oldest file on. A file counts as at least as large as every newer one, so that
/// a small file between large ones does not stay.
fn similar_files(sizes: &[u64], least: usize, bytes_max: u64) -> Option<Range<usize>> {
    let class = |bytes: u64| {
        (bytes / MERGE_SIMILAR_BYTES).checked_ilog(MERGE_FILES as u64).map_or(0, |log| log + 1)
    };
    let mut end = sizes.len();
    while end > 0 {
        let older = sizes.get(..end)?;
        let newest = class(*older.last()?);
        let start = older.iter().rposition(|bytes| class(*bytes) > newest).map_or(0, |at| at + 1);
        if end - start >= least && older.iter().skip(start).sum::<u64>() <= bytes_max {
            return Some(start..end);
        }
        end = start;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn newest_run_of_similar_files_is_merged() {
        let sizes = |parts: &[(usize, u64)]| -> Vec<u64> {
            parts.iter().flat_map(|(count, mib)| vec![mib * MIB; *count]).collect()
        };
        assert_eq!(similar_files(&sizes(&[(1, 500), (7, 5)]), MERGE_FILES, u64::MAX), None);
        assert_eq!(
            similar_files(&sizes(&[(1, 500), (8, 5), (3, 1)]), MERGE_FILES, u64::MAX),
            Some(1..9)
        );
        assert_eq!(
            similar_files(&sizes(&[(4, 5), (1, 0), (3, 5)]), MERGE_FILES, u64::MAX),
            Some(0..8)
        );
        assert_eq!(similar_files(&sizes(&[(8, 40), (8, 5)]), MERGE_FILES, u64::MAX), Some(8..16));
        assert_eq!(similar_files(&sizes(&[(8, 40), (7, 5)]), MERGE_FILES, 100 * MIB), None);
    }

    #[test]
    fn files_stay_few_and_a_row_is_written_a_few_times() {
        let mut rng = fastrand::Rng::with_seed(3);
        let (mut sizes, mut added, mut merged) = (Vec::new(), 0, 0);
        for _ in 0..5_000 {
            let bytes = rng.u64(1..10 * MIB) >> rng.choice([0, 0, 0, 8]).unwrap();
            added += bytes;
            sizes.push(bytes);
            while let Some(run) = similar_files(&sizes, MERGE_FILES, u64::MAX) {
                let bytes = sizes[run.clone()].iter().sum();
                merged += bytes;
                sizes.splice(run, [bytes]);
            }
            assert!(sizes.len() < 5 * MERGE_FILES, "{sizes:?}");
        }
        assert!(merged < 5 * added, "{merged} bytes were merged for {added}");
    }
}
