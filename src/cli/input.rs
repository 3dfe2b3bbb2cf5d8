//! Files and standard input, in the encodings of common editors and spreadsheets.
//!
//! Promises: an input with a byte-order mark is converted to UTF-8. The bytes of any other stay as they are, since
//! keys and values may be binary; the reader of each format checks them. A pipe reads like a file with the same
//! bytes. A [`RereadableInput`] can be read more than once; [`open`] and [`open_raw`] return data as it arrives.
//! A pipe is copied only while its records end, see [`RecordEnd`].

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, ErrorKind, Read, Seek, SeekFrom, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use super::CommandError;
use super::record_end::RecordEnd;
use tetrarch_runtime::text::{TextReader, has_byte_order_mark};

/// Bytes read from a file at a time.
const READ_BYTES: usize = 1 << 20;

/// The most bytes of its first line that decide whether an input is decoded.
const START_BYTES: u64 = 32;

/// The text of an input.
pub(super) type Text = Box<dyn BufRead + Send>;

/// An input that can be read more than once: a file, or a temporary copy of a pipe.
#[derive(Debug)]
pub(super) struct RereadableInput {
    file: File,
    /// The offset at which the text begins.
    start: u64,
}

impl RereadableInput {
    /// Opens a file; `-` is standard input. An input that cannot be read twice, such as a pipe, is
    /// copied to an unnamed temporary file first.
    pub(super) fn open(path: &Path, end: RecordEnd) -> Result<Self, CommandError> {
        let failed = |error| CommandError::file("read", path, &error);
        let mut file = source(path).map_err(failed)?;
        if file.metadata().map_err(failed)?.is_file() {
            let start = file.stream_position().map_err(failed)?;
            return Ok(Self { file, start });
        }
        Self::of_pipe(file, path, end)
    }

    /// Copies the rest of the pipe at `path` to an unnamed temporary file.
    pub(super) fn of_pipe(
        pipe: impl Read,
        path: &Path,
        end: RecordEnd,
    ) -> Result<Self, CommandError> {
        Self::copy(end.required_in(pipe), &temporary_folder()).map_err(|error| match error {
            CopyError::Unread(error) => CommandError::file("read", path, &error),
            CopyError::Unwritten(folder, error) => CommandError::failed(format!(
                "{} cannot be copied to {}: {error}\nnothing was written; name a \
                 directory with more space in TMPDIR, or import from a file",
                path.display(),
                folder.display()
            )),
        })
    }

    /// Copies an input to a temporary file.
    fn copy(mut input: impl Read, folder: &Path) -> Result<Self, CopyError> {
        let unwritten = |error| CopyError::Unwritten(folder.to_owned(), error);
        let mut file = tempfile::tempfile_in(folder).map_err(unwritten)?;
        let mut bytes = vec![0; READ_BYTES];
        loop {
            match input.read(&mut bytes) {
                Ok(0) => return Ok(Self { file, start: 0 }),
                Ok(count) => {
                    file.write_all(bytes.get(..count).unwrap_or_default()).map_err(unwritten)?;
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(CopyError::Unread(error)),
            }
        }
    }

    /// Reads the input from the beginning, converted to UTF-8. No earlier reader may be used afterwards.
    pub(super) fn text(&self) -> io::Result<Text> {
        let mut file = self.file.try_clone()?;
        file.seek(SeekFrom::Start(self.start))?;
        decoded(BufReader::with_capacity(READ_BYTES, file))
    }
}

/// The error of copying an input.
#[derive(Debug)]
enum CopyError {
    Unread(io::Error),
    /// The directory cannot be written.
    Unwritten(PathBuf, io::Error),
}

/// The directory for temporary files: `TMPDIR`, or the system's default.
fn temporary_folder() -> PathBuf {
    let folder = std::env::temp_dir();
    // `TMPDIR` may be set and empty.
    if folder.as_os_str().is_empty() { PathBuf::from("/tmp") } else { folder }
}

/// Opens a file; `-` is standard input.
fn source(path: &Path) -> io::Result<File> {
    if path == Path::new("-") {
        return Ok(File::from(io::stdin().as_fd().try_clone_to_owned()?));
    }
    std::fs::OpenOptions::new().read(true).open(path)
}

/// Whether an input is a regular file, which can be read twice.
pub(super) fn is_file(path: &Path) -> Result<bool, CommandError> {
    // The check must not open the input: when its reader closes it, a named pipe loses what was
    // written.
    let data = match path == Path::new("-") {
        true => source(path).and_then(|file| file.metadata()),
        false => std::fs::metadata(path),
    };
    data.map(|data| data.is_file()).map_err(|error| CommandError::file("read", path, &error))
}

/// Opens a file, or standard input for `-`, and returns its bytes unchanged as they arrive.
pub(super) fn open_raw(path: &Path) -> Result<Text, CommandError> {
    let file = source(path).map_err(|error| CommandError::file("read", path, &error))?;
    Ok(Box::new(BufReader::with_capacity(READ_BYTES, file)))
}

/// Opens a file, or standard input for `-`, and returns its text in UTF-8 as it arrives.
pub(super) fn open(path: &Path) -> Result<Text, CommandError> {
    decoded(open_raw(path)?).map_err(|error| CommandError::file("read", path, &error))
}

fn decoded(mut input: impl BufRead + Send + 'static) -> io::Result<Text> {
    // Every format waits for a line that is not blank, so this delays no record of a pipe.
    let mut start = Vec::new();
    let mut first_bytes = input.by_ref().take(START_BYTES);
    while start.trim_ascii().is_empty() && first_bytes.read_until(b'\n', &mut start)? > 0 {}
    let is_text = has_byte_order_mark(&start) || is_wide_text(&start);
    let bytes = Cursor::new(start).chain(input);
    Ok(if is_text { Box::new(TextReader::new(bytes)) } else { Box::new(bytes) })
}

/// Returns whether bytes look like UTF-16 without a byte-order mark, or UTF-32. The decoder refuses both with the
/// cause; they would otherwise pass as binary keys and values.
fn is_wide_text(start: &[u8]) -> bool {
    let is_character = |byte: u8| !byte.is_ascii_control() || byte.is_ascii_whitespace();
    let (pairs, _) = start.as_chunks::<2>();
    let is_little_endian = pairs.iter().all(|&[low, high]| is_character(low) && high == 0);
    let is_big_endian = pairs.iter().all(|&[high, low]| is_character(low) && high == 0);
    let is_utf_32 = start.starts_with(b"\0\0\xfe\xff");
    (!pairs.is_empty() && (is_little_endian || is_big_endian)) || is_utf_32
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads an input whose bytes arrive one by one.
    fn read(bytes: &[u8]) -> io::Result<Vec<u8>> {
        let mut text = Vec::new();
        decoded(BufReader::with_capacity(1, Cursor::new(bytes.to_vec())))?
            .read_to_end(&mut text)?;
        Ok(text)
    }

    #[test]
    fn an_unsupported_encoding_is_named_in_the_error() {
        for text in ["key\tvalue\n", "\nkey\tvalue\n", "\r\na\t1", "é\t1\n"] {
            for unit in [u16::to_le_bytes, u16::to_be_bytes] {
                let bytes: Vec<u8> = text.encode_utf16().flat_map(unit).collect();
                let error = read(&bytes).unwrap_err().to_string();
                assert!(error.contains("UTF-16 without a byte-order mark"), "{text:?}: {error}");
            }
        }
        for utf_32 in [b"\xff\xfe\0\0a\0\0\0", b"\0\0\xfe\xff\0\0\0a"] {
            assert!(read(utf_32).unwrap_err().to_string().contains("UTF-32"));
        }
    }

    #[test]
    fn only_an_input_with_a_byte_order_mark_is_converted() {
        for bytes in [&b"\xef\xbb\xbfa\n"[..], b"\xff\xfea\0\n\0", b"\xfe\xff\0a\0\n"] {
            assert_eq!(read(bytes).unwrap(), b"a\n");
        }
        for bytes in [&b""[..], b"\n", b"\0\x01\0\x02\t\0\x03\n", b"caf\xe9\t\0\n"] {
            assert_eq!(read(bytes).unwrap(), bytes);
        }
    }

    #[test]
    fn copy_error_names_the_unwritable_folder() {
        let folder = Path::new("/there/is/no/such/folder");
        let CopyError::Unwritten(named, _) =
            RereadableInput::copy(&b"a\t1\n"[..], folder).unwrap_err()
        else {
            panic!("the input can be read")
        };
        assert_eq!(named, folder);
    }
}
