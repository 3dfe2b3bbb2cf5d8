//! The table of the comparison with etcd, with one row for each figure.
//!
//! Promises: a figure that was not measured is absent; a ratio is the median of the ratios of all
//! pairs, with the minimum and the maximum. Thresholds are fields of the JSON report only; no table
//! shows them.

use serde::{Deserialize, Serialize};

use super::costs::{Cost, cost_rows};
use super::settings::ComparisonSettings;
use crate::results::{Build, Machine};
use crate::results_file::ResultsFile;
use crate::stats::median;

/// The version of the format.
pub const VERSION: u32 = 2;

/// The report of the comparison.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PeerReport {
    /// The version of the format.
    pub version: u32,
    /// The machine.
    pub machine: Machine,
    /// The program.
    pub build: Build,
    /// The other store: name, version, API.
    pub peer: String,
    /// The command line that repeats it.
    pub command: String,
    /// When it began, in milliseconds since the Unix epoch.
    pub started_ms: u64,
    /// Remarks for the reader.
    pub remarks: Vec<String>,
    /// The conditions of all pairs.
    pub conditions: ComparisonSettings,
    /// The results of each pair.
    pub pairs: Vec<Pair>,
    /// The number of verified keys of both clusters.
    pub checked: u64,
    /// The number of keys without their acknowledged value.
    pub wrong: u64,
    /// The table.
    pub rows: Vec<Row>,
}

impl PeerReport {
    /// Counts wrong values, with a remark that names their store and phase.
    pub(super) fn count_wrong(&mut self, name: &str, wrong: u64) {
        self.wrong += wrong;
        self.remarks
            .extend((wrong > 0).then(|| format!("{name}: {wrong} reads returned a wrong value.")));
    }
}

impl ResultsFile for PeerReport {
    const VERSION: u32 = VERSION;

    fn version(&self) -> u32 {
        self.version
    }
}

/// The values of one figure, one for each pair.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Spread {
    /// The one in the middle.
    pub median: Option<f64>,
    /// The minimum.
    pub least: Option<f64>,
    /// The maximum.
    pub most: Option<f64>,
    /// All values, in the order of the pairs; absent where it was not measured.
    pub values: Vec<Option<f64>>,
}

impl Spread {
    pub(crate) fn of(values: Vec<Option<f64>>) -> Self {
        let known = || values.iter().copied().flatten();
        let (least, most) = (known().min_by(f64::total_cmp), known().max_by(f64::total_cmp));
        Self { median: median(known().collect()), least, most, values }
    }

    /// Returns the ratios to other values, pair by pair.
    pub(crate) fn divided_by(&self, other: &Self) -> Self {
        let ratios = self.values.iter().zip(&other.values).map(|(one, two)| {
            let (one, two) = one.zip(*two)?;
            (two > 0.0).then(|| one / two)
        });
        Self::of(ratios.collect())
    }
}

/// A compared figure.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Row {
    /// Its name.
    pub what: String,
    /// Its unit.
    pub unit: String,
    /// The values of Tetrarch.
    pub ours: Spread,
    /// The values of etcd.
    pub peer: Spread,
    /// Tetrarch's value divided by etcd's, for each pair. Absent or empty unless both were measured.
    pub ratio: Option<Spread>,
    /// The minimum requirement, as text.
    pub least: String,
    /// The goal, as text.
    pub aim: String,
    /// `aim`, `least`, `no`; absent when it was not measured.
    pub reached: Option<String>,
}

/// The results of both clusters, measured one after the other.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Pair {
    /// The results of Tetrarch.
    pub ours: Measured,
    /// The results of etcd.
    pub peer: Measured,
}

/// The results of one cluster in one pair.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Measured {
    /// The CPU load of idle nodes, in percent of a core.
    pub idle: Option<f64>,
    /// The CPU load of idle nodes with many groups.
    pub idle_many: Option<f64>,
    /// PUTs per second with many writers.
    pub put_per_s: Option<f64>,
    /// The CPU time of the nodes for one of these PUTs, in microseconds.
    pub put_cpu_us: Option<f64>,
    /// The 99th percentile of the latency of PUTs in an open load, in milliseconds.
    pub put_p99_at_rate: Option<f64>,
    /// The median latency of a single writer's PUTs, in milliseconds.
    pub put_alone: Option<f64>,
    /// GETs per second with many readers.
    pub get_per_s: Option<f64>,
    /// Keys per second that batches write.
    pub batch_per_s: Option<f64>,
    /// The memory of the largest node with all keys.
    pub rss_mib: Option<f64>,
    /// The longest time without a successful write to keys that the killed node led, in
    /// milliseconds, for clients that abandon a write that hangs.
    pub gap_led: Option<f64>,
    /// The same for all other keys.
    pub gap_others: Option<f64>,
    /// The same as `gap_led` after a node was paused.
    pub gap_led_stop: Option<f64>,
    /// The longest time without a successful write for clients that wait for their response.
    pub waiting: WaitingGaps,
    /// The same at a node without a replica.
    pub waiting_no_replica: WaitingGaps,
    /// The same for quiesced groups.
    pub waiting_quiesced: WaitingGaps,
    /// The CPU time of the load generator for a PUT, in microseconds.
    pub put_own_us: Option<f64>,
    /// The CPU time of the load generator for a GET, in microseconds.
    pub get_own_us: Option<f64>,
    /// PUTs per second of HTTP/1.1 clients at any node.
    pub plain_put_per_s: Option<f64>,
    /// GETs per second of the same clients.
    pub plain_get_per_s: Option<f64>,
    /// The figures of transactions that change two keys; for etcd, by blind puts.
    pub transfers: Transfers,
    /// The same with checked balances; for etcd, by read, compare and retry.
    pub checked_transfers: Transfers,
    /// The CPU load of nodes with idle watchers, in percent of a core.
    pub idle_watchers: Option<f64>,
    /// The CPU time, rate and latency of each load.
    pub costs: Vec<Cost>,
    /// The figures beside a sick node and under overload.
    pub stress: Vec<Figure>,
}

/// A figure that names its own row.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Figure {
    /// The name of the row.
    pub what: String,
    /// The unit.
    pub unit: String,
    /// The value, if there is one.
    pub value: Option<f64>,
}

/// The figures of transactions that change two keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Transfers {
    /// Transfers per second with many callers and many accounts.
    pub per_s: Option<f64>,
    /// The tries for one of these.
    pub tries: Option<f64>,
    /// The median latency of a single caller's transfers, divided by that of its PUTs.
    pub alone_to_put: Option<f64>,
    /// Transfers per second between few accounts.
    pub hot_per_s: Option<f64>,
    /// The longest of these, in milliseconds.
    pub hot_longest_ms: Option<f64>,
    /// Those of them that failed.
    pub hot_failed: Option<f64>,
    /// The tries for one that succeeded.
    pub hot_tries: Option<f64>,
    /// The CPU time of the nodes for a transfer with many accounts, in microseconds.
    pub cpu_us: Option<f64>,
    /// The same with few accounts.
    pub hot_cpu_us: Option<f64>,
}

/// The longest gap of waiting clients after each fault, in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct WaitingGaps {
    /// The gap after SIGKILL.
    pub kill: Option<f64>,
    /// The gap after SIGSTOP.
    pub stop: Option<f64>,
}

/// The requirement for a figure: goal and minimum.
#[derive(Clone, Copy, Debug)]
enum Threshold {
    /// The ratio must be at least this great.
    MinRatio(f64, f64),
    /// The ratio must be at most this great.
    MaxRatio(f64, f64),
    /// Tetrarch's own value must be at most this great.
    MaxValue(f64, f64),
    /// There is no requirement.
    Unjudged,
}

impl Threshold {
    fn format(self) -> [String; 2] {
        match self {
            Self::MinRatio(least, aim) => [least, aim].map(|times| format!(">= {times} x")),
            Self::MaxRatio(least, aim) => [least, aim].map(|times| format!("<= {times} x")),
            Self::MaxValue(least, aim) => [least, aim].map(|ms| format!("<= {ms} ms")),
            Self::Unjudged => ["-", "-"].map(str::to_owned),
        }
    }

    /// Returns which requirement is met by this ratio, or by Tetrarch's own value.
    fn reached(self, ratio: Option<f64>, ours: Option<f64>) -> Option<&'static str> {
        let (least, aim) = match self {
            Self::MinRatio(least, aim) => ratio.map(|ratio| (ratio >= least, ratio >= aim))?,
            Self::MaxRatio(least, aim) => ratio.map(|ratio| (ratio <= least, ratio <= aim))?,
            Self::MaxValue(least, aim) => ours.map(|ours| (ours <= least, ours <= aim))?,
            Self::Unjudged => return None,
        };
        Some(match (aim, least) {
            (true, _) => "aim",
            (false, true) => "least",
            (false, false) => "no",
        })
    }
}

/// A shorter time is no gap: it is the time between two writes on a busy machine.
const NO_GAP_MS: f64 = 100.0;

/// The requirements for the gap after each fault.
const AFTER_KILL: Threshold = Threshold::MaxValue(300.0, 100.0);
const AFTER_STOP: Threshold = Threshold::MaxValue(1_200.0, 800.0);

type MetricReader = fn(&Measured) -> Option<f64>;

/// Creates the table from the results.
pub(super) fn table(pairs: &[Pair], rate: f64) -> Vec<Row> {
    use Threshold::{MaxRatio, MaxValue, MinRatio, Unjudged};
    let gap = "gap after kill -9";
    let row = |what: &str, unit, ours: MetricReader, peer: MetricReader, threshold| {
        row(pairs, what, unit, ours, peer, threshold)
    };
    let same_metric = |what: &str, unit, metric: MetricReader, threshold| {
        row(what, unit, metric, metric, threshold)
    };
    let mut rows = vec![
        same_metric("PUT/s, 256 connections", "/s", |m| m.put_per_s, MinRatio(3.0, 5.0)),
        same_metric(
            &format!("p99 PUT at {rate:.0}/s"),
            "ms",
            |m| m.put_p99_at_rate,
            MaxRatio(0.4, 0.25),
        ),
        same_metric("PUT p50, 1 client", "ms", |m| m.put_alone, MaxRatio(0.6, 0.5)),
        same_metric("linearizable GET/s, 256", "/s", |m| m.get_per_s, MinRatio(2.0, 4.0)),
        same_metric("batched writes/s", "/s", |m| m.batch_per_s, MinRatio(2.0, 5.0)),
        same_metric("CPU of three nodes per PUT", "us", |m| m.put_cpu_us, MaxRatio(0.3, 0.2)),
        same_metric("idle CPU, few groups", "% of a core", |m| m.idle, MaxRatio(1.0, 1.0)),
        row(
            "idle CPU, 1,000 groups",
            "% of a core",
            |m| m.idle_many,
            |m| m.idle,
            MaxRatio(5.0, 1.0),
        ),
        same_metric("RSS per node, filled", "MiB", |m| m.rss_mib, MaxRatio(1.5, 1.0)),
        same_metric(&format!("{gap}: its keys"), "ms", |m| m.gap_led, MaxValue(3_000.0, 1_000.0)),
        same_metric(
            &format!("{gap}: others"),
            "ms",
            |m| m.gap_others,
            MaxValue(NO_GAP_MS, NO_GAP_MS),
        ),
        same_metric("generator CPU per PUT", "us", |m| m.put_own_us, Unjudged),
        same_metric("generator CPU per GET", "us", |m| m.get_own_us, Unjudged),
        same_metric("gap after SIGSTOP: its keys", "ms", |m| m.gap_led_stop, AFTER_STOP),
    ];
    let waiting: [(&str, MetricReader, Threshold); 6] = [
        ("kill -9", |m| m.waiting.kill, AFTER_KILL),
        ("SIGSTOP", |m| m.waiting.stop, AFTER_STOP),
        ("kill -9, no replica", |m| m.waiting_no_replica.kill, AFTER_KILL),
        ("SIGSTOP, no replica", |m| m.waiting_no_replica.stop, AFTER_STOP),
        ("kill -9, quiesced", |m| m.waiting_quiesced.kill, AFTER_KILL),
        ("SIGSTOP, quiesced", |m| m.waiting_quiesced.stop, AFTER_STOP),
    ];
    rows.extend(waiting.map(|(what, metric, threshold)| {
        same_metric(&format!("gap of waiting clients: {what}"), "ms", metric, threshold)
    }));
    rows.extend([
        same_metric("transfers/s, 256 callers", "/s", |m| m.transfers.per_s, MinRatio(0.8, 1.5)),
        same_metric(
            "transfer p50 to PUT p50, 1 client",
            "x",
            |m| m.transfers.alone_to_put,
            Unjudged,
        ),
        same_metric("hot keys: transfers/s", "/s", |m| m.transfers.hot_per_s, Unjudged),
        same_metric("hot keys: longest transfer", "ms", |m| m.transfers.hot_longest_ms, Unjudged),
        same_metric("hot keys: failed", "transfers", |m| m.transfers.hot_failed, Unjudged),
    ]);
    rows.extend(plain_rows(pairs));
    rows.extend(checked_transfer_rows(pairs));
    rows.extend(cost_rows(pairs));
    rows.extend(stress_rows(pairs));
    rows
}

fn stress_rows(pairs: &[Pair]) -> impl Iterator<Item = Row> {
    pairs.iter().take(1).flat_map(|pair| &pair.ours.stress).map(|Figure { what, unit, .. }| {
        unjudged_row(pairs, what, unit, |m| m.stress.iter().find(|it| it.what == *what)?.value)
    })
}

/// Returns the rows of the transfers whose balances were checked.
fn checked_transfer_rows(pairs: &[Pair]) -> [Row; 7] {
    let rows: [(&str, &str, MetricReader); 7] = [
        ("256 callers", "/s", |m| m.checked_transfers.per_s),
        ("256 callers: tries", "each", |m| m.checked_transfers.tries),
        ("1 client: p50 to PUT p50", "x", |m| m.checked_transfers.alone_to_put),
        ("hot keys", "/s", |m| m.checked_transfers.hot_per_s),
        ("hot keys: tries", "each", |m| m.checked_transfers.hot_tries),
        ("hot keys: longest", "ms", |m| m.checked_transfers.hot_longest_ms),
        ("hot keys: failed", "transfers", |m| m.checked_transfers.hot_failed),
    ];
    rows.map(|(what, unit, metric)| {
        unjudged_row(pairs, &format!("real transfers, {what}"), unit, metric)
    })
}

/// Returns the rows of plain clients, beside the only clients of etcd.
fn plain_rows(pairs: &[Pair]) -> [Row; 2] {
    let [put, get] = [(2.5, 4.0), (2.0, 3.0)].map(|(least, aim)| Threshold::MinRatio(least, aim));
    [
        row(pairs, "plain clients: PUT/s", "/s", |m| m.plain_put_per_s, |m| m.put_per_s, put),
        row(pairs, "plain clients: GET/s", "/s", |m| m.plain_get_per_s, |m| m.get_per_s, get),
    ]
}

/// Returns the row of a figure that both stores have, without a requirement.
pub(super) fn unjudged_row(
    pairs: &[Pair],
    what: &str,
    unit: &str,
    metric: impl Fn(&Measured) -> Option<f64>,
) -> Row {
    row(pairs, what, unit, &metric, &metric, Threshold::Unjudged)
}

fn row(
    pairs: &[Pair],
    what: &str,
    unit: &str,
    ours: impl Fn(&Measured) -> Option<f64>,
    peer: impl Fn(&Measured) -> Option<f64>,
    threshold: Threshold,
) -> Row {
    let our_values = Spread::of(pairs.iter().map(|pair| ours(&pair.ours)).collect());
    let peer_values = Spread::of(pairs.iter().map(|pair| peer(&pair.peer)).collect());
    let judges_ratio = matches!(threshold, Threshold::MinRatio(..) | Threshold::MaxRatio(..));
    let ratio = Some(our_values.divided_by(&peer_values))
        .filter(|ratio| judges_ratio || ratio.median.is_some());
    let reached =
        threshold.reached(ratio.as_ref().and_then(|ratio| ratio.median), our_values.median);
    let [least, aim] = threshold.format();
    Row {
        what: what.to_owned(),
        unit: unit.to_owned(),
        ours: our_values,
        peer: peer_values,
        ratio,
        least,
        aim,
        reached: reached.map(str::to_owned),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measured(put_per_s: f64) -> Measured {
        Measured { put_per_s: Some(put_per_s), ..Measured::default() }
    }

    fn pair(ours: Measured, peer: Measured) -> Pair {
        Pair { ours, peer }
    }

    #[test]
    fn ratio_is_the_median_of_all_pairs() {
        let pairs = [400.0, 100.0, 500.0].map(|ours| pair(measured(ours), measured(100.0)));
        let table = table(&pairs, 10_000.0);
        let put = &table[0];
        let ratio = put.ratio.clone().unwrap();
        assert_eq!((ratio.median, ratio.least, ratio.most), (Some(4.0), Some(1.0), Some(5.0)));
        assert_eq!(put.reached.as_deref(), Some("least"));
        // What was not measured is judged by nobody.
        assert_eq!((table[1].ours.median, table[1].reached.clone()), (None, None));
    }

    #[test]
    fn batch_row_compares_batches_of_both_stores() {
        let batches = |batch_per_s| Measured { batch_per_s: Some(batch_per_s), ..measured(100.0) };
        let table = table(&[pair(batches(3_000.0), batches(1_500.0))], 10.0);
        assert_eq!(table[4].ratio.as_ref().unwrap().median, Some(2.0));
        assert_eq!(table[4].reached.as_deref(), Some("least"));
    }

    #[test]
    fn json_rows_keep_their_thresholds() {
        let rows = serde_json::json!(table(&[pair(measured(500.0), measured(100.0))], 10.0));
        let fields = ["least", "aim", "reached"].map(|field| rows[0][field].as_str());
        assert_eq!(fields, [">= 3 x", ">= 5 x", "aim"].map(Some));
    }

    #[test]
    fn every_figure_of_both_stores_has_a_ratio() {
        let figures = |value| Measured {
            gap_led: Some(value),
            transfers: Transfers { hot_per_s: Some(value), ..Transfers::default() },
            ..Measured::default()
        };
        let rows = table(&[pair(figures(10.0), figures(40.0))], 10.0);
        let ratios: Vec<_> = rows.iter().filter_map(|row| row.ratio.as_ref()?.median).collect();
        assert_eq!(ratios, [0.25, 0.25]);
    }

    #[test]
    fn gaps_are_judged_without_a_ratio() {
        let ours =
            Measured { gap_led: Some(2_000.0), gap_others: Some(120.0), ..Measured::default() };
        let table = table(&[pair(ours, Measured::default())], 10.0);
        assert_eq!(
            (table[9].reached.as_deref(), table[10].reached.as_deref()),
            (Some("least"), Some("no"))
        );
        assert_eq!(table[9].ratio, None);
        // Of an even number the mean of the two in the middle.
        assert_eq!(Spread::of(vec![Some(4.0), None, Some(1.0)]).median, Some(2.5));
    }
}
