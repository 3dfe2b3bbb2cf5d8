//! Finds the block of a key among the first keys of a file's blocks, and reads few cache lines for it.
//!
//! Keys are compared by their *head*: the eight bytes after a common prefix, as a number. Each run of
//! [`SEARCH_RUN_BLOCKS`] blocks has its own prefix, since the keys of a whole file seldom have one: they
//! differ in their kind and their namespace.

use crate::limits::SEARCH_RUN_BLOCKS;
use crate::window::key_head;

/// The heads of ascending keys.
#[derive(Debug, Default)]
pub(super) struct BlockSearch {
    runs: Vec<Run>,
    heads: Vec<u64>,
}

#[derive(Debug)]
struct Run {
    first: Box<[u8]>,
    /// Length of the common prefix of the run's keys.
    common: usize,
}

impl BlockSearch {
    pub(super) fn new<'a, T>(blocks: &[T], key_of: impl Fn(&T) -> &'a [u8]) -> Self {
        let (mut runs, mut heads) = (Vec::new(), Vec::with_capacity(blocks.len()));
        for run in blocks.chunks(SEARCH_RUN_BLOCKS) {
            let [first, last] = [run.first(), run.last()].map(|end| end.map_or(&[][..], &key_of));
            let common = first.iter().zip(last).take_while(|(a, b)| a == b).count();
            heads.extend(run.iter().map(|block| key_head(key_of(block), common)));
            runs.push(Run { first: first.into(), common });
        }
        Self { runs, heads }
    }

    /// Returns the number of blocks whose key is at most `key`. The blocks must be those given to `new`.
    pub(super) fn count_up_to<'a, T>(
        &self,
        key: &[u8],
        blocks: &[T],
        key_of: impl Fn(&T) -> &'a [u8],
    ) -> usize {
        let begun = self.runs.split_at(self.runs.partition_point(|run| *run.first <= *key)).0;
        let Some((run, earlier)) = begun.split_last() else { return 0 };
        let start = earlier.len() * SEARCH_RUN_BLOCKS;
        let heads = self.heads.chunks(SEARCH_RUN_BLOCKS).nth(earlier.len()).unwrap_or_default();
        if !key.starts_with(run.first.split_at(run.common).0) {
            return start + heads.len();
        }
        let wanted = key_head(key, run.common);
        let from = start + heads.partition_point(|head| *head < wanted);
        let to = start + heads.partition_point(|head| *head <= wanted);
        let equal = blocks.get(from..to).unwrap_or_default();
        from + equal.partition_point(|block| key_of(block) <= key)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn search_agrees_with_a_comparison_of_whole_keys() {
        let mut rng = fastrand::Rng::with_seed(1);
        let prefixes: [&[u8]; 4] = [b"", b"\x01long/prefix/a", b"\x01long/prefix/b", b"\x02"];
        let mut key = || {
            let prefix = rng.choice(prefixes).unwrap().iter().copied();
            prefix.chain((0..rng.usize(..14)).map(|_| rng.u8(..3))).collect::<Vec<u8>>()
        };
        for count in [0, 1, SEARCH_RUN_BLOCKS, SEARCH_RUN_BLOCKS + 1, 30 * SEARCH_RUN_BLOCKS] {
            let mut keys = BTreeSet::new();
            while keys.len() < count {
                keys.insert(key());
            }
            let blocks: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
            let search = BlockSearch::new(&blocks, |key| *key);
            // Some of these follow a run, and lack its prefix.
            let beyond = keys
                .iter()
                .flat_map(|key| (0..key.len()).map(|end| [&key[..end], b"\xff"].concat()));
            for wanted in (0..5_000).map(|_| key()).chain(keys.iter().cloned()).chain(beyond) {
                let expected = blocks.partition_point(|key| **key <= *wanted);
                assert_eq!(
                    search.count_up_to(&wanted, &blocks, |key| *key),
                    expected,
                    "{wanted:?}"
                );
            }
        }
    }
}
