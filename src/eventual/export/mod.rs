//! Export and import: a replica's content as a stream of bytes that any other replica can read.
//!
//! ```text
//!   writer   operations that the receiver lacks, or all rows if it lacks all or the log does not reach back
//!     |
//!   format   magic, version | header | sections ... | end, with a hash over all before it
//!     |
//!   reader   operations go to the shard; or rows, and only then the vector
//! ```
//!
//! A replica may be away for a year, or belong to another cluster of another release. An export
//! file, or two requests, works where no stream between nodes is possible.
//!
//! Promises: an import merges in the same way as a stream between nodes. So files may be imported
//! in any order, any number of times, in both directions, complete or cut off. An import of rows
//! moves the vector only when all of the file has arrived undamaged (rule R1), and never runs
//! beside another state sync (R7). Imported operations are sent to the cluster's other nodes at
//! once.
//!
//! Relies on the writer being a replica of a namespace of the same type, and on actors being unique
//! across clusters and namespaces. `legacy` deals with those of older releases, which are not.

mod checks;
mod contents;
mod forgotten;
pub(crate) mod format;
mod offline;
mod reader;
mod request_filter;
mod writer;

#[cfg(test)]
mod tests;

pub(crate) use crate::legacy::export_naming::MergedSources;
pub use crate::legacy::export_naming::{ImportOptions, NameConflict};
pub use checks::ImportRules;
pub use contents::{ExportCheck, ExportContents};
pub use format::{COPY_VERSION, ExportFormatError, ExportHeader, NamespaceOrigin};
pub use reader::{
    ImportClient, ImportError, ImportErrorKind, ImportSummary, import, import_within,
};
pub use request_filter::RequestFilter;
pub use writer::{ExportRequest, NamespaceExport};
