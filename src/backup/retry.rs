//! Decides how often and how long a request to the cluster is repeated, as it must be while a node restarts.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use tetrarch_client::ClientError;
use tetrarch_runtime::{Clock, Env, Instant};

use crate::error::{BackupError, failed};
use crate::limits::{
    HOME_WAIT_MAX, IMPORT_TRIES, NODE_RETRY_PAUSE, NODE_WAIT_MAX, STREAM_BREAKS_MAX, WRITE_TRIES,
};

/// The retries that one request has left. The default has none.
#[derive(Default)]
pub(crate) struct RetryBudget {
    /// The number of tries, however long they take.
    tries: u32,
    failures: u32,
    /// With a clock, more tries follow for `wait_max` from `failing_since`.
    clock: Option<Arc<dyn Clock>>,
    wait_max: Duration,
    failing_since: Option<Instant>,
    /// The most bytes that a stream has given before it broke.
    farthest: u64,
    /// The streams that broke since one got farther than all before it.
    breaks: u32,
}

impl RetryBudget {
    pub(crate) fn for_read(env: &Env) -> Self {
        Self { clock: Some(Arc::clone(&env.clock)), wait_max: NODE_WAIT_MAX, ..Self::default() }
    }

    /// A home that is down must not hold up the backup of the rest for long.
    pub(crate) fn for_home(env: &Env) -> Self {
        Self { wait_max: HOME_WAIT_MAX, ..Self::for_read(env) }
    }

    pub(crate) fn for_write() -> Self {
        Self { tries: WRITE_TRIES, ..Self::default() }
    }

    /// The client does not repeat an import, so its tries fail at once while a node restarts.
    pub(crate) fn for_import(env: &Env) -> Self {
        Self { tries: IMPORT_TRIES, ..Self::for_read(env) }
    }

    pub(crate) const fn has_failed_try(&self) -> bool {
        self.failures > 0
    }

    /// Counts a failed try, and pauses before the next one. Returns `false` if the budget is used up.
    pub(crate) async fn pause(&mut self) -> bool {
        self.failures += 1;
        if self.failures >= self.tries {
            let Some(now) = self.clock.as_ref().map(|clock| clock.now()) else { return false };
            if now.since(*self.failing_since.get_or_insert(now)) >= self.wait_max {
                return false;
            }
        }
        tokio::time::sleep(NODE_RETRY_PAUSE).await;
        true
    }

    /// Does what [`Self::pause`] does if an error is retryable. However long overload lasts, it counts as one
    /// failed try.
    pub(crate) async fn pause_after(&mut self, error: &ClientError) -> bool {
        if error.is_overload() {
            (self.failures, self.failing_since) = (0, None);
        }
        error.is_retryable() && self.pause().await
    }

    /// Repeats a request while its error is retryable and the budget lasts.
    pub(crate) async fn retry<T, E, F: Future<Output = Result<T, E>>>(
        mut self,
        is_retryable: fn(&E) -> bool,
        mut request: impl FnMut() -> F,
    ) -> Result<T, E> {
        loop {
            match request().await {
                Err(error) if is_retryable(&error) && self.pause().await => {}
                done => return done,
            }
        }
    }

    /// Records a stream that broke after these bytes. Returns whether to read it again: always if it got
    /// farther than before, since the chunks that are stored already take no time.
    pub(crate) fn allows_break(&mut self, bytes: u64) -> bool {
        self.failing_since = None;
        self.breaks = if bytes > self.farthest { 0 } else { self.breaks + 1 };
        self.farthest = self.farthest.max(bytes);
        self.breaks < STREAM_BREAKS_MAX
    }
}

/// Returns whether a read may succeed later, or at another node: `refused` says that a replica has moved.
pub(crate) fn is_retryable_read(error: &ClientError) -> bool {
    error.is_retryable() || error.code() == Some("refused")
}

/// Repeats a read of the cluster. `what` says what failed.
pub(crate) async fn retry_read<T, F: Future<Output = Result<T, ClientError>>>(
    what: &str,
    env: &Env,
    request: impl FnMut() -> F,
) -> Result<T, BackupError> {
    RetryBudget::for_read(env).retry(is_retryable_read, request).await.map_err(failed(what))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_is_read_again_as_long_as_it_gets_farther() {
        let mut budget = RetryBudget::default();
        assert!((1..100).all(|bytes| budget.allows_break(bytes)));
        let more = (0..100).take_while(|_| budget.allows_break(99)).count();
        assert_eq!(more + 1, STREAM_BREAKS_MAX as usize);
    }

    #[tokio::test(start_paused = true)]
    async fn read_is_repeated_for_a_limited_time_if_its_error_is_retryable() {
        let env = Env::tokio();
        let began = env.clock.now();
        let waited = || env.clock.now().since(began);
        let refused = retry_read("x", &env, || async { Err::<(), _>(ClientError::Key) }).await;
        assert!(refused.is_err() && waited().is_zero());
        let restarting = || async {
            if waited() < NODE_WAIT_MAX / 2 { Err(ClientError::TimeUp) } else { Ok(()) }
        };
        retry_read("x", &env, restarting).await.unwrap();
        let dead = retry_read("x", &env, || async { Err::<(), _>(ClientError::TimeUp) }).await;
        assert!(dead.is_err() && waited() <= 2 * NODE_WAIT_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_has_its_tries_and_an_import_outlasts_a_restart() {
        let env = Env::tokio();
        let lasts = async |mut budget: RetryBudget| {
            let began = env.clock.now();
            while budget.pause().await {}
            (budget.failures, env.clock.now().since(began))
        };
        assert_eq!(lasts(RetryBudget::for_write()).await.0, WRITE_TRIES);
        let (_, waited) = lasts(RetryBudget::for_import(&env)).await;
        assert!((NODE_WAIT_MAX..2 * NODE_WAIT_MAX).contains(&waited));
    }
}
