//! Backups: copies of a cluster's data outside of it, and the way back into a cluster.
//!
//! ```text
//!   create:  the rows of each group, exports of eventual namespaces ---> chunks ---> manifest
//!   restore: manifest ---> chunks, all checked ---> ordinary writes into any cluster
//! ```
//!
//! Why it exists: replicas do not protect from a deletion by mistake, and a copy of a data directory cannot
//! be put back. A restored cluster is a new one, of any size.
//!
//! Promises: see [`create()`] and [`restore()`]. Relies on: [`tetrarch_client`], and `storage` for the format
//! of rows.

mod access;
mod apply;
mod branches;
mod bucket_lock;
mod buckets;
mod changes;
mod choice;
mod create;
mod error;
mod etcd_copy;
mod gaps;
mod http;
mod id;
mod lease_rows;
pub mod limits;
mod listing;
mod manifest;
mod members;
mod moments;
mod names;
mod partial_files;
mod place;
mod points;
mod prune;
mod record;
mod repository;
mod restore;
mod retention;
mod retry;
mod schedule;
mod sources;
mod survey;
mod uploads;
mod waits;

pub use access::{AccessError, AccessPlan, LeftOut, SavedAccess};
pub use branches::Branch;
pub use choice::{ChoiceError, ClusterSummary, Wanted};
pub use create::{CutPolicy, Source, create};
pub use error::BackupError;
pub use etcd_copy::back::{EtcdExport, EtcdExportError, EtcdExported};
pub use etcd_copy::check::{EtcdChecked, check_etcd_copy};
pub use etcd_copy::{EtcdCopied, EtcdCopyError, copy_etcd};
pub use gaps::Gap;
pub use id::time_text;
pub use manifest::{Chunk, EventualExport, GroupChanges, GroupRows, LateLease, Manifest};
pub use place::{Bucket, Place, Protocol};
pub use points::{Archive, Archived};
pub use prune::{Planned, PruneError, PrunePlan, Pruned};
pub use record::{NotRecorded, Recorder};
pub use repository::{Change, Repository, sha256_hex};
pub use restore::capacity::check_capacity;
pub use restore::{Counts, Restored, Selection, restore, restore_warning, unfinished, verify};
pub use retention::{KeptFor, Removal};
pub use schedule::{Host, Schedule, ScheduleStatus, run_schedule};
pub use sources::{Choice, NamespaceSource, Part, Unfinished};
pub use waits::Waits;
