//! What is left of a cluster that has lost a majority of its nodes: [`NodeDirectory`] reads the data
//! directory of a stopped node, and [`RecoveryPlan`] makes a new cluster from one or several of them.
//!
//! Promises: a directory that is read is never changed. The state is what the node would have after a
//! start, since it is computed by the same code. Entries that may have been acknowledged are kept, and
//! the report names all acknowledged writes that may be missing. A new directory that is incomplete is
//! refused by every node.
//!
//! Relies on: `storage`, `consensus` and `eventual` for the files, and on the caller to ask the operator
//! before [`RecoveryPlan::write`].

mod access;
mod directory;
mod error;
mod etcd;
mod homes;
mod inspect;
mod keys;
mod legacy;
mod loss;
mod numbers;
mod owner;
mod plan;
mod protection;
mod readable;
mod readmit;
mod resharding;
mod salvage;
mod shards;
mod source;
mod survivor;
mod transactions;
mod write;

pub use access::AccessReport;
pub use directory::{Damage, NodeDirectory};
pub use error::RecoveryError;
pub use inspect::{
    EntryReport, GroupReport, InspectReport, MemberReport, NamespaceReport, VoteReport,
};
pub use keys::{KeySelection, StoredKey};
pub use loss::{EventualLoss, GroupLoss, Missing, RecoveryReport, SourceReport, WriterReport};
pub use owner::{DirectoryOwner, Origin};
pub use plan::{RecoveryPlan, RecoveryRequest};
pub use protection::last_protection;
pub use readmit::readmit;
pub use salvage::{KeyBound, KeyName, LostKeys, LostRange, OlderValues, UncertainKey};
pub use tetrarch_consensus::membership::protection::Protection;
pub use transactions::TransactionLoss;
