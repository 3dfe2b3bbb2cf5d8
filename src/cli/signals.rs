//! Ctrl-C and SIGTERM for the commands other than `serve`.
//!
//! A command that must clean up listens for these signals here. Any other command ends by their default action. The
//! kernel has no default action for PID 1, which is what the command of a container runs as. So in PID 1 a task ends
//! the process.

use std::io;

use parking_lot::Mutex;
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::CommandError;
use tetrarch_runtime::Tasks;

/// The signals that the running command handles itself.
static HANDLED: Mutex<Vec<SignalKind>> = Mutex::new(Vec::new());

/// Listens for a signal, which from now on no longer ends the process.
pub(super) fn listen(kind: SignalKind) -> io::Result<Signal> {
    let listener = signal(kind)?;
    let mut handled = HANDLED.lock();
    if !handled.contains(&kind) {
        handled.push(kind);
    }
    Ok(listener)
}

/// Completes on Ctrl-C.
pub(super) async fn interrupted() {
    received(SignalKind::interrupt()).await;
}

/// Completes on Ctrl-C or SIGTERM.
pub(super) async fn stopped() {
    tokio::select! {
        () = interrupted() => {}
        () = received(SignalKind::terminate()) => {}
    }
}

async fn received(kind: SignalKind) {
    match listen(kind) {
        Ok(mut listener) => drop(listener.recv().await),
        Err(_) => std::future::pending().await,
    }
}

/// In process 1, lets Ctrl-C and SIGTERM end a command that does not handle them.
#[allow(clippy::exit, reason = "the command may be blocked, for example on its standard input")]
pub(super) fn end_process_1_on_signals(tasks: &Tasks, as_json: bool) {
    if std::process::id() != 1 {
        return;
    }
    for kind in [SignalKind::interrupt(), SignalKind::terminate()] {
        let Ok(mut listener) = signal(kind) else { continue };
        tasks.spawn("signal of process 1", async move {
            listener.recv().await;
            if HANDLED.lock().contains(&kind) {
                return;
            }
            let text = "the command was interrupted, and may have taken effect: check that before you run it again".to_owned();
            super::print_failure(&CommandError { code: CommandError::UNKNOWN, text }, as_json);
            std::process::exit(CommandError::UNKNOWN.into());
        });
    }
}
