//! The input of `kv import` and `kv verify`: its flags, the choice of its format, and its records.
//!
//! Promises: without `--format`, the first record decides whether the input is NDJSON or may be an
//! export of another store. NDJSON from a pipe, and everything with `--raw`, is returned as it
//! arrives. Every other input is examined whole before its first record is returned. A record whose expiry cannot be
//! kept is an error, unless the user drops all expiries.

use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::{Path, PathBuf};

use clap::Args;

use super::input::{RereadableInput, Text, is_file, open, open_raw};
use super::omissions::Omissions;
use super::other_stores::{Beginning, ExportRecords, Mismatch, Store, beginning, check_all};
use super::record_end::RecordEnd;
use super::records::{Dialect, Format, Record, RecordError, Records};
use super::survey::{Refusal, survey};
use super::{CommandError, print, quote};
use crate::limits::{IMPORT_RECORD_BYTES_MAX, IMPORT_SURVEY_QUIET};
use tetrarch_runtime::Env;

/// The advice for a record whose expiry cannot be kept.
pub(super) const DROP_EXPIRY: &str = "--drop-expiry takes all keys as permanent";

/// The format of an input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum InputFormat {
    /// One JSON object per line.
    Ndjson,
    /// Key, tab, value; or the columns that a header names.
    Tsv,
    /// Stanzas separated by blank lines, as `apt-cache dumpavail` prints them.
    Deb822,
    /// The output of `consul kv export`, or its records.
    Consul,
    /// The output of `etcdctl get -w json`, or its records.
    Etcd,
}

/// The reader of a format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reader {
    Lines(Format),
    Export(Store),
}

impl Reader {
    const fn record_end(self) -> RecordEnd {
        match self {
            Self::Lines(_) => RecordEnd::Line,
            Self::Export(_) => RecordEnd::Object,
        }
    }
}

impl From<InputFormat> for Reader {
    fn from(format: InputFormat) -> Self {
        match format {
            InputFormat::Ndjson => Self::Lines(Format::Ndjson),
            InputFormat::Tsv => Self::Lines(Format::Tsv),
            InputFormat::Deb822 => Self::Lines(Format::Deb822),
            InputFormat::Consul => Self::Export(Store::Consul),
            InputFormat::Etcd => Self::Export(Store::Etcd),
        }
    }
}

/// How to read an input.
#[derive(Clone, Copy, Debug, Default, Args)]
pub(super) struct SourceArgs {
    /// The format of the records. Without it: ndjson, unless the input is an export of Consul or
    /// etcd.
    #[arg(long, value_enum)]
    pub(super) format: Option<InputFormat>,
    /// Skips the first line as a header (tsv). The header `key`, `value` is skipped without this flag.
    #[arg(long, conflicts_with = "raw")]
    header: bool,
    /// Takes the first line as a record, even if it looks like column names (tsv).
    #[arg(long, conflicts_with_all = ["header", "raw"])]
    no_header: bool,
    /// Takes every byte unchanged and records as they arrive, without detecting a format, byte-order
    /// mark, encoding, quotation marks or header. Without this flag all of the input is read before
    /// anything is written, except NDJSON from a pipe. The header that `kv export` writes still applies.
    #[arg(long)]
    raw: bool,
    /// Takes all keys as permanent. Without this flag a record fails if its expiry cannot be kept, such as that of a
    /// key with a lease in an export of etcd.
    #[arg(long)]
    drop_expiry: bool,
    /// Accepts an input without records. Without this flag that is an error, since the export has probably failed.
    #[arg(long)]
    allow_empty: bool,
}

/// The records of an input.
pub(super) struct Source {
    parser: Parser,
    drops_expiry: bool,
}

enum Parser {
    Lines(Box<Records<Text>>),
    Export(Box<ExportRecords<Text>>),
}

impl Parser {
    fn lines(text: Text, format: Format, dialect: Dialect) -> Self {
        Self::Lines(Box::new(Records::new(text, format, dialect)))
    }

    fn export(text: Text, store: Store) -> Self {
        Self::Export(Box::new(ExportRecords::new(text, store)))
    }
}

impl Source {
    /// What has been left out of the records so far.
    pub(super) fn omissions(&mut self) -> &mut Omissions {
        match &mut self.parser {
            Parser::Lines(records) => &mut records.omissions,
            Parser::Export(records) => &mut records.omissions,
        }
    }
}

impl Iterator for Source {
    type Item = Result<Record, RecordError>;

    fn next(&mut self) -> Option<Self::Item> {
        let read = match &mut self.parser {
            Parser::Lines(records) => records.next(),
            Parser::Export(records) => records.next(),
        };
        Some(match read? {
            Ok(record) if self.drops_expiry => Ok(record.without_expiry()),
            Ok(Record { line, key, expiry_error: Some(why), .. }) => {
                let reason = format!("key \"{}\": {why}; {DROP_EXPIRY}", quote::key(&key));
                Err(RecordError { line, reason, last: false })
            }
            other => other,
        })
    }
}

/// An input that was examined whole, and can be read again.
pub(super) struct Examined {
    input: RereadableInput,
    file: PathBuf,
    reader: Reader,
    dialect: Dialect,
    args: SourceArgs,
}

impl Examined {
    /// Reads the records from the beginning.
    pub(super) fn records(&self) -> Result<Source, CommandError> {
        let text = self.input.text();
        let text = text.map_err(|error| CommandError::file("read", &self.file, &error))?;
        Ok(self.args.source(match self.reader {
            Reader::Lines(format) => Parser::lines(text, format, self.dialect),
            Reader::Export(store) => Parser::export(text, store),
        }))
    }
}

/// An input that is ready to be read.
pub(super) enum Input {
    Arriving(Source),
    Whole(Examined),
}

impl Input {
    pub(super) fn into_records(self) -> Result<Source, CommandError> {
        match self {
            Self::Arriving(source) => Ok(source),
            Self::Whole(examined) => examined.records(),
        }
    }
}

/// An input whose format is known well enough to decide whether all of it is read first.
enum Begun {
    Arriving(Source),
    /// All of it is read first: the text of a pipe that has been opened, or else the file.
    Whole(Option<Text>),
}

impl SourceArgs {
    /// Fails for flags that do not go together.
    pub(super) fn check(self) -> Result<(), CommandError> {
        if (self.header || self.no_header) && self.format != Some(InputFormat::Tsv) {
            return Err(CommandError::usage("--header and --no-header apply only to tsv"));
        }
        Ok(())
    }

    /// Fails for an input without records, unless the user expects that.
    pub(super) fn check_records(self, has_records: bool) -> Result<(), CommandError> {
        if has_records || self.allow_empty {
            return Ok(());
        }
        Err(CommandError::failed(
            "the input has no records: check the command that wrote it, or pass --allow-empty if there are no keys",
        ))
    }

    const fn source(self, parser: Parser) -> Source {
        Source { parser, drops_expiry: self.drop_expiry }
    }

    /// Opens the records of a file; `-` is standard input. Fails if the input is ambiguous.
    pub(super) async fn open(self, file: PathBuf, env: &Env) -> Result<Input, CommandError> {
        let path = file.clone();
        match env.tasks.blocking(move || self.begin(&path)).await? {
            Begun::Arriving(source) => Ok(Input::Arriving(source)),
            Begun::Whole(pipe) => {
                let reading = env.tasks.blocking(move || self.read_whole(&file, pipe));
                with_note_if_slow(reading).await.map(Input::Whole)
            }
        }
    }

    /// Opens the records as [`Self::open`] does, on this thread.
    #[cfg(test)]
    pub(super) fn open_here(self, file: &Path) -> Result<Source, CommandError> {
        match self.begin(file)? {
            Begun::Arriving(source) => Ok(source),
            Begun::Whole(pipe) => self.read_whole(file, pipe)?.records(),
        }
    }

    fn begin(self, file: &Path) -> Result<Begun, CommandError> {
        let reader = self.format.map_or(Reader::Lines(Format::Ndjson), Reader::from);
        if self.raw {
            let text: Text = Box::new(reader.record_end().required_in(open_raw(file)?));
            return Ok(Begun::Arriving(self.source(match reader {
                Reader::Lines(format) => Parser::Lines(Box::new(Records::raw(text, format))),
                Reader::Export(store) => Parser::export(text, store),
            })));
        }
        if reader != Reader::Lines(Format::Ndjson) || is_file(file)? {
            return Ok(Begun::Whole(None));
        }
        let mut text = open(file)?;
        if self.format.is_none() {
            let (found, whole) =
                peek_beginning(text).map_err(|error| CommandError::file("read", file, &error))?;
            if !matches!(found, Beginning::Other | Beginning::Doubtful) {
                return Ok(Begun::Whole(Some(whole)));
            }
            text = whole;
        }
        // Each line of NDJSON can be interpreted alone, so a pipe without an end is not buffered.
        let text = Box::new(RecordEnd::Line.required_in(text));
        Ok(Begun::Arriving(self.source(Parser::lines(text, Format::Ndjson, Dialect::default()))))
    }

    fn read_whole(self, file: &Path, pipe: Option<Text>) -> Result<Examined, CommandError> {
        // Without a format, only the pipe of an export is copied.
        let end = self.format.map_or(RecordEnd::Object, |format| Reader::from(format).record_end());
        let input = match pipe {
            Some(text) => RereadableInput::of_pipe(text, file, end)?,
            None => RereadableInput::open(file, end)?,
        };
        self.examine(input, file.to_owned()).map_err(|refusal| {
            CommandError::failed(format!("{}: {refusal}\nnothing was written", file.display()))
        })
    }

    fn examine(self, input: RereadableInput, file: PathBuf) -> Result<Examined, Refusal> {
        let reader = match self.format {
            Some(format) => Reader::from(format),
            None => match beginning(input.text()?) {
                Beginning::Export(store) => Reader::Export(store),
                Beginning::Doubtful => Reader::Export(Store::Consul),
                Beginning::Array | Beginning::Other => Reader::Lines(Format::Ndjson),
            },
        };
        let format = match reader {
            Reader::Lines(format) => format,
            Reader::Export(store) => {
                let text = input.text()?;
                if is_export(text, store, self.format.is_none())? {
                    return Ok(Examined {
                        input,
                        file,
                        reader,
                        dialect: Dialect::default(),
                        args: self,
                    });
                }
                Format::Ndjson
            }
        };
        let header = (self.header || self.no_header).then_some(self.header);
        let dialect = survey(&input, format, header)?;
        if dialect.title && header.is_none() {
            print::note("the first line is a header, and is skipped (--no-header imports it)");
        }
        if dialect.quoted {
            print::note(
                "the columns are quoted; the quotation marks are removed (--raw keeps them)",
            );
        }
        if dialect.empty_columns > 0 {
            print::note("all lines end with a tab, which is removed (--raw keeps it)");
        }
        Ok(Examined { input, file, reader: Reader::Lines(format), dialect, args: self })
    }
}

/// Whether all of an input is an export of this store; if not, it is NDJSON.
fn is_export(text: impl BufRead, store: Store, is_detected: bool) -> Result<bool, Refusal> {
    let name = store.format();
    let refused = |error: RecordError, advice| Refusal::Line {
        line: error.line,
        why: format!("{} (in an export of {store})", error.reason),
        advice,
    };
    match check_all(text, store, is_detected) {
        Ok(()) if is_detected => {
            print::note(format!("the input is an export of {store}; its base64 is decoded"));
            Ok(true)
        }
        Ok(()) => Ok(true),
        Err(Mismatch::Syntax(error)) => Err(refused(error, "correct the file, or export again")),
        Err(Mismatch::Record(error)) => Err(refused(
            error,
            "correct the record, or name the store with --format to skip it; --format ndjson decodes nothing",
        )),
        Err(Mismatch::KeysOnly) => Err(Refusal::Line {
            line: 1,
            why: "no key of this export of etcd has a value".to_owned(),
            advice: "export without --keys-only, or use --format etcd if all values are empty",
        }),
        Err(Mismatch::Ndjson(RecordError { line, reason, .. })) => {
            print::note(format!(
                "the input begins like an export of {store}, but line {line} does not fit: {reason}; \
                 it is read as ndjson, and no base64 is decoded (--format {name} decodes it)"
            ));
            Ok(false)
        }
    }
}

/// A reader that keeps what it has read, and its first error.
struct Recorder {
    text: Text,
    seen: Vec<u8>,
    error: Option<io::Error>,
}

impl Read for Recorder {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        if self.error.is_some() || self.seen.len() >= IMPORT_RECORD_BYTES_MAX {
            return Ok(0);
        }
        let count = self.text.read(to).unwrap_or_else(|error| {
            self.error = Some(error);
            0
        });
        self.seen.extend(to.iter().take(count));
        Ok(count)
    }
}

/// Examines the first record of a pipe, and returns all of its text again.
fn peek_beginning(text: Text) -> io::Result<(Beginning, Text)> {
    let mut recorder = Recorder { text, seen: Vec::new(), error: None };
    let found = beginning(BufReader::new(&mut recorder));
    match recorder.error {
        Some(error) => Err(error),
        None => Ok((found, Box::new(Cursor::new(recorder.seen).chain(recorder.text)))),
    }
}

/// Prints a note if reading takes long, since nothing is written meanwhile and the input may be
/// endless.
async fn with_note_if_slow<T>(reading: impl Future<Output = T>) -> T {
    let mut reading = std::pin::pin!(reading);
    if let Ok(read) = tokio::time::timeout(IMPORT_SURVEY_QUIET, &mut reading).await {
        return read;
    }
    print::note(
        "reading all of the input before anything is written; --raw writes records as they arrive",
    );
    reading.await
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;

    use super::*;

    #[test]
    fn input_without_an_end_is_refused_in_each_format() {
        let formats = InputFormat::value_variants().iter().map(|format| (*format, false));
        for (format, raw) in formats.chain([(InputFormat::Tsv, true)]) {
            let args = SourceArgs { format: Some(format), raw, ..SourceArgs::default() };
            let reason = match args.open_here(Path::new("/dev/zero")) {
                Ok(source) => source.last().unwrap().unwrap_err().reason,
                Err(error) => error.text,
            };
            assert!(reason.contains("longer than any record"), "{format:?}: {reason}");
        }
    }
}
