//! All output of the command line to the terminal.
//!
//! Promises: results go to standard output, notes to standard error. No text of a server or of another user
//! can control the terminal: all control characters but tabs are escaped here. Only [`bytes`] is exact, and
//! only where standard output is no terminal. Colours appear only
//! where the stream is a terminal that supports them (`anstream` decides). The first failed write
//! to standard output is recorded, and later output is dropped: [`written`] and [`lost`] report it.
//! A closed pipe is not an error, since its reader needs no more. Secrets are redacted in all that goes to standard
//! error, and long messages are shortened.

use std::borrow::Cow;
use std::fmt::Display;
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::os::fd::AsFd;
use std::process::ExitCode;
use std::sync::LazyLock;
use std::time::Duration;

use anstyle::{AnsiColor, Style};
use parking_lot::Mutex;
use rustix::io::Errno;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::Notify;

use super::CommandError;
use crate::limits::PRINTED_BYTES_MAX;
use tetrarch_runtime::redacted;
use tetrarch_runtime::text::{MESSAGE_BYTES_MAX, escaped, shortened};

/// The pause before a retry when standard output is full and non-blocking.
const FULL_PAUSE: Duration = Duration::from_millis(5);

/// The error after which standard output is no longer written.
static BROKEN: Mutex<Option<io::Error>> = Mutex::new(None);

/// Notified when that error occurs.
static BREAKS: Notify = Notify::const_new();

/// Whether standard output is a terminal.
static IS_TERMINAL: LazyLock<bool> = LazyLock::new(|| io::stdout().is_terminal());

/// Prints a line of the result.
pub(super) fn line(text: impl Display) {
    exact(format!("{}\n", one_line(&text.to_string())).as_bytes());
}

/// Prints several lines of the result that the command has laid out, such as a table.
pub(super) fn lines(text: impl Display) {
    exact(format!("{}\n", several_lines(&text.to_string())).as_bytes());
}

fn one_line(text: &str) -> Cow<'_, str> {
    escaped(text, &['\t'])
}

fn several_lines(text: &str) -> Cow<'_, str> {
    escaped(text, &['\t', '\n'])
}

/// Prints text of the result with colours.
pub(super) fn coloured(text: &str) {
    let text = with_styles(text);
    match anstream::AutoStream::choice(&io::stdout()) {
        anstream::ColorChoice::Never => {
            exact(anstream::adapter::strip_str(&text).to_string().as_bytes());
        }
        _ => exact(text.as_bytes()),
    }
}

/// Escapes the control characters of several lines, except the styles that hide nothing.
fn with_styles(text: &str) -> String {
    let is_style = |code: &str| matches!(code.parse::<u8>(), Ok(0..=4 | 31..=36));
    let mut parts = text.split("\x1b[");
    let mut shown = several_lines(parts.next().unwrap_or_default()).into_owned();
    for part in parts {
        let is_kept = part.split_once('m').is_some_and(|(code, _)| is_style(code));
        shown.push_str(if is_kept { "\x1b[" } else { "\\u001b[" });
        shown.push_str(&several_lines(part));
    }
    shown
}

/// Clears the screen, if standard output gets colours.
pub(super) fn clear_screen() {
    if anstream::AutoStream::choice(&io::stdout()) != anstream::ColorChoice::Never {
        exact(b"\x1b[2J\x1b[H");
    }
}

/// Prints bytes of the result: unchanged, unless standard output is a terminal.
pub(super) fn bytes(bytes: &[u8]) {
    if *IS_TERMINAL {
        let text = String::from_utf8_lossy(bytes).replace("\r\n", "\n");
        exact(several_lines(&text).as_bytes());
    } else {
        exact(bytes);
    }
}

fn exact(bytes: &[u8]) {
    let mut broken = BROKEN.lock();
    if broken.is_none()
        && let Err(error) = write(bytes)
    {
        *broken = Some(error);
        BREAKS.notify_one();
    }
}

/// Writes without a buffer, which would hide an error of the last bytes.
fn write(mut bytes: &[u8]) -> io::Result<()> {
    let stdout = io::stdout();
    while !bytes.is_empty() {
        match rustix::io::write(&stdout, bytes) {
            Ok(0) => return Err(ErrorKind::WriteZero.into()),
            Ok(count) => bytes = bytes.get(count..).unwrap_or_default(),
            Err(Errno::INTR) => {}
            // Another program with the same standard output has made it non-blocking.
            Err(Errno::AGAIN) => std::thread::park_timeout(FULL_PAUSE),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Returns an error when a part of the result could not be written.
pub(super) fn written() -> Result<(), CommandError> {
    match &*BROKEN.lock() {
        Some(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(CommandError::failed(format!("standard output cannot be written: {error}")))
        }
        _ => Ok(()),
    }
}

/// Returns whether all of the result was written so far, also if its reader closed the pipe.
pub(super) fn is_complete() -> bool {
    BROKEN.lock().is_none()
}

/// Waits until standard output can no longer be written, even while nothing is written to it.
pub(super) async fn lost() {
    tokio::select! {
        () = BREAKS.notified() => {}
        () = closed() => {}
    }
}

/// Waits until the reader of a pipe or socket has closed it; forever if standard output is neither.
async fn closed() {
    let either = Interest::WRITABLE | Interest::ERROR;
    #[allow(
        deprecated,
        reason = "its successor is unsafe, and a descriptor that is owned stays open"
    )]
    let watched = io::stdout()
        .as_fd()
        .try_clone_to_owned()
        .and_then(|own| AsyncFd::with_interest(own, either));
    if let Ok(stdout) = watched {
        while let Ok(mut guard) = stdout.ready(either).await {
            if guard.ready().is_write_closed() || guard.ready().is_error() {
                return;
            }
            guard.clear_ready();
        }
    }
    std::future::pending::<()>().await;
}

/// Prints a JSON document on one line.
pub(super) fn json(value: &serde_json::Value) {
    line(value);
}

/// Returns a message for standard error, which may quote an input: without secrets, and within the limit.
fn message(text: &str) -> String {
    shortened(&redacted(text), PRINTED_BYTES_MAX).into_owned()
}

/// Shortens a line of the log. A line of JSON stays valid: its fields are shortened.
fn log_line(line: &str) -> Cow<'_, str> {
    if line.len() <= PRINTED_BYTES_MAX {
        return Cow::Borrowed(line);
    }
    let Ok(serde_json::Value::Object(mut fields)) = serde_json::from_str(line) else {
        return shortened(line, PRINTED_BYTES_MAX);
    };
    for field in fields.values_mut() {
        if let serde_json::Value::String(text) = field {
            *text = shortened(text, MESSAGE_BYTES_MAX).into_owned();
        }
    }
    Cow::Owned(format!("{}\n", serde_json::Value::Object(fields)))
}

/// Prints a note of one line to standard error.
pub(super) fn note(text: impl Display) {
    drop(writeln!(io::stderr().lock(), "{}", one_line(&message(&text.to_string()))));
}

/// Prints an error, which may have several lines, to standard error.
pub(super) fn error(text: &str) {
    let style = AnsiColor::Red.on_default().bold();
    let text = message(text);
    drop(writeln!(anstream::stderr().lock(), "{style}error:{style:#} {}", several_lines(&text)));
}

/// Prints why the arguments are refused, and returns the exit code for that.
pub(super) fn usage_error(error: &clap::Error) -> ExitCode {
    let text = error.render().ansi().to_string();
    drop(write!(anstream::stderr().lock(), "{}", with_styles(&message(&text))));
    ExitCode::from(CommandError::USAGE)
}

/// Prints the help, which has the values of environment variables, or the version.
pub(super) fn help(help: &clap::Error) {
    coloured(&redacted(&help.render().ansi().to_string()));
}

/// Writes the log to standard error. Each write must have whole lines.
pub(super) struct LogWriter;

impl Write for LogWriter {
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        io::stderr().write_all(log_line(&redacted(&String::from_utf8_lossy(lines))).as_bytes())?;
        Ok(lines.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

/// Adds a style to text; it is dropped where colours are not supported.
pub(super) fn styled(style: Style, text: impl Display) -> String {
    format!("{style}{}{style:#}", one_line(&text.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_and_log_lines_do_not_repeat_a_long_input() {
        let input = "x".repeat(4 * PRINTED_BYTES_MAX);
        let error = message(&format!("unknown field {input}\nnothing was changed"));
        assert!(error.len() <= PRINTED_BYTES_MAX && error.ends_with("x\nnothing was changed"));
        assert!(log_line(&input).len() <= PRINTED_BYTES_MAX);
        let line = format!("{}\n", serde_json::json!({"level": "WARN", "error": input}));
        let fields: serde_json::Value = serde_json::from_str(&log_line(&line)).unwrap();
        assert!(fields["level"] == "WARN" && fields.to_string().len() < 2 * MESSAGE_BYTES_MAX);
    }

    #[test]
    fn coloured_text_keeps_only_its_styles() {
        let own = styled(AnsiColor::Red.on_default().bold(), "a\n");
        let shown = with_styles(&format!("{own}\n\x1b[2Jm\x1b[8m\x1b]0;b\x07"));
        assert_eq!(shown, format!("{own}\n\\u001b[2Jm\\u001b[8m\\u001b]0;b\\u0007"));
        assert!(own.contains("a\\n"), "{own}");
    }
}
