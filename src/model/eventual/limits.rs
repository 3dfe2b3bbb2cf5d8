//! Limits of the data types of eventual namespaces.

pub use tetrarch_types::limits::{CONTEXT_DOTS_MAX, OPAQUE_TEXT_BYTES_MAX};

/// Most siblings of a key: each read returns all of them, and a client has to merge them.
pub const SIBLINGS_MAX: usize = 100;

/// Most bytes of a key's siblings together; a write that would exceed it as a further sibling is
/// rejected. Each write to the key reads and writes all of them, while all other keys of the
/// namespace wait. A single value is always accepted, whatever its length. Nodes that are
/// disconnected from each other may each reach the limit.
pub const SIBLINGS_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Most cells that one operation changes: it is one record of the log and one batch of rows. A
/// larger set or map is deleted in parts.
pub const OP_CELLS_MAX: usize = 16_384;

/// Longest element of a set, and longest path to a field with all of its names: row keys contain
/// both.
pub const FIELD_BYTES_MAX: usize = 1024;

/// Most cells of a map that a patch reads whole: that costs no more than looking up its fields.
pub const SMALL_MAP_CELLS_MAX: usize = 15;

/// Most sets that the summary of a map names. A change of another one reads all of its elements.
pub const SUMMARY_SETS_MAX: usize = 32;

/// Most writes that are listed for one idempotency key: an execution by each node, and their take-backs.
pub const REQUEST_WRITES_MAX: usize = 256;

/// Most bytes with which the record of an idempotency key names the fields or elements that were put.
pub const EXECUTION_FIELDS_BYTES_MAX: usize = 512;

/// Most cells of a key that are searched for those of a duplicate with more fields or elements than that.
pub const TAKE_BACK_CELLS_MAX: usize = 100_000;
