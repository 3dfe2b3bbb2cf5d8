//! The time by which `kv export`, `kv import` and `kv verify` judge the deadlines of keys.
//!
//! An exported file has *deadlines*, the wall times at which keys expire, while a cluster counts TTLs. A wrong clock on
//! either side would make an import take live keys for expired. So these commands use the cluster time, on which a
//! majority of the nodes agree, and not the clock of this machine. A cluster of one node has no majority to ask: its
//! clock counts only if this machine's confirms it.
//!
//! Promises: the cluster is asked once, and only when a key has a deadline.

use std::time::Duration;

use tokio::sync::OnceCell;

use crate::limits::ONLY_NODE_CLOCK_ERROR_MAX;
use tetrarch_client::Client;
use tetrarch_runtime::{Env, Instant};
use tetrarch_wire::{TimeSourceView, TimeView};

/// Asks a cluster for its time.
#[derive(Debug)]
pub(super) struct DeadlineClock {
    client: Client,
    env: Env,
    /// The answer with the instant of its arrival, or why the time is unknown.
    answer: OnceCell<Result<(u64, Instant), String>>,
}

impl DeadlineClock {
    pub(super) fn new(client: Client, env: &Env) -> Self {
        Self { client, env: env.clone(), answer: OnceCell::new() }
    }

    /// Returns the time in milliseconds since 1970, or why it is unknown and what to do.
    pub(super) async fn now_ms(&self) -> Result<u64, String> {
        let (told_ms, at) = self.answer.get_or_init(|| self.ask()).await.clone()?;
        let passed_ms = u64::try_from(self.env.clock.now().since(at).as_millis()).unwrap_or(0);
        Ok(told_ms.saturating_add(passed_ms))
    }

    async fn ask(&self) -> Result<(u64, Instant), String> {
        let asked = self.client.cluster_time().await;
        let view = asked.map_err(|error| format!("cannot read the cluster's time: {error}"))?;
        Ok((checked(&view, self.env.clock.wall_ms())?, self.env.clock.now()))
    }
}

/// Returns the time that a node has told, if it can be trusted.
fn checked(view: &TimeView, own_ms: u64) -> Result<u64, String> {
    let difference = Duration::from_millis(view.now_ms.abs_diff(own_ms));
    match view.source {
        TimeSourceView::OnlyNode if difference > ONLY_NODE_CLOCK_ERROR_MAX => Err(format!(
            "keys have deadlines, and the clock of the cluster's only node differs from this machine's by {} s: \
             correct the wrong one",
            difference.as_secs()
        )),
        TimeSourceView::OnlyNode | TimeSourceView::Majority => Ok(view.now_ms),
        _ => Err("keys have deadlines, and the clocks of no majority of the nodes agree: correct the clocks that \
                  `tetrarch cluster health` names, or start the stopped nodes"
            .to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_single_clock_decides_a_deadline() {
        let (noon, hour) = (1_800_000_000_000, 3_600_000);
        let now_ms = |source, own_ms| checked(&TimeView::new(noon, source, 6), own_ms).ok();
        assert_eq!(now_ms(TimeSourceView::Majority, noon + hour), Some(noon));
        assert_eq!(now_ms(TimeSourceView::OnlyNode, noon + 900), Some(noon));
        assert_eq!(now_ms(TimeSourceView::OnlyNode, noon - hour), None);
        assert_eq!(now_ms(TimeSourceView::Unknown, noon), None);
    }
}
