//! All output of the command line to the terminal.
//!
//! Promises: results go to standard output unchanged, notes to standard error. Colours appear only
//! where the stream is a terminal that supports them (`anstream` decides). The first failed write
//! to standard output is recorded, and later output is dropped: [`written`] and [`lost`] report it.
//! A closed pipe is not an error, since its reader needs no more.

use std::fmt::Display;
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd;
use std::time::Duration;

use anstyle::{AnsiColor, Style};
use parking_lot::Mutex;
use rustix::io::Errno;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::Notify;

use super::CommandError;

/// The pause before a retry when standard output is full and non-blocking.
const FULL_PAUSE: Duration = Duration::from_millis(5);

/// The error after which standard output is no longer written.
static BROKEN: Mutex<Option<io::Error>> = Mutex::new(None);

/// Notified when that error occurs.
static BREAKS: Notify = Notify::const_new();

/// Prints a line of the result.
pub(super) fn line(text: impl Display) {
    bytes(format!("{text}\n").as_bytes());
}

/// Prints several lines of the result that the command has laid out, such as a table.
pub(super) fn lines(text: impl Display) {
    bytes(format!("{text}\n").as_bytes());
}

/// Prints text of the result with colours.
pub(super) fn coloured(text: &str) {
    match anstream::AutoStream::choice(&io::stdout()) {
        anstream::ColorChoice::Never => {
            bytes(anstream::adapter::strip_str(text).to_string().as_bytes());
        }
        _ => bytes(text.as_bytes()),
    }
}

/// Prints bytes of the result unchanged.
pub(super) fn bytes(bytes: &[u8]) {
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

/// Prints a note to standard error.
pub(super) fn note(text: impl Display) {
    drop(writeln!(anstream::stderr().lock(), "{text}"));
}

/// Prints an error to standard error.
pub(super) fn error(text: &str) {
    let style = AnsiColor::Red.on_default().bold();
    note(format!("{style}error:{style:#} {text}"));
}

/// Adds a style to text; it is dropped where colours are not supported.
pub(super) fn styled(style: Style, text: impl Display) -> String {
    format!("{style}{text}{style:#}")
}
