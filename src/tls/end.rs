//! The end of a certificate.
//!
//! Promises: a wait for the end follows the wall clock, also when it is set or the machine was
//! suspended.

use std::time::Duration;

use super::limits::CERTIFICATE_END_CHECK;
use tetrarch_runtime::Clock;

/// The time from which a certificate proves nothing: the earliest end in its chain, with that of the
/// authority. In milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CertificateEnd(pub u64);

impl CertificateEnd {
    /// Returns the time until the end; zero from then on.
    pub fn left(self, clock: &dyn Clock) -> Duration {
        Duration::from_millis(self.0.saturating_sub(clock.wall_ms()))
    }

    /// Returns whether the certificate has ended.
    pub fn has_passed(self, clock: &dyn Clock) -> bool {
        self.left(clock).is_zero()
    }

    /// Waits until at most `before` is left.
    pub async fn wait(self, before: Duration, clock: &dyn Clock) {
        loop {
            let left = self.left(clock).saturating_sub(before);
            if left.is_zero() {
                return;
            }
            tokio::time::sleep(left.min(CERTIFICATE_END_CHECK)).await;
        }
    }
}
