//! The data types of eventual namespaces (CRDTs): dots, vectors and cells, and how replicas merge
//! them.
//!
//! Replicas accept writes without asking each other. They must arrive at the same rows whatever the
//! order, repetition or interruption in which they receive each other's writes. All types share one
//! representation: a *cell* holds the versions that no known operation has removed, each under the
//! dot of the operation that wrote it. An operation removes dots that its origin knew and may add
//! its own. No tombstone stays: a dot that is absent from a cell but covered by the replica's
//! vector was removed.
//!
//! Promises: the code is pure, without clock or I/O. [`Vector`]s have no gaps. Merging is
//! commutative, associative and idempotent. The meaning of the encoded bytes never depends on time.
//!
//! Relies on its callers for rules R1 to R4 of `docs/internals/replication.md`: when a vector may advance,
//! what may be sent, and when a new actor begins.
//!
//! A write: [`local()`] creates an [`OpKind`], [`apply()`] applies it at every replica, [`read()`]
//! returns the value. A state sync: [`merge_cell`]. Lost writes: [`mod@fate`], [`removal`].
//! Retries at other nodes: [`TakeBack`].

pub mod apply;
pub mod cell;
mod cell_reader;
pub mod clock;
mod counter;
mod deletion;
pub mod digest;
mod document;
mod expiry;
pub mod fate;
mod hidden;
pub mod identity;
mod keyed_request;
mod late_additions;
mod legacy;
pub mod limits;
pub mod make_op;
mod map_summary;
pub mod merge;
pub mod op;
mod op_builder;
mod patch_reader;
pub mod read;
pub mod record;
pub mod removal;
pub mod request;
pub mod rows;
mod take_back;
#[cfg(test)]
mod tests;
mod view_builder;

pub use apply::apply;
pub use cell::{Cell, Content, RemovedUnseen, Version};
pub use cell_reader::CellReader;
pub use clock::HybridClock;
pub use counter::CounterReset;
pub use deletion::{DeletionPart, PartLimits, deletion_part};
pub use dot::{Actor, Dot, Hlc, Vector};
pub use expiry::{Lifetime, Ttl, expiry};
pub use fate::{
    Fate, Loss, LostRecord, Member, Members, StabilityAck, can_acknowledge, fate, record_ack,
    stable, stable_losses,
};
pub use hidden::{Hidden, HiddenFinder};
pub use keyed_request::{KeyedRequest, RequestWrite, WritePurpose};
pub use late_additions::ForgottenAddition;
pub use legacy::renaming::Renaming;
pub use make_op::local;
pub use map_summary::MapSummary;
pub use merge::{drop_recorded, merge_cell};
pub use op::{CellChange, Field, FieldKind, Op, OpKind, Put, Removed};
pub use read::{FieldType, FieldTypes, KeyContent, KeyView, Sibling, read};
pub use record::{
    ClockState, Head, MergedCells, Record, StateSyncDone, Totals, WriteFence, dot_of, encode_op,
    is_piece,
};
pub use removal::{StableRemovals, stable_removals, survivor};
pub use request::{
    DataType, FieldChange, FieldEdit, KeyChange, KeyWrite, LocalError, OpOrigin, OpRejection,
};
pub use take_back::{Corrector, IsLost, TakeBack};
pub use tetrarch_types::{dot, text};
pub use text::{Context, TextError};
pub use view_builder::{ViewBuilder, ViewSize};
