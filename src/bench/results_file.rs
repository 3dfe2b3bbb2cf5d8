//! Stores the report of a measurement in the output directory, so that a stopped measurement can be
//! continued.
//!
//! Promises: a report is written atomically; a file in another format is rejected and not changed.
//! Relies on: [`ResultsFile::VERSION`], which differs between all formats.

use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::results::{FILE, Report, VERSION};
use crate::limits::BENCH_RESULTS_BYTES_MAX;
use tetrarch_runtime::own_files::FileKind;
use tetrarch_runtime::whole_file;

/// The file of any report. A version alone is no mark, since all other fields have a default.
const RESULTS_FILE: FileKind = FileKind {
    name: "a benchmark result",
    has_mark: |head| {
        ["\"machine\":", "\"cores\":", "\"build\":"].iter().all(|key| head.contains(key))
    },
};

/// A report that can be stored.
pub trait ResultsFile: Serialize + DeserializeOwned {
    /// The version of the format; no other format has the same.
    const VERSION: u32;

    /// Returns the version in this report.
    fn version(&self) -> u32;
}

impl ResultsFile for Report {
    const VERSION: u32 = VERSION;

    fn version(&self) -> u32 {
        self.version
    }
}

/// Why results cannot be stored or continued.
#[derive(Debug, thiserror::Error)]
pub enum ResultsFileError {
    /// The output directory cannot be used.
    #[error("{} cannot be used: {source}; give --out a directory that can be written", path.display())]
    Output {
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The stored report was measured under other conditions.
    #[error("{} has {name} with another {what}; give another --out", path.display())]
    Other {
        /// The file.
        path: PathBuf,
        /// The name of the run.
        name: String,
        /// What differs.
        what: &'static str,
    },
    /// The file is no report.
    #[error("{} is not a report of this version ({reason}); give another --out", path.display())]
    Report {
        /// The file.
        path: PathBuf,
        /// The reason.
        reason: String,
    },
}

/// Reads the report in a directory; `None` when there is none.
///
/// # Errors
///
/// When the file has another content.
pub fn read_report<T: ResultsFile>(out: &Path) -> Result<Option<T>, ResultsFileError> {
    let path = out.join(FILE);
    let text = match whole_file::read_text(&path, BENCH_RESULTS_BYTES_MAX) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(ResultsFileError::Output { path, source }),
    };
    match serde_json::from_str::<T>(&text) {
        Ok(report) if report.version() == T::VERSION => match RESULTS_FILE.check(&path) {
            Ok(()) => Ok(Some(report)),
            Err(source) => Err(ResultsFileError::Output { path, source }),
        },
        Ok(report) => {
            let reason = format!("it has version {}", report.version());
            Err(ResultsFileError::Report { path, reason })
        }
        Err(error) => Err(ResultsFileError::Report { path, reason: error.to_string() }),
    }
}

/// Writes a report atomically.
///
/// # Errors
///
/// When the directory cannot be written.
pub fn write_report<T: ResultsFile>(out: &Path, report: &T) -> Result<(), ResultsFileError> {
    let text = serde_json::to_string_pretty(report).expect("a report is plain data");
    let path = out.join(FILE);
    let unusable = |source| ResultsFileError::Output { path: path.clone(), source };
    std::fs::create_dir_all(out).map_err(unusable)?;
    RESULTS_FILE.write(&path, text.as_bytes()).map_err(unusable)
}

/// Returns whether two numbers are equal, except for the rounding in JSON.
pub(super) fn near(a: f64, b: f64) -> bool {
    (a - b).abs() <= 1e-9 * a.abs().max(b.abs())
}

#[cfg(test)]
mod tests {
    use super::super::results::Run;
    use super::super::suites::etcd::table::PeerReport;
    use super::*;

    #[test]
    fn report_is_stored_and_other_formats_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let read = || read_report::<Report>(dir.path());
        assert!(read().unwrap().is_none());
        let runs = vec![Run { name: "x".into(), ..Run::default() }];
        let report = Report { version: VERSION, runs, ..Report::default() };
        write_report(dir.path(), &report).unwrap();
        // One form is not taken for another, of which all that is missing would have a default.
        let taken = read_report::<PeerReport>(dir.path()).unwrap_err().to_string();
        assert!(taken.contains("version 1"), "{taken}");
        assert_eq!(read().unwrap(), Some(report));
        let newer = Report { version: VERSION + 1, ..Report::default() };
        write_report(dir.path(), &newer).unwrap();
        assert!(read().unwrap_err().to_string().contains("--out"));
        for foreign in ["[", "{\"version\": 1}"] {
            std::fs::write(dir.path().join(FILE), foreign).unwrap();
            read().unwrap_err();
            write_report(dir.path(), &newer).unwrap_err();
        }
    }
}
