//! Runs the backups of a node apart from the node, on two threads of their own.
//!
//! Why it exists: a call on a network file system can block for ever, libraries can panic, and hashing and
//! compression take time. None of this may reach the threads that serve requests.
//!
//! One thread runs the tasks, and one runs their blocking calls in order. A heartbeat passes through both, so it
//! stops while either is blocked. A blocked call is never given up: it may still change the location, so the lock
//! must stay, and each further try would only block another thread.
//!
//! Promises: the node never waits for these threads, not even when it stops.

use std::cell::Cell;
use std::io;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::watch;

use crate::error::BackupError;
use crate::limits::{SCHEDULE_CALL_CHECK_EVERY, SCHEDULE_CALL_MAX};
use tetrarch_runtime::task::panic_text;

const NAME: &str = "backups";

thread_local!(static IS_OWN: Cell<bool> = const { Cell::new(false) });

/// Returns whether the calling thread is one of the two.
pub(super) fn is_current() -> bool {
    IS_OWN.get()
}

/// Starts the threads, which run `work` to its end. Returns their heartbeat.
pub(super) fn start<F>(work: impl FnOnce() -> F + Send + 'static) -> io::Result<watch::Receiver<()>>
where
    F: Future<Output = ()>,
{
    let (beat, heartbeat) = watch::channel(());
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().max_blocking_threads(1).thread_name(NAME);
    let runtime = builder.on_thread_start(|| IS_OWN.set(true)).build()?;
    let (give, take) = std::sync::mpsc::sync_channel::<tokio::runtime::Runtime>(1);
    let started = std::thread::Builder::new().name(NAME.to_owned()).spawn(move || {
        IS_OWN.set(true);
        let Ok(runtime) = take.recv() else { return };
        runtime.spawn(async move {
            #[allow(clippy::disallowed_methods, reason = "no simulation runs these threads")]
            while tokio::task::spawn_blocking(|| ()).await.is_ok() && beat.send(()).is_ok() {
                tokio::time::sleep(SCHEDULE_CALL_CHECK_EVERY).await;
            }
        });
        runtime.block_on(work());
    });
    // A task must not drop a runtime, which it would if the thread had it and did not start.
    if let Err(unsent) = give.send(runtime) {
        unsent.0.shutdown_background();
    }
    started.map(|_detached| heartbeat)
}

/// Calls `report` with `true` when the heartbeat has stopped for [`SCHEDULE_CALL_MAX`] or `every`, and with
/// `false` when it goes on. Returns when the threads have ended.
pub(super) async fn watch(
    mut heartbeat: watch::Receiver<()>,
    every: Duration,
    report: impl Fn(bool),
) {
    let within = SCHEDULE_CALL_CHECK_EVERY + SCHEDULE_CALL_MAX.min(every);
    loop {
        let beat = match tokio::time::timeout(within, heartbeat.changed()).await {
            Ok(beat) => beat,
            Err(_elapsed) => {
                report(true);
                let beat = heartbeat.changed().await;
                report(false);
                beat
            }
        };
        if beat.is_err() {
            return;
        }
    }
}

/// Runs a future, and turns its panic into an error.
pub(super) async fn contain<T>(
    work: impl Future<Output = Result<T, BackupError>>,
) -> Result<T, BackupError> {
    let ended = AssertUnwindSafe(work).catch_unwind().await;
    ended.unwrap_or_else(|panic| Err(BackupError::Panic(panic_text(&*panic))))
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::sync::{mpsc::unbounded_channel, oneshot};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn blocked_call_is_reported_and_blocks_nothing_else() {
        for is_on_pool in [false, true] {
            let (answer, blocked) = mpsc::channel::<()>();
            let (began, has_begun) = oneshot::channel();
            let call = move || {
                began.send(is_current()).unwrap();
                blocked.recv().unwrap();
                Ok(())
            };
            let heartbeat = start(move || async move {
                match is_on_pool {
                    true => crate::directory::on_disk(call).await.unwrap(),
                    false => call().unwrap(),
                }
            });
            assert!(has_begun.await.unwrap() && !is_current());
            let (report, mut reports) = unbounded_channel();
            let watching =
                watch(heartbeat.unwrap(), Duration::MAX, |hangs| report.send(hangs).unwrap());
            tokio::join!(watching, async {
                assert!(reports.recv().await.unwrap());
                answer.send(()).unwrap();
                assert!(!reports.recv().await.unwrap());
            });
        }
    }

    #[tokio::test]
    async fn panic_becomes_an_error() {
        let error = contain::<()>(async { panic!("in a library") }).await.unwrap_err();
        assert!(matches!(&error, BackupError::Panic(text) if text == "in a library"), "{error}");
    }
}
