//! `tetrarch bench report`: draws the report of an earlier comparison again.
//!
//! Promises: nothing is measured, and the results are not changed.

use std::path::{Path, PathBuf};

use clap::Args;

use super::super::{CommandError, print};
use tetrarch_bench::limits::BENCH_RESULTS_BYTES_MAX;
use tetrarch_bench::report::{PAGE, write_page};
use tetrarch_bench::results::{FILE, Report};
use tetrarch_bench::results_file::read_report;
use tetrarch_runtime::whole_file;

/// The arguments of a report.
#[derive(Debug, Args)]
pub(crate) struct ReportArgs {
    /// The output directory of a comparison, or its file with the results.
    #[arg(default_value = "./bench-report", value_name = "DIR|FILE")]
    from: PathBuf,
    /// The file of the report [default: report.html beside the results].
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

pub(crate) fn run(args: &ReportArgs) -> Result<(), CommandError> {
    let failed = |error: &dyn std::fmt::Display| CommandError::failed(error.to_string());
    let (report, dir) = read(&args.from)?;
    let out = args.out.clone().unwrap_or_else(|| dir.join(PAGE));
    write_page(&out, &report).map_err(|error| failed(&error))?;
    print::line(out.display());
    Ok(())
}

/// Reads the results, and returns them with their directory.
fn read(from: &Path) -> Result<(Report, PathBuf), CommandError> {
    if from.is_dir() {
        let report = read_report(from).map_err(|error| CommandError::failed(error.to_string()))?;
        let missing = || CommandError::failed(format!("there is no {FILE} in {}", from.display()));
        return Ok((report.ok_or_else(missing)?, from.to_owned()));
    }
    let unread = |reason: String| CommandError::failed(format!("{}: {reason}", from.display()));
    let text = whole_file::read_text(from, BENCH_RESULTS_BYTES_MAX)
        .map_err(|error| unread(error.to_string()))?;
    let report = serde_json::from_str(&text).map_err(|error| unread(error.to_string()))?;
    Ok((report, from.parent().unwrap_or(Path::new(".")).to_owned()))
}
