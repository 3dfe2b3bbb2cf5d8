//! Waits for a condition by checking it repeatedly.
//!
//! Why it exists: tests must not sleep for a fixed time and hope. The time limit only prevents
//! hanging, and is far above what any machine needs; no test asserts a time.

use std::time::Duration;

use tokio::time::Instant;

/// How often the condition is checked.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The time limit of a wait: a hung test is worse than a failed one.
pub(crate) const GIVE_UP_AFTER: Duration = Duration::from_secs(120);

/// Waits until `check` succeeds. Its error says what is still missing; the last one is printed when
/// the time is over.
pub(crate) async fn wait_until<T>(what: &str, check: impl AsyncFnMut() -> Result<T, String>) -> T {
    wait_at_most(GIVE_UP_AFTER, what, check).await
}

/// Like [`wait_until`], with a separate time limit, for conditions that take long.
pub(crate) async fn wait_at_most<T>(
    limit: Duration,
    what: &str,
    check: impl AsyncFnMut() -> Result<T, String>,
) -> T {
    match poll_at_most(limit, check).await {
        Ok(found) => found,
        Err(missing) => panic!("gave up after {limit:?} waiting until {what}: {missing}"),
    }
}

/// Waits until `check` succeeds, and returns its last error when the time is over.
pub(crate) async fn poll_at_most<T>(
    limit: Duration,
    mut check: impl AsyncFnMut() -> Result<T, String>,
) -> Result<T, String> {
    let started = Instant::now();
    loop {
        match check().await {
            Err(_) if started.elapsed() < limit => tokio::time::sleep(POLL_INTERVAL).await,
            last => return last,
        }
    }
}
