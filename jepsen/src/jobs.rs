//! The pool in which `test-all` and `self-test` make several runs at a time.
//!
//! Promises: jobs begin in the given order. Each has threads of its own, so that its file operations and
//! checks do not delay the clients and proxies of other runs. A panic ends only its own job.

use std::io;
use std::num::NonZeroUsize;

use futures_util::{Stream, StreamExt as _, stream};
use tokio::signal::unix::{SignalKind, signal};

use crate::progress::Progress;

/// Why a job has no result.
#[derive(Debug, thiserror::Error)]
pub enum JobError {
    /// Its threads could not be created.
    #[error("the runtime cannot start: {0}")]
    Runtime(#[from] io::Error),
    /// The process received SIGINT.
    #[error("interrupted")]
    Interrupted,
    /// The harness has a bug outside its clients.
    #[error("the harness panicked: {0}")]
    Panicked(#[from] tokio::task::JoinError),
}

/// The settings of a pool.
#[derive(Clone, Copy, Debug)]
pub struct Pool {
    /// The number of jobs at a time.
    pub jobs: NonZeroUsize,
    /// Whether a job that runs alone shows a progress line.
    pub shows_progress: bool,
}

impl Pool {
    /// Calls `work` for each item, and yields each item with its result as soon as that is known.
    pub(crate) fn run<I: Clone + Send + 'static, T: Send + 'static>(
        self,
        items: Vec<I>,
        work: impl AsyncFn(&I, &Progress) -> T + Clone + Send + 'static,
    ) -> impl Stream<Item = (I, Result<T, JobError>)> + Unpin {
        // The lines of concurrent runs would overwrite each other.
        let shows_progress = self.shows_progress && self.jobs == NonZeroUsize::MIN;
        let running = stream::iter(items).map(move |item| {
            let (own, work) = (item.clone(), work.clone());
            let job = tokio::task::spawn_blocking(move || {
                on_a_runtime(async { work(&own, &Progress::new(shows_progress)).await })
            });
            async move { (item, job.await.unwrap_or_else(|panic| Err(panic.into()))) }
        });
        Box::pin(running.buffer_unordered(self.jobs.get()))
    }
}

/// Runs a future to its end, or until the process is interrupted: it is then dropped, which ends
/// everything that it has started.
pub(crate) fn on_a_runtime<T>(work: impl Future<Output = T>) -> Result<T, JobError> {
    tokio::runtime::Builder::new_multi_thread().enable_all().build()?.block_on(async {
        let mut terminate = signal(SignalKind::terminate())?;
        tokio::select! {
            done = work => Ok(done),
            _ = terminate.recv() => Err(JobError::Interrupted),
            _ = tokio::signal::ctrl_c() => Err(JobError::Interrupted),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_panic_ends_only_its_job() {
        let pool = Pool { jobs: NonZeroUsize::MIN, shows_progress: false };
        let ended = pool.run(vec![1, 0, 2], async |divisor: &u32, _: &Progress| 6 / divisor);
        let ended: Vec<_> = ended.collect().await;
        assert!(matches!(ended[..], [(1, Ok(6)), (0, Err(JobError::Panicked(_))), (2, Ok(3))]));
    }
}
