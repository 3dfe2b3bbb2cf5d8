//! Chooses the files of a group's checkpoint that are merged next. Pure.
//!
//! A checkpoint stores a group's rows in immutable files. A file may have a *deletion vector*, which marks those of its
//! rows that no longer count. There are two kinds of merge, and the first has priority:
//!
//! 1. A file is rewritten alone if its deletion vector marks at least half of it. That needs little free space, so it
//!    frees a full disk one file at a time.
//! 2. At least [`MERGE_FILES`] neighbouring files of a similar size become one, so that reads search few files.

use std::ops::Range;

use crate::GroupId;
use crate::checkpoint::RowsFile;
use crate::limits::{MERGE_FILES, MERGE_SIMILAR_BYTES, MERGE_SPREAD};

/// Returns the positions in `files` of the next merge that reads at most `bytes_max`. `files` begins with the oldest.
pub(super) fn next_merge(
    group: GroupId,
    files: &[RowsFile],
    bytes_max: u64,
    free_space: u64,
) -> Option<Range<usize>> {
    let frees_space = |file: &RowsFile| {
        let bytes = file.table.bytes();
        let is_half_deleted = file.has_vector() && file.remaining_bytes() <= bytes / 2;
        let has_space_for_output = file.remaining_bytes() <= free_space / 2;
        is_half_deleted && has_space_for_output && bytes <= bytes_max
    };
    if let Some(at) = files.iter().rposition(frees_space) {
        return Some(at..at + 1);
    }
    let sizes: Vec<u64> = files.iter().map(|file| file.table.bytes()).collect();
    // Groups grow in step, and should not all merge at once. So each waits for a few more files, depending on its id.
    let extra_files = usize::try_from(group.wrapping_sub(1) % MERGE_SPREAD).unwrap_or(0);
    similar_files(&sizes, MERGE_FILES + extra_files, bytes_max)
}

/// Returns the class of a size: 0 below [`MERGE_SIMILAR_BYTES`], and one more for each factor of [`MERGE_FILES`].
fn size_class(bytes: u64) -> u32 {
    (bytes / MERGE_SIMILAR_BYTES).checked_ilog(MERGE_FILES as u64).map_or(0, |log| log + 1)
}

/// Returns the newest run of similar files that has at least `files_min` files and at most `bytes_max` bytes.
///
/// `sizes` begins with the oldest file. A run reaches from its newest file back to the next one of a larger class. So
/// it includes smaller files, which would otherwise stay between large ones for ever.
fn similar_files(sizes: &[u64], files_min: usize, bytes_max: u64) -> Option<Range<usize>> {
    let mut end = sizes.len();
    while end > 0 {
        let older = sizes.get(..end)?;
        let run_class = size_class(*older.last()?);
        let larger_file = older.iter().rposition(|bytes| size_class(*bytes) > run_class);
        let start = larger_file.map_or(0, |at| at + 1);
        if end - start >= files_min && older.iter().skip(start).sum::<u64>() <= bytes_max {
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
