//! The phases of the comparison with etcd in which a node is degraded, or clients offer three times the capacity.
//!
//! Promises: both stores get new nodes behind the same proxies, and the same open-loop load. Clients wait for the
//! response and never retry. The sick node leads all written keys, and no client uses it. Afterwards every acknowledged
//! write is read back.

use std::ops::Range;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use tokio::time::{Instant, sleep, sleep_until};

use super::Bench;
use super::clusters::{StoreCluster, TetrarchCluster, options, pause};
use super::members::EtcdCluster;
use super::settings::ComparisonPhase;
use super::table::{Figure, Measured, PeerReport};
use crate::fast_load::LoadConnections;
use crate::fast_load::driver::SampleCheck;
use crate::fast_load::tetrarch::ClientBehaviour;
use crate::limits::{
    BENCH_CHECK_CONCURRENCY, BENCH_GAP_WAIT_MAX, BENCH_IN_TIME, BENCH_OP_MAX, BENCH_TAGS_MAX,
};
use crate::peer_proxy::{Link, PeerProxies};
use crate::stats::{LatencyHistogram, per_second, ratio};
use crate::targets::{OperationError, Target};
use crate::test_cluster::{TestCluster, TestClusterOptions};
use tetrarch_local_cluster::resume_process;

/// How long the overload lasts. Both stores need seconds to react, so the second half shows the steady state.
const PEAK_END: Duration = Duration::from_secs(16);

/// The writes per second beside a sick node, and the length of their values.
const SICK_RATE: f64 = 50.0;
const SICK_VALUE_BYTES: usize = 128;

/// A starved node runs for the first time, and is stopped for the second.
const STARVED: [Duration; 2] = [Duration::from_millis(25), Duration::from_millis(475)];

/// The bottleneck of the overload is the network, so that a load generator on the same machine can exceed it. Each
/// node adds this much to the bandwidth that all share.
const NODE_BYTES_PER_SECOND: u64 = 3_000_000 / 8;
const OVERLOAD_VALUE_BYTES: usize = 30_000;

/// The closed loop that measures the capacity.
const CAPACITY_CALLERS: u64 = 12;
const CAPACITY_TIME: Duration = Duration::from_secs(6);

/// The offered loads during and after the peak, as multiples of the capacity.
const PEAK: f64 = 3.0;
const AFTER_PEAK: f64 = 0.3;

/// One of the two stores.
#[derive(Clone, Copy, Debug)]
pub(super) enum Store {
    Tetrarch,
    Etcd,
}

#[derive(Clone, Copy, Debug)]
enum Stress {
    /// The connections that other nodes open to the node deliver nothing. Its own work.
    NoInbound,
    Starved,
    Overload,
}

impl Stress {
    const fn name(self) -> &'static str {
        match self {
            Self::NoInbound => "node accepts no peers",
            Self::Starved => "node starved of CPU",
            Self::Overload => "3 x capacity",
        }
    }
}

/// Returns the remark that explains the rows.
pub(super) fn remark(sick_duration: Duration) -> String {
    format!(
        "The node that leads the written keys is sick for {} s, while the others get {SICK_RATE} PUTs a second. For the overload, all traffic \
         between the nodes shares 3 Mbit/s per node, and clients offer three times the store's own capacity in values of 30 kB.",
        sick_duration.as_secs()
    )
}

/// A write of an open load.
struct Sample {
    key: String,
    /// Its start, from the beginning of the load.
    at: Duration,
    took: Duration,
    result: Result<(), OperationError>,
}

impl Sample {
    fn is_ok_within(&self, limit: Duration) -> bool {
        self.result.is_ok() && self.took <= limit
    }
}

/// Sends a write at each of these times, to the sites in turn, and waits for all responses.
async fn offer(
    connections: &dyn LoadConnections,
    sites: &[u64],
    prefix: &str,
    starts: Vec<Duration>,
    value: &[u8],
) -> Vec<Sample> {
    let began = Instant::now();
    let writes = starts.into_iter().zip(sites.iter().cycle()).zip(0..).map(
        async |((at, site), number): (_, u64)| {
            sleep_until(began + at).await;
            let mut connection = connections.connection(number * connections.sites() + site - 1);
            connection.set_time_limit(BENCH_GAP_WAIT_MAX);
            let key = format!("{prefix}stress/{number}");
            let result = connection.put(&key, value).await;
            Sample { key, at, took: (began + at).elapsed(), result }
        },
    );
    join_all(writes).await
}

/// Returns evenly spaced starts within a period.
fn starts(period: Range<Duration>, rate: f64) -> impl Iterator<Item = Duration> {
    let times = (0_u32..).map(move |number| Duration::from_secs_f64(f64::from(number) / rate));
    let Range { start, end } = period;
    times.map(move |at| start + at).take_while(move |at| *at < end)
}

fn percent(samples: &[Sample], counts: impl Fn(&Sample) -> bool) -> f64 {
    100.0
        * ratio(samples.iter().filter(|sample| counts(sample)).count() as u64, samples.len() as u64)
}

/// Returns the seconds from `from` to the start of the last write that was late or failed.
fn last_late(samples: &[Sample], from: Duration) -> f64 {
    let late = samples.iter().rfind(|sample| !sample.is_ok_within(BENCH_IN_TIME));
    late.map_or(0.0, |sample| sample.at.saturating_sub(from).as_secs_f64())
}

type Figures = Vec<(&'static str, &'static str, Option<f64>)>;

fn sick_figures(samples: &[Sample], duration: Duration) -> Figures {
    let mut steady = LatencyHistogram::default();
    for sample in samples.iter().filter(|sample| sample.at >= duration / 2) {
        // A quick failure must not look like a quick write.
        steady.record(if sample.result.is_ok() { sample.took } else { BENCH_GAP_WAIT_MAX });
    }
    vec![
        (
            "PUTs within 1 s",
            "%",
            Some(percent(samples, |sample| sample.is_ok_within(BENCH_IN_TIME))),
        ),
        ("last late PUT", "s", Some(last_late(samples, Duration::ZERO))),
        ("p99 in the second half", "ms", (steady.count() > 0).then(|| steady.quantile_ms(0.99))),
    ]
}

fn overload_figures(samples: &[Sample], capacity: f64) -> Figures {
    let (peak, _) = samples.split_at(samples.partition_point(|sample| sample.at < PEAK_END));
    let is_goodput = |it: &&Sample| {
        it.is_ok_within(BENCH_OP_MAX) && (PEAK_END / 2..PEAK_END).contains(&(it.at + it.took))
    };
    let goodput =
        per_second(peak.iter().filter(is_goodput).count() as u64, PEAK_END.as_secs_f64() / 2.0);
    let is_unknown = |sample: &Sample| matches!(sample.result, Err(OperationError::Unknown(_)));
    vec![
        ("capacity", "/s", Some(capacity)),
        ("goodput within 5 s", "% of capacity", Some(100.0 * goodput / capacity)),
        ("unknown outcomes", "%", Some(percent(peak, is_unknown))),
        ("last late PUT after the peak", "s", Some(last_late(samples, PEAK_END))),
    ]
}

/// Returns the writes per second of a closed loop.
async fn capacity(connections: &dyn LoadConnections, value: &[u8]) -> Result<f64, String> {
    let began = Instant::now();
    let callers = (0..CAPACITY_CALLERS).map(async |caller| {
        let (mut connection, mut acked) = (connections.connection(caller), 0_u64);
        while began.elapsed() < CAPACITY_TIME {
            let result = connection.put(&format!("capacity/{caller}/{acked}"), value).await;
            acked += u64::from(result.is_ok());
        }
        acked
    });
    match join_all(callers).await.into_iter().sum() {
        0 => Err("no write passed the throttled links".to_owned()),
        acked => Ok(per_second(acked, began.elapsed().as_secs_f64())),
    }
}

/// Lets a process run for a twentieth of the time, for this long.
async fn starve(pid: u32, duration: Duration) -> Result<(), String> {
    let ([runs, stands], began) = (STARVED, Instant::now());
    while began.elapsed() < duration {
        pause(Some(pid))?;
        sleep(stands).await;
        resume_process(pid).map_err(|error| format!("process {pid} cannot be resumed: {error}"))?;
        sleep(runs).await;
    }
    Ok(())
}

/// Returns a prefix of keys that this site leads, as etcd's leader does all keys.
async fn tag_led_by(cluster: &dyn StoreCluster, site: u64) -> Result<String, String> {
    for tag in (0..BENCH_TAGS_MAX).map(|number| format!("{{{number}}}")) {
        if cluster.placement(site, &tag).await?.leader == Some(site) {
            return Ok(tag);
        }
    }
    Err(format!("site {site} leads no keys"))
}

/// Overloads a cluster, and lets it recover; returns the writes and the figures.
async fn overload(
    cluster: &dyn StoreCluster,
    proxies: &PeerProxies,
    value: &[u8],
) -> Result<(Vec<Sample>, Figures), String> {
    // This waits until the leaders are in their places.
    cluster.victim().await?;
    let connections = cluster.site_connections().await?;
    let sites: Vec<u64> = (1..=connections.sites()).collect();
    let link = Link::Throttled(NODE_BYTES_PER_SECOND * connections.sites());
    sites.iter().for_each(|site| proxies.set(*site, link));
    let capacity = capacity(&*connections, value).await?;
    let peak = starts(Duration::ZERO..PEAK_END, capacity * PEAK);
    let recovery = starts(PEAK_END..PEAK_END * 2, capacity * AFTER_PEAK);
    let samples = offer(&*connections, &sites, "", peak.chain(recovery).collect(), value).await;
    sites.iter().for_each(|site| proxies.set(*site, Link::Open));
    let figures = overload_figures(&samples, capacity);
    Ok((samples, figures))
}

/// Degrades the node that leads the written keys for this long; returns the writes and the figures.
async fn degrade(
    stress: Stress,
    duration: Duration,
    cluster: &dyn StoreCluster,
    proxies: &PeerProxies,
    value: &[u8],
) -> Result<(Vec<Sample>, Figures), String> {
    let victim = cluster.victim().await?;
    let connections = cluster.site_connections().await?;
    let pid = (1..)
        .zip(cluster.pids().await)
        .find(|(site, _)| *site == victim)
        .ok_or("the sick node has exited")?
        .1;
    let sites: Vec<u64> = (1..=connections.sites()).filter(|site| *site != victim).collect();
    let tag = tag_led_by(cluster, victim).await?;
    let sickness = async {
        if matches!(stress, Stress::Starved) {
            return starve(pid, duration).await;
        }
        proxies.set(victim, Link::Blocked);
        sleep(duration).await;
        proxies.set(victim, Link::Open);
        Ok(())
    };
    let starts = starts(Duration::ZERO..duration, SICK_RATE).collect();
    let load = offer(&*connections, &sites, &tag, starts, value);
    let (injected, samples) = tokio::join!(sickness, load);
    let figures = sick_figures(&samples, duration);
    injected.map(|()| (samples, figures))
}

/// Reads the acknowledged writes back. A read that fails is repeated while the cluster recovers. Every node must serve
/// some, since the figures would otherwise be those of a dead node too.
async fn read_back(
    target: &dyn Target,
    samples: &[Sample],
    value: &[u8],
) -> Result<SampleCheck, String> {
    let began = Instant::now();
    let read = async |(key, site): (&str, u64)| loop {
        match target.read_back(site, key).await {
            Ok(view) => return Ok(view.values.first().is_some_and(|found| found.value == value)),
            Err(error) if began.elapsed() > 4 * BENCH_GAP_WAIT_MAX => {
                return Err(format!("{key} cannot be read back at node {site}: {error}"));
            }
            Err(_) => sleep(super::clusters::POLL_PAUSE).await,
        }
    };
    let acked = samples.iter().filter(|it| it.result.is_ok()).map(|it| it.key.as_str());
    let reads = acked.zip((1..=target.sites()).cycle()).map(&read);
    let mut reads = stream::iter(reads).buffer_unordered(BENCH_CHECK_CONCURRENCY);
    let mut sample = SampleCheck { checked: 0, wrong: 0 };
    while let Some(is_right) = reads.next().await {
        sample.checked += 1;
        sample.wrong += u64::from(!is_right?);
    }
    Ok(sample)
}

impl Bench<'_> {
    /// Measures the selected ones of these phases for one store.
    pub(super) async fn stress(
        &self,
        name: &str,
        store: Store,
        measured: &mut Measured,
        report: &mut PeerReport,
    ) -> Result<(), String> {
        for (phase, stress, value_bytes) in [
            (ComparisonPhase::Sick, Stress::NoInbound, SICK_VALUE_BYTES),
            (ComparisonPhase::Sick, Stress::Starved, SICK_VALUE_BYTES),
            (ComparisonPhase::Overload, Stress::Overload, OVERLOAD_VALUE_BYTES),
        ] {
            if !self.settings.conditions.includes(phase) {
                continue;
            }
            let name = format!("{name}: {}", stress.name());
            self.report_step(name.clone());
            let proxies = PeerProxies::new(&self.env.tasks);
            let cluster = self.start_behind(store, &proxies).await?;
            let value: Vec<u8> =
                (0..value_bytes).map(|_| self.env.rng.next().to_be_bytes()[0]).collect();
            let (samples, figures) = match stress {
                Stress::Overload => overload(&*cluster, &proxies, &value).await?,
                Stress::NoInbound | Stress::Starved => {
                    let duration = self.settings.conditions.sick_duration();
                    degrade(stress, duration, &*cluster, &proxies, &value).await?
                }
            };
            let read = read_back(&*cluster.target(), &samples, &value).await;
            self.count_read_back(&name, read, report)?;
            cluster.stop().await;
            measured.stress.extend(figures.into_iter().map(|(what, unit, value)| Figure {
                what: format!("{}: {what}", stress.name()),
                unit: unit.to_owned(),
                value,
            }));
        }
        Ok(())
    }

    async fn start_behind(
        &self,
        store: Store,
        proxies: &PeerProxies,
    ) -> Result<Box<dyn StoreCluster>, String> {
        let (settings, conditions, env) = (self.settings, &self.settings.conditions, self.env);
        let (root, nodes) =
            (settings.root.join(format!("{store:?}-stress").to_lowercase()), conditions.nodes());
        Ok(match store {
            Store::Etcd => Box::new(
                EtcdCluster::start_with(
                    &settings.program,
                    nodes,
                    root,
                    conditions.api,
                    Some(proxies),
                    env,
                )
                .await?,
            ),
            Store::Tetrarch => {
                let options = TestClusterOptions { nodes, ..options(root, conditions.groups) };
                let cluster = TestCluster::start_with(options, &[], Some(proxies), env).await;
                let behaviour = ClientBehaviour {
                    pinned: true,
                    idempotency_keys: false,
                    http2: conditions.http2,
                };
                Box::new(TetrarchCluster::of(
                    cluster.map_err(|error| error.to_string())?,
                    behaviour,
                    env,
                )?)
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::super::settings::{SHORT_SICK_DURATION, SICK_DURATION};
    use super::*;

    #[test]
    fn only_timely_acknowledgements_are_goodput() {
        let second = Duration::from_secs(1);
        let sample = |at: Duration| {
            let (took, result) = match at.as_secs() {
                0..12 | 18.. => (second / 10, Ok(())),
                12..14 => (second * 6, Ok(())),
                14..18 => (second, Err(OperationError::unknown("timed out"))),
            };
            Sample { key: String::new(), at, took, result }
        };
        let peak = starts(Duration::ZERO..PEAK_END, 4.0);
        let samples: Vec<_> = peak.chain(starts(PEAK_END..PEAK_END * 2, 1.0)).map(sample).collect();
        let values =
            |figures: Figures| figures.into_iter().filter_map(|it| it.2).collect::<Vec<_>>();
        assert_eq!(values(overload_figures(&samples, 4.0)), [4.0, 50.0, 12.5, 1.0]);
        assert_eq!(values(sick_figures(&samples[..64], PEAK_END))[..2], [75.0, 15.75]);
    }

    #[test]
    fn second_half_of_a_minute_is_after_a_slow_leader_has_moved() {
        let p99_ms = |duration| {
            let sample = |at: Duration| {
                let took = Duration::from_millis(if at.as_secs() < 10 { 475 } else { 2 });
                Sample { key: String::new(), at, took, result: Ok(()) }
            };
            let samples: Vec<_> = starts(Duration::ZERO..duration, SICK_RATE).map(sample).collect();
            sick_figures(&samples, duration)[2].2.unwrap()
        };
        assert!(p99_ms(SHORT_SICK_DURATION) > 400.0);
        assert!(p99_ms(SICK_DURATION) < 3.0);
    }
}
