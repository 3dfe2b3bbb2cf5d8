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
mod ceilings;
mod changes;
mod choice;
mod copies;
mod create;
mod directory;
mod error;
mod etcd_copy;
mod failed;
mod full_bucket;
mod gaps;
mod homes;
mod http;
mod id;
mod lease_rows;
mod legacy;
pub mod limits;
mod listing;
mod location;
mod manifest;
mod names;
mod points;
mod position;
mod prune;
mod record;
mod repository;
mod restore;
mod restore_points;
mod retention;
mod retry;
mod schedule;
mod sources;
mod store_errors;
mod survey;
mod uploads;
mod waits;

pub use access::SavedAccess;
pub use access::plan::{AccessError, AccessPlan, LeftOut};
pub use ceilings::restore_ceilings;
pub use choice::Wanted;
pub use create::{CutPolicy, Source, create};
pub use error::choice::{Branch, ChoiceError, ClusterSummary};
pub use error::homes::HomeError;
pub use error::{BackupError, PruneError};
pub use etcd_copy::back::{EtcdExport, EtcdExportError, EtcdExported};
pub use etcd_copy::check::{EtcdChecked, check_etcd_copy};
pub use etcd_copy::{EtcdCopied, EtcdCopyError, copy_etcd};
pub use gaps::Gap;
pub use homes::{HomePlacement, SavedHome};
pub use id::time_text;
pub use legacy::unrecorded::unrecorded_writes;
pub use location::{Bucket, Change, Location, Protocol};
pub use manifest::{
    Chunk, EventualExport, GroupChanges, GroupRows, LateLease, Manifest, Selection,
};
pub use points::{Archive, Archived};
pub use prune::{Planned, PrunePlan, Pruned};
pub use record::{NotRecorded, Recorder};
pub use repository::{Repository, sha256_hex};
pub use restore::capacity::check_capacity;
pub use restore::{Counts, Restored, restore, unfinished, verify};
pub use retention::{KeptFor, Removal};
pub use schedule::{Host, Schedule, ScheduleStatus, run_schedule};
pub use sources::{Choice, NamespaceSource, Part, Unfinished};
pub use waits::Waits;
