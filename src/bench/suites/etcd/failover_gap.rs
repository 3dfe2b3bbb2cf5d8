//! Measures the longest time without a successful write after a node was killed or paused.
//!
//! Promises: each writer has its own key, and uses one node that does not fail; no write has an
//! idempotency key, and a failed one is followed by the next. Half of the writers wait for the store's
//! response. The others abandon a write that hangs, so that their gap shows when the store works
//! again. A gap that ends before the fault does not count, and one that never ends does.

use std::sync::OnceLock;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::clusters::{KeyPlacement, NodeFault, StoreCluster};
use crate::fast_load::LoadConnection;
use crate::limits::{
    BENCH_FAILURE_PAUSE, BENCH_GAP_WAIT_MAX, BENCH_GAP_WRITE_TIMEOUT, BENCH_GAP_WRITERS,
};
use tetrarch_runtime::{Env, Instant};

/// How long the writers work before the fault.
const WARMUP: Duration = Duration::from_secs(1);

/// Where and when the writers write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Situation {
    /// At any node, before and after the fault.
    Busy,
    /// The same, each at a node that has no replica of its key.
    NoReplica,
    /// Only after the fault, which meets quiesced groups.
    Quiesced,
}

/// The longest gaps, in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct FailoverGaps {
    /// The gap of the writers that wait; absent if the node led none of their keys.
    pub(super) waiting: Option<f64>,
    /// The gap of the other writers whose keys the node led.
    pub(super) led: Option<f64>,
    /// The gap of the other writers of all other keys.
    pub(super) others: Option<f64>,
}

/// A writer of one key.
#[derive(Debug, PartialEq)]
struct GapWriter {
    site: u64,
    key: String,
    /// Whether the node that fails leads the key.
    is_led: bool,
    waits: bool,
}

/// Returns a writer for each key that has a suitable site. Of the keys of the victim, and of the
/// others, every second one has a writer that waits.
fn writers(
    keys: Vec<(String, KeyPlacement)>,
    sites: u64,
    victim: u64,
    situation: Situation,
) -> Vec<GapWriter> {
    let mut writers: Vec<GapWriter> = Vec::new();
    for (key, placement) in keys {
        let is_suitable = |site: &u64| {
            let has_replica = placement.replicas.contains(site);
            *site != victim && !(situation == Situation::NoReplica && has_replica)
        };
        let is_led = placement.leader == Some(victim);
        let turn = writers.iter().filter(|writer| writer.is_led == is_led).count();
        if let Some(site) = (1..=sites).filter(is_suitable).cycle().nth(turn / 2) {
            writers.push(GapWriter { site, key, is_led, waits: turn % 2 == 0 });
        }
    }
    writers
}

/// Lets a site fail that leads, and measures the gaps for at least the time `watched`.
pub(super) async fn gaps(
    env: &Env,
    cluster: &mut dyn StoreCluster,
    fault: NodeFault,
    situation: Situation,
    watched: Duration,
) -> Result<FailoverGaps, String> {
    let victim = cluster.victim().await?;
    let mut keys = Vec::new();
    for key in (0..BENCH_GAP_WRITERS).map(|key| format!("gap/{key}")) {
        let placement = cluster.placement(victim, &key).await?;
        keys.push((key, placement));
    }
    let connections = cluster.site_connections().await?;
    let writers = writers(keys, connections.sites(), victim, situation);
    let failed_at = OnceLock::new();
    let clock = GapClock { env, failed_at: &failed_at, watched };
    let writing = join_all(writers.iter().map(async |writer| {
        let mut connection = connections.connection(writer.site - 1);
        connection.set_time_limit(BENCH_GAP_WAIT_MAX);
        clock.longest_gap(&mut *connection, writer).await
    }));
    let mut failing = async || {
        failed_at.get_or_init(|| env.clock.now());
        cluster.fail(victim, fault).await
    };
    let gaps = if situation == Situation::Quiesced {
        failing().await?;
        writing.await
    } else {
        let failing = async {
            sleep(WARMUP).await;
            failing().await
        };
        let (gaps, failed) = tokio::join!(writing, failing);
        failed.map(|()| gaps)?
    };
    // A paused process would delay the end of the cluster.
    cluster.fail(victim, NodeFault::Kill).await?;
    let longest = |is_selected: fn(&GapWriter) -> bool| {
        let selected = writers.iter().zip(&gaps).filter(|(writer, _)| is_selected(writer));
        selected.map(|(_, gap)| *gap).max().map(|gap| gap.as_secs_f64() * 1_000.0)
    };
    Ok(FailoverGaps {
        waiting: longest(|writer| writer.is_led).and(longest(|writer| writer.waits)),
        led: longest(|writer| !writer.waits && writer.is_led),
        others: longest(|writer| !writer.waits && !writer.is_led),
    })
}

/// The times that all writers share.
struct GapClock<'a> {
    env: &'a Env,
    failed_at: &'a OnceLock<Instant>,
    watched: Duration,
}

impl GapClock<'_> {
    /// Writes until a write succeeds after the watched time, or the time limit has passed too.
    async fn longest_gap(
        &self,
        connection: &mut dyn LoadConnection,
        writer: &GapWriter,
    ) -> Duration {
        let limit = if writer.waits { BENCH_GAP_WAIT_MAX } else { BENCH_GAP_WRITE_TIMEOUT };
        let mut last = self.failed_at.get().copied().unwrap_or_else(|| self.env.clock.now());
        let mut longest = Duration::ZERO;
        for number in 0_u64.. {
            let value = number.to_string();
            let put = timeout(limit, connection.put(&writer.key, value.as_bytes())).await;
            let (now, succeeded) = (self.env.clock.now(), matches!(put, Ok(Ok(()))));
            if let Some(failed_at) = self.failed_at.get() {
                longest = now.since(last).max(longest);
                let grace = if succeeded { Duration::ZERO } else { BENCH_GAP_WAIT_MAX };
                if now.since(*failed_at) >= self.watched + grace || self.env.tasks.is_stopping() {
                    break;
                }
            }
            if succeeded {
                last = now;
            }
            // A pause, so that the writers cause no relevant load.
            sleep(BENCH_FAILURE_PAUSE).await;
        }
        longest
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant as TokioInstant;

    use super::*;
    use crate::targets::OperationError;
    use tetrarch_runtime::boxed;

    /// A store that answers the writes of an outage only after seven seconds, with an error.
    struct Store {
        outage: std::ops::Range<TokioInstant>,
    }

    #[boxed]
    impl LoadConnection for Store {
        async fn put(&mut self, _key: &str, _value: &[u8]) -> Result<(), OperationError> {
            if !self.outage.contains(&TokioInstant::now()) {
                return Ok(());
            }
            sleep(Duration::from_secs(7)).await;
            Err(OperationError::unknown("timed out"))
        }

        async fn get(&mut self, _key: &str) -> Result<Option<&[u8]>, OperationError> {
            Ok(None)
        }
    }

    /// Returns the gap in whole seconds, for an outage of so many seconds.
    async fn gap(waits: bool, outage: u64) -> u64 {
        let (env, now) = (Env::tokio(), TokioInstant::now());
        let failed_at = OnceLock::from(env.clock.now());
        let clock = GapClock { env: &env, failed_at: &failed_at, watched: Duration::from_secs(2) };
        let mut store = Store { outage: now..now + Duration::from_secs(outage) };
        let writer = GapWriter { site: 1, key: "k".into(), is_led: true, waits };
        clock.longest_gap(&mut store, &writer).await.as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_writer_abandons_no_write() {
        assert_eq!([gap(false, 1).await, gap(true, 1).await], [1, 7]);
    }

    #[tokio::test(start_paused = true)]
    async fn gap_beyond_the_watched_time_is_measured() {
        assert_eq!(gap(false, 5).await, 5);
        assert_eq!(gap(false, 999).await, 2 + BENCH_GAP_WAIT_MAX.as_secs());
    }

    #[test]
    fn writers_avoid_the_victim_and_if_asked_the_replicas() {
        let chosen = |replicas: &[u64], situation| {
            let placement = || KeyPlacement { leader: Some(4), replicas: replicas.to_vec() };
            let keys = (0..4).map(|key| (key.to_string(), placement())).collect();
            let writers = writers(keys, 4, 4, situation);
            writers.iter().map(|writer| (writer.site, writer.waits)).collect::<Vec<_>>()
        };
        let both = |first, second| [(first, true), (first, false), (second, true), (second, false)];
        assert_eq!(chosen(&[1, 2, 4], Situation::Busy), both(1, 2));
        assert_eq!(chosen(&[1, 2, 4], Situation::NoReplica), both(3, 3));
        assert_eq!(chosen(&[1, 2, 3], Situation::NoReplica), []);
    }
}
