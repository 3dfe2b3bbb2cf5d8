//! The flags that several measurements share, with the same default and help.

use std::path::PathBuf;

use clap::Args;

use tetrarch_units::{UnitError, parse_size};

/// The format of a report.
#[derive(Debug, Args)]
pub(super) struct ReportFormat {
    /// Prints the report as JSON.
    #[arg(long)]
    pub(super) json: bool,
}

/// The size of the values of a load.
#[derive(Debug, Args)]
pub(super) struct ValueSize {
    /// The size of a value: bytes, or with a unit such as 4KiB.
    #[arg(long, default_value_t = 128, value_parser = value_size)]
    pub(super) value_size: usize,
}

/// The etcd to compare with.
#[derive(Debug, Args)]
pub(super) struct EtcdProgram {
    /// The path of etcd.
    #[arg(long, default_value = "etcd", value_name = "PATH")]
    pub(super) etcd: PathBuf,
}

/// Parses the size of a value; each command checks its range.
fn value_size(text: &str) -> Result<usize, UnitError> {
    usize::try_from(parse_size(text)?).map_err(|_too_large| UnitError::Size)
}
