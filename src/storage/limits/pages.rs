//! Limits on the memory of the block indexes and Bloom filters of checkpoint files, which are divided into pages.

/// Bytes of the block indexes of a node's bases and increments in memory. Further pages are read when they are needed.
pub const BLOCK_INDEXES_BYTES: usize = 32 * 1024 * 1024;

/// Their Bloom filters may take so many times as many bytes.
pub const FILTERS_PER_INDEX_BYTE: usize = 2;

/// These bytes: the filters of about 40 million keys.
pub const FILTERS_BYTES: usize = FILTERS_PER_INDEX_BYTE * BLOCK_INDEXES_BYTES;

/// The index of one history file may take this part of `BLOCK_INDEXES_BYTES`.
pub const HISTORY_TABLE_BUDGET_PART: usize = 16;

/// The index of a file that is being written may take this part. The rest waits in a temporary file.
pub const INDEX_WRITER_BUDGET_PART: usize = 16;

/// The part of a budget for pages that a large index or filter leaves to smaller ones.
pub const PAGE_BUDGET_SPARE_PART: usize = 4;

/// Fewest pages that a budget holds. A very small budget, as in tests, has smaller pages.
pub const PAGE_BUDGET_PAGES_MIN: usize = 64;

/// The target size of such a page is a multiple of these bytes.
pub const PAGE_ALIGNMENT_BYTES: usize = 64;

/// Most blocks in a page of an index, whose first keys are compared after their common prefix: eight cache lines of heads.
pub const INDEX_PAGE_BLOCKS_MAX: usize = 64;

/// Bytes at which a page of an index with long keys is full.
pub const INDEX_PAGE_BYTES: usize = 32 * 1024;

/// Most bytes of the first key of such a page that always stay in memory.
pub const SEPARATOR_BYTES_MAX: usize = 96;

/// Bytes of a page of a Bloom filter.
pub const FILTER_PAGE_BYTES: usize = 4 * 1024;
