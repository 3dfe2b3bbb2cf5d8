//! Gives a request the cluster time, on which the clocks of a majority agree, or refuses it.
//!
//! A deadline that one wrong clock has decided would make a copy lose a key, or revive an expired one. A node that has
//! just started needs a moment for its first comparison, so the request waits for that.

use crate::limits::{CLUSTER_TIME_POLL, CLUSTER_TIME_WAIT_MAX};
use crate::{ErrorKind, ServiceError};
use tetrarch_runtime::{Env, Instant};

/// Returns the cluster time in milliseconds since 1970.
///
/// # Errors
///
/// `Unavailable` if the clocks of no majority are known to agree.
pub async fn known_time_ms(env: &Env, deadline: Instant) -> Result<u64, ServiceError> {
    let began = env.clock.now();
    let wait = CLUSTER_TIME_WAIT_MAX.min(deadline.since(began) / 2);
    loop {
        if let Some(ms) = env.cluster_time().known_ms() {
            return Ok(ms);
        }
        if !env.cluster_clock().awaits_first_answer() || env.clock.now().since(began) >= wait {
            let reason = "this request needs the time, and the clocks of no majority of the nodes agree: \
                          correct the clocks that `tetrarch cluster health` names, or start the stopped nodes";
            return Err(ErrorKind::Unavailable { reason: reason.to_owned() }.into());
        }
        tokio::time::sleep(CLUSTER_TIME_POLL).await;
    }
}
