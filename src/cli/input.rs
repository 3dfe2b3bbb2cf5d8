//! Files and standard input, in the encodings of common editors and spreadsheets.
//!
//! Promises: a byte-order mark is skipped, and UTF-16 with such a mark is converted to UTF-8. The
//! detected encoding never depends on how much input has arrived: a pipe reads like a file with the
//! same bytes. A [`RereadableInput`] input can be read more than once; [`open`] and [`open_raw`] return data
//! as it arrives.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, ErrorKind, Read, Seek, SeekFrom, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use super::CommandError;

/// Bytes read from a file at a time.
const READ_BYTES: usize = 1 << 20;

/// Characters converted from UTF-16 to UTF-8 at a time.
const DECODED_CHARS: usize = 4096;

/// The pairs of bytes examined to detect UTF-16 without a byte-order mark.
const PAIRS_SEEN: usize = 16;

/// The encoding of a text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Encoding {
    /// No byte-order mark: raw bytes, or UTF-8 if they are text.
    #[default]
    Unmarked,
    /// UTF-8 with a byte-order mark.
    Utf8,
    /// UTF-16, little-endian, as Windows writes it.
    Utf16Le,
    /// UTF-16, big-endian.
    Utf16Be,
}

impl Encoding {
    /// Detects the encoding from the first bytes; the error says why the text cannot be read.
    pub(super) fn of(start: &[u8]) -> Result<Self, &'static str> {
        match start {
            [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => Err("the text is in UTF-32"),
            [0xff, 0xfe, ..] => Ok(Self::Utf16Le),
            [0xfe, 0xff, ..] => Ok(Self::Utf16Be),
            [0xef, 0xbb, 0xbf, ..] => Ok(Self::Utf8),
            _ if is_bare_utf16(start) => {
                Err("the text looks like UTF-16 without a byte-order mark")
            }
            _ => Ok(Self::Unmarked),
        }
    }

    /// Converts the text to UTF-8 without the byte-order mark.
    pub(super) fn decode<'a, R: BufRead + Send + 'a>(
        self,
        mut input: R,
    ) -> io::Result<Box<dyn BufRead + Send + 'a>> {
        let mark = match self {
            Self::Unmarked => 0,
            Self::Utf8 => 3,
            Self::Utf16Le | Self::Utf16Be => 2,
        };
        io::copy(&mut input.by_ref().take(mark), &mut io::sink())?;
        Ok(match self {
            Self::Unmarked | Self::Utf8 => Box::new(input),
            Self::Utf16Le => Box::new(BufReader::new(Utf16::new(input, u16::from_le_bytes))),
            Self::Utf16Be => Box::new(BufReader::new(Utf16::new(input, u16::from_be_bytes))),
        })
    }
}

/// Whether more bytes could change the result of [`Encoding::of`].
fn needs_more(start: &[u8]) -> bool {
    const MARKS: [&[u8]; 5] =
        [b"\xff\xfe\0\0", b"\0\0\xfe\xff", b"\xff\xfe", b"\xfe\xff", b"\xef\xbb\xbf"];
    let is_part = |mark: &&[u8]| start.len() < mark.len() && mark.starts_with(start);
    MARKS.iter().any(is_part) || (start.len() < 2 * PAIRS_SEEN && is_wide(start))
}

fn is_bare_utf16(start: &[u8]) -> bool {
    start.len() >= 8 && is_wide(start)
}

/// Whether every other byte is zero and the rest is plain text.
fn is_wide(start: &[u8]) -> bool {
    let is_text = |byte: &u8| matches!(byte, b'\t' | b'\n' | b'\r' | b' '..=b'~');
    let plain = |pair: &[u8], text: usize| {
        pair.get(text).is_some_and(is_text) && pair.get(1 - text) == Some(&0)
    };
    let pairs = || start.as_chunks::<2>().0.iter().take(PAIRS_SEEN);
    [0, 1].iter().any(|text| pairs().all(|pair| plain(pair, *text)))
}

/// Converts UTF-16 to UTF-8 while reading.
struct Utf16<R> {
    input: R,
    unit: fn([u8; 2]) -> u16,
    text: Vec<u8>,
    given: usize,
}

impl<R: BufRead> Utf16<R> {
    fn new(input: R, unit: fn([u8; 2]) -> u16) -> Self {
        Self { input, unit, text: Vec::new(), given: 0 }
    }

    fn unit(&mut self) -> io::Result<Option<u16>> {
        if self.input.fill_buf()?.is_empty() {
            return Ok(None);
        }
        let mut pair = [0; 2];
        self.input.read_exact(&mut pair).map_err(|error| match error.kind() {
            ErrorKind::UnexpectedEof => bad_utf16("the text ends within a character"),
            _ => error,
        })?;
        Ok(Some((self.unit)(pair)))
    }

    fn character(&mut self) -> io::Result<Option<char>> {
        let Some(first) = self.unit()? else { return Ok(None) };
        let is_pair = (0xd800..0xdc00).contains(&first);
        let second = if is_pair { self.unit()? } else { None };
        let decoded = char::decode_utf16([Some(first), second].into_iter().flatten()).next();
        match decoded {
            Some(Ok(character)) => Ok(Some(character)),
            _ => Err(bad_utf16("a surrogate has no partner")),
        }
    }
}

fn bad_utf16(why: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("the text is not valid UTF-16: {why}"))
}

impl<R: BufRead> Read for Utf16<R> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        if self.given == self.text.len() {
            self.text.clear();
            self.given = 0;
            for _ in 0..DECODED_CHARS {
                let Some(character) = self.character()? else { break };
                self.text.extend(character.encode_utf8(&mut [0; 4]).bytes());
                if character == '\n' {
                    // The bytes after it may not have arrived yet.
                    break;
                }
            }
        }
        let count = self.text.get(self.given..).unwrap_or_default().read(to)?;
        self.given += count;
        Ok(count)
    }
}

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
    pub(super) fn open(path: &Path) -> Result<Self, CommandError> {
        let failed = |error| CommandError::file("read", path, &error);
        let mut file = source(path).map_err(failed)?;
        if file.metadata().map_err(failed)?.is_file() {
            let start = file.stream_position().map_err(failed)?;
            return Ok(Self { file, start });
        }
        Self::of_pipe(file, path)
    }

    /// Copies the rest of the pipe at `path` to an unnamed temporary file.
    pub(super) fn of_pipe(pipe: impl Read, path: &Path) -> Result<Self, CommandError> {
        Self::copy(pipe, &temporary_folder()).map_err(|error| match error {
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

    /// Reads the input from the beginning.
    pub(super) fn reread(&mut self) -> io::Result<BufReader<&File>> {
        self.file.seek(SeekFrom::Start(self.start))?;
        Ok(BufReader::with_capacity(READ_BYTES, &self.file))
    }

    /// Detects the encoding from the first bytes.
    pub(super) fn encoding(&mut self) -> io::Result<Result<Encoding, &'static str>> {
        Ok(Encoding::of(&first_bytes(&mut self.reread()?)?))
    }

    /// Reads the input from the beginning, converted to UTF-8. No earlier reader may be used afterwards.
    pub(super) fn text(&self, encoding: Encoding) -> io::Result<Box<dyn BufRead + Send>> {
        let mut file = self.file.try_clone()?;
        file.seek(SeekFrom::Start(self.start))?;
        encoding.decode(BufReader::with_capacity(READ_BYTES, file))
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

/// Reads enough bytes to detect the encoding; fewer only at the end.
fn first_bytes(input: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut start = Vec::new();
    while needs_more(&start) {
        let mut more = [0; 2 * PAIRS_SEEN];
        match input.read(&mut more) {
            Ok(0) => break,
            Ok(count) => start.extend(more.iter().take(count)),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(start)
}

/// Opens a file, or standard input for `-`, and returns its bytes unchanged as they arrive.
pub(super) fn open_raw(path: &Path) -> Result<Box<dyn BufRead + Send>, CommandError> {
    let file = source(path).map_err(|error| CommandError::file("read", path, &error))?;
    Ok(Box::new(BufReader::with_capacity(READ_BYTES, file)))
}

/// Opens a file, or standard input for `-`, and returns its text in UTF-8 as it arrives.
pub(super) fn open(path: &Path) -> Result<Box<dyn BufRead + Send>, CommandError> {
    let failed = |error| CommandError::file("read", path, &error);
    let text = decoded(open_raw(path)?).map_err(failed)?;
    text.map_err(|why| {
        let text = format!("{} cannot be read: {why}; save it as UTF-8", path.display());
        CommandError::failed(text)
    })
}

type Decoded<'a> = Result<Box<dyn BufRead + Send + 'a>, &'static str>;

/// Converts a text of any supported encoding to UTF-8; the error says why it cannot be read.
fn decoded<'a>(mut input: impl BufRead + Send + 'a) -> io::Result<Decoded<'a>> {
    let start = first_bytes(&mut input)?;
    match Encoding::of(&start) {
        Ok(encoding) => encoding.decode(Cursor::new(start).chain(input)).map(Ok),
        Err(why) => Ok(Err(why)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Reads a text whose bytes arrive in pieces of this size.
    fn text_of(bytes: &[u8], at_a_time: usize) -> io::Result<String> {
        let input = BufReader::with_capacity(at_a_time, bytes);
        let mut text = String::new();
        decoded(input)?.map_err(io::Error::other)?.read_to_string(&mut text).map(|_| text)
    }

    #[test]
    fn an_unsupported_encoding_is_named_in_the_error() {
        let bare: Vec<u8> = "key\tvalue\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert!(text_of(&bare, 3).unwrap_err().to_string().contains("UTF-16 without"));
        assert!(text_of(b"\xff\xfe\0\0a\0\0\0", 3).unwrap_err().to_string().contains("UTF-32"));
        assert!(
            text_of(b"\xff\xfea\0b", 3).unwrap_err().to_string().contains("within a character")
        );
        assert!(text_of(b"\xff\xfe\x00\xdc", 3).unwrap_err().to_string().contains("surrogate"));
        // Binary keys such as numbers are not text.
        assert_eq!(Encoding::of(b"\0\x01\0\x02\0\x03\0\x04"), Ok(Encoding::Unmarked));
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

    proptest! {
        #[test]
        fn text_is_the_same_in_every_encoding(
            text in "(a|\t|\n|é|€|😀|\r){0,40}", at_a_time in 1_usize..40
        ) {
            let wide = |unit: fn(u16) -> [u8; 2]| -> Vec<u8> {
                format!("\u{feff}{text}").encode_utf16().flat_map(unit).collect()
            };
            let marked = format!("\u{feff}{text}");
            let all =
                [text.clone().into(), marked.into(), wide(u16::to_le_bytes), wide(u16::to_be_bytes)];
            for bytes in all {
                prop_assert_eq!(&text_of(&bytes, at_a_time).unwrap(), &text);
            }
        }

        /// The result does not depend on how much of the input has arrived.
        #[test]
        fn encoding_is_detected_from_the_first_bytes(
            bytes in prop::collection::vec(prop::sample::select(&b"\0\0\0a\n\xff\xfe\xef\xbb\xbf"[..]), 0..50),
            at_a_time in 1_usize..40
        ) {
            let start = first_bytes(&mut BufReader::with_capacity(at_a_time, &bytes[..])).unwrap();
            prop_assert_eq!(Encoding::of(&start), Encoding::of(&bytes));
        }
    }
}
