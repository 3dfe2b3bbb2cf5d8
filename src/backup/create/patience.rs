//! Decides how long a backup repeats a read that fails, as it does while a node restarts.

use std::future::Future;

use tetrarch_client::ClientError;
use tetrarch_runtime::{Env, Moment};

use crate::error::BackupError;
use crate::limits::{NODE_RETRY_PAUSE, NODE_WAIT_MAX, STREAM_BREAKS_MAX};

/// The failures of one read.
#[derive(Debug, Default)]
pub(crate) struct Patience {
    /// Since when no node has answered.
    failing_since: Option<Moment>,
    /// The most bytes that a stream has given before it broke.
    farthest: u64,
    /// The streams that broke since one got farther than all before it.
    breaks: u32,
}

impl Patience {
    /// Pauses after all nodes have failed. Returns `false` if they have failed for too long.
    pub(crate) async fn pause(&mut self, env: &Env) -> bool {
        let since = *self.failing_since.get_or_insert(env.clock.now());
        if env.clock.now().since(since) >= NODE_WAIT_MAX {
            return false;
        }
        tokio::time::sleep(NODE_RETRY_PAUSE).await;
        true
    }

    /// Records a stream that broke after these bytes. Returns whether to read it again: always if it got
    /// farther than before, since the chunks that are stored already take no time.
    pub(super) fn allows_break(&mut self, bytes: u64) -> bool {
        self.failing_since = None;
        self.breaks = if bytes > self.farthest { 0 } else { self.breaks + 1 };
        self.farthest = self.farthest.max(bytes);
        self.breaks < STREAM_BREAKS_MAX
    }
}

/// Returns whether the same request may succeed later, or at another node.
pub(crate) fn may_pass(error: &ClientError) -> bool {
    match error {
        ClientError::Unreachable { .. }
        | ClientError::NoAnswer { .. }
        | ClientError::CutOff { .. }
        | ClientError::TimeUp => true,
        ClientError::Unsure { last } => may_pass(last),
        ClientError::Strange { status, .. } => *status >= 500,
        // `refused`: the replica has moved.
        ClientError::Refused { problem, .. } => {
            problem.status >= 500 || problem.status == 429 || problem.code == "refused"
        }
        _ => false,
    }
}

/// Repeats a request to the cluster while its error may pass. `what` says what failed.
pub(crate) async fn patiently<T, F: Future<Output = Result<T, ClientError>>>(
    what: &str,
    env: &Env,
    mut request: impl FnMut() -> F,
) -> Result<T, BackupError> {
    let mut patience = Patience::default();
    loop {
        let source = match request().await {
            Ok(answer) => return Ok(answer),
            Err(source) => source,
        };
        if !may_pass(&source) || !patience.pause(env).await {
            return Err(BackupError::Cluster { what: what.to_owned(), source });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_is_read_again_as_long_as_it_gets_farther() {
        let mut patience = Patience::default();
        assert!((1..100).all(|bytes| patience.allows_break(bytes)));
        let more = (0..100).take_while(|_| patience.allows_break(99)).count();
        assert_eq!(more + 1, STREAM_BREAKS_MAX as usize);
    }

    #[tokio::test(start_paused = true)]
    async fn request_is_repeated_for_a_limited_time_if_its_error_may_pass() {
        let env = Env::tokio();
        let began = env.clock.now();
        let waited = || env.clock.now().since(began);
        let refused = patiently("x", &env, || async { Err::<(), _>(ClientError::Key) }).await;
        assert!(refused.is_err() && waited().is_zero());
        let restarting = || async {
            if waited() < NODE_WAIT_MAX / 2 { Err(ClientError::TimeUp) } else { Ok(()) }
        };
        patiently("x", &env, restarting).await.unwrap();
        let dead = patiently("x", &env, || async { Err::<(), _>(ClientError::TimeUp) }).await;
        assert!(dead.is_err() && waited() <= 2 * NODE_WAIT_MAX);
    }
}
