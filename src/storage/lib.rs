//! Storage of a node: the shared Raft log, checkpoints, and the applied state. It does not
//! interpret keys or values.
//!
//! Durable data is in two places: the Raft log shared by all groups (`log`), and one checkpoint
//! per group (`checkpoint`), which counts once its directory is synced. The log is purged only
//! up to such a checkpoint. Both are written through `disk`, which tests replace by a disk that
//! loses unsynced writes.
//!
//! The applied state (`state`) has four layers, newest first: a memtable, frozen memtables, the
//! working index (`engine`: sled, or memory in simulations) with rows flushed from memory, and the
//! newest checkpoint, read in place. A new checkpoint adds the changed rows as another file, and
//! files are merged in the background. The working index is reused only after a clean stop, and only
//! if its totals match its rows. Otherwise it is removed, and the log is applied again from the
//! checkpoints. Its first failure at run time stops the node.
//!
//! Promises: acknowledged writes survive any power cut; state that was readable after a start is
//! durable; a failed write or sync is never retried in place.
//!
//! Relies on: a disk whose syncs are durable, and callers that purge the log only up to a
//! checkpoint. `docs/internals/data-layout.md` has the byte formats and the order of syncs.

mod blocking;
pub mod budget;
mod changed_row;
pub mod checkpoint;
pub mod disk;
pub mod engine;
pub mod error;
pub mod limits;
pub mod log;
pub mod state;
mod window;

pub use blocking::{DiskRwLock, off_worker};
pub use checkpoint::{Applied, Checkpoint};
pub use disk::{Disk, DiskFile, OpenMode};
pub use error::StorageError;
pub use state::{Read, State};
pub use tetrarch_runtime::{Effect, Recorded};

/// The id of a group: a number that prefixes its records and rows.
pub type GroupId = u64;
