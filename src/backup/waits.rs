//! Tells the user of a command which call on a directory does not return.
//!
//! Why it exists: a call on a network file system can block for ever. The call is never given up, since it may
//! still change the location.

use std::fmt::Display;
use std::pin::pin;
use std::sync::Arc;

use super::limits::DIRECTORY_WAIT_QUIET_MAX;
use super::location::Location;

/// Reports calls on a location that take long. The default reports none.
#[derive(Clone, Debug, Default)]
pub struct Waits(Option<Arc<Reporter>>);

#[derive(Debug)]
struct Reporter {
    location: Location,
    warn: fn(&str),
    /// Held by the call that was reported, so that parallel calls give one warning.
    reported: tokio::sync::Mutex<()>,
}

impl Waits {
    /// Reports calls on a directory. Requests to an object store have time limits instead.
    pub fn new(location: &Location, warn: fn(&str)) -> Self {
        let reporter =
            Reporter { location: location.clone(), warn, reported: tokio::sync::Mutex::new(()) };
        Self(matches!(location, Location::Directory(_)).then(|| Arc::new(reporter)))
    }

    /// Waits for a call that does `action` with `object`, and says so if it takes long.
    pub async fn during<T>(
        &self,
        action: &str,
        object: &(dyn Display + Sync),
        call: impl Future<Output = T>,
    ) -> T {
        let Some(reporter) = &self.0 else { return call.await };
        let mut call = pin!(call);
        if let Ok(ended) = tokio::time::timeout(DIRECTORY_WAIT_QUIET_MAX, &mut call).await {
            return ended;
        }
        let reported = reporter.reported.try_lock();
        if reported.is_ok() {
            (reporter.warn)(&format!(
                "{} does not answer, and the command waits to {action} {object}: check its file \
                 system, or end the command with Ctrl-C",
                reporter.location
            ));
        }
        call.await
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slow_calls_are_reported_once_and_not_given_up() {
        static SAID: Mutex<Vec<String>> = Mutex::new(Vec::new());
        let waits =
            Waits::new(&Location::Directory("/b".into()), |text| SAID.lock().push(text.into()));
        let call = |time| waits.during("read", &"x", tokio::time::sleep(time));
        call(DIRECTORY_WAIT_QUIET_MAX / 2).await;
        assert!(SAID.lock().is_empty());
        for times in 1..=2 {
            tokio::join!(call(DIRECTORY_WAIT_QUIET_MAX * 9), call(DIRECTORY_WAIT_QUIET_MAX * 9));
            assert_eq!(SAID.lock().len(), times);
        }
        assert!(SAID.lock()[0].starts_with("/b does not answer, and the command waits to read x"));
    }
}
