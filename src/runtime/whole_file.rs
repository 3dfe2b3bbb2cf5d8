//! Reads a file or a pipe into memory, up to a limit.
//!
//! Why it exists: a path may name a device without an end, or a file that is larger than the memory. All code that
//! reads a whole file does it here, which `tests/tidy.rs` checks. Promises: an input above the limit is an error of the
//! kind `FileTooLarge` that names the limit, and never a part of the input. The caller names the file.

mod limits;

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Read};
use std::path::Path;

pub use limits::{SMALL_FILE_BYTES_MAX, SYSTEM_FILE_BYTES_MAX, WHOLE_PIPE_BYTES_MAX};

/// Reads the file at a path.
///
/// # Errors
///
/// When it cannot be read, or has more than `bytes_max` bytes.
pub fn read(path: impl AsRef<Path>, bytes_max: u64) -> io::Result<Vec<u8>> {
    read_open(&OpenOptions::new().read(true).open(path)?, bytes_max)
}

/// Does the same for a text in UTF-8.
///
/// # Errors
///
/// As [`read`], and when the bytes are no such text.
pub fn read_text(path: impl AsRef<Path>, bytes_max: u64) -> io::Result<String> {
    text(read(path, bytes_max)?)
}

/// Returns bytes as a text.
///
/// # Errors
///
/// When they are not UTF-8.
pub fn text(bytes: Vec<u8>) -> io::Result<String> {
    let invalid = |_why| io::Error::new(ErrorKind::InvalidData, "it is not valid UTF-8");
    String::from_utf8(bytes).map_err(invalid)
}

/// Reads an open file. A pipe or a device does not tell its length, and so has a limit of its own too.
///
/// # Errors
///
/// As [`read`].
pub fn read_open(file: &File, bytes_max: u64) -> io::Result<Vec<u8>> {
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return read_stream(file, bytes_max.min(WHOLE_PIPE_BYTES_MAX));
    }
    check_length(metadata.len(), bytes_max)?;
    read_stream(file, bytes_max)
}

/// Reads an input to its end.
///
/// # Errors
///
/// As [`read`].
pub fn read_stream(input: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    input.take(bytes_max.saturating_add(1)).read_to_end(&mut bytes)?;
    check_length(bytes.len() as u64, bytes_max)?;
    Ok(bytes)
}

/// Returns the length of a file as that of its buffer, for a caller that reads the file through another interface.
///
/// # Errors
///
/// When the length is above `bytes_max`.
pub fn check_length(bytes: u64, bytes_max: u64) -> io::Result<usize> {
    usize::try_from(bytes).ok().filter(|_| bytes <= bytes_max).ok_or_else(|| {
        let text = format!("it has more than {bytes_max} bytes, which is the limit for this input");
        io::Error::new(ErrorKind::FileTooLarge, text)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inputs_above_the_limit_are_refused_and_never_cut() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        std::fs::write(&path, "12345").unwrap();
        assert_eq!(read_text(&path, 5).unwrap(), "12345");
        for refused in [read(&path, 4), read("/dev/zero", 4), read_stream(io::repeat(1), 4)] {
            let error = refused.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::FileTooLarge);
            assert!(error.to_string().contains("more than 4 bytes"), "{error}");
        }
    }
}
