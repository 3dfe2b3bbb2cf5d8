//! While a cluster cannot serve, a critical alert fires without a gap, and no panel is green.
//!
//! A real cluster goes through a sequence of states, and is scraped in each. `promtool` evaluates the shipped
//! rules and the queries of the dashboard on these scrapes, each of which counts as one minute.

mod expectations;

use std::collections::BTreeMap;
use std::time::Duration;

use reqwest::Method;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::scrape::Scrape;
use super::{RULES, ZONES, fill_namespaces};
use crate::homes;
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::{require_tool, tool};
use crate::support::wait::wait_until;

const JOB: &str = "tetrarch-test";
const NODES: [u64; 3] = [1, 2, 3];

/// The scrapes of each state: more minutes than the alerts on nodes wait, and than rates look back.
const MINUTES: usize = 8;

/// How long a node that cannot answer is given to answer.
const SILENCE: Duration = Duration::from_millis(100);

/// A state of the cluster, as Prometheus sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Healthy,
    /// Node 1 reaches no other node, but Prometheus reaches all.
    NodeCutOff,
    /// Prometheus is cut off together with node 1.
    ObserverCutOff,
    NodeDead,
    MajorityDead,
    AllDead,
    MinorityRestarted,
    AllFrozen,
}

impl State {
    /// Returns the nodes that answer Prometheus, and those of them that serve.
    fn nodes(self) -> (&'static [u64], &'static [u64]) {
        match self {
            Self::Healthy => (&NODES, &NODES),
            Self::NodeCutOff => (&NODES, &[2, 3]),
            Self::NodeDead => (&[1, 2], &[1, 2]),
            Self::ObserverCutOff | Self::MajorityDead | Self::MinorityRestarted => (&[1], &[]),
            Self::AllDead | Self::AllFrozen => (&[], &[]),
        }
    }

    fn is_available(self) -> bool {
        !self.nodes().1.is_empty()
    }
}

/// What Prometheus would have stored.
#[derive(Debug, Default)]
struct Recording {
    states: Vec<State>,
    /// The values of each series, by minute.
    series: BTreeMap<String, BTreeMap<usize, f64>>,
}

impl Recording {
    /// Scrapes the cluster, once its nodes have noticed the state.
    async fn record(&mut self, cluster: &Cluster, state: State) {
        let first = self.states.len() * MINUTES;
        self.states.push(state);
        for minute in first..first + MINUTES {
            for node in NODES {
                let target = format!("job=\"{JOB}\",instance=\"n{node}\"");
                let scrape = scrape(cluster, state, node).await;
                let mut add = |series, value| {
                    self.series.entry(series).or_default().insert(minute, value);
                };
                add(format!("up{{{target}}}"), f64::from(u8::from(scrape.is_some())));
                for sample in scrape.iter().flat_map(Scrape::samples) {
                    add(format!("{}{{{target},{}}}", sample.name, sample.labels), sample.value);
                }
            }
        }
    }

    /// Returns the series in the notation of `promtool`. Prometheus marks a series that a scrape lacks as stale.
    fn input(&self) -> Vec<Value> {
        let input = self.series.iter().map(|(series, values)| {
            let value = |minute| values.get(&minute).map_or("stale".to_owned(), f64::to_string);
            let values: Vec<String> = (0..self.states.len() * MINUTES).map(value).collect();
            json!({"series": series, "values": values.join(" ")})
        });
        input.collect()
    }
}

/// Returns the metrics of a node, or `None` if it does not answer in this state.
async fn scrape(cluster: &Cluster, state: State, node: u64) -> Option<Scrape> {
    let (api, url) = (&cluster.api, cluster.url(node));
    let (answering, serving) = state.nodes();
    if !answering.contains(&node) {
        if state != State::ObserverCutOff {
            let request = api.request(Method::GET, &format!("{url}/metrics")).timeout(SILENCE);
            api.send(request).await.unwrap_err();
        }
        return None;
    }
    let serves = serving.contains(&node);
    let noticed = async || {
        let ready = api.get_path(&url, "/readyz").await.map_err(|error| format!("{error:?}"))?;
        if (ready.status == 200) != serves {
            return Err(ready.text());
        }
        let scrape = Scrape::of(cluster, node).await?;
        // A node is ready as soon as it serves some of its groups.
        let linearizable = "tetrarch_serves{requests=\"linearizable\"}";
        for series in ["tetrarch_ready", linearizable, "tetrarch_home_served"] {
            scrape.has(series, f64::from(u8::from(serves)))?;
        }
        scrape.has("tetrarch_group_has_leader", if serves { 5.0 } else { 0.0 })?;
        if serves {
            let tolerated = f64::from(u8::from(state == State::Healthy));
            scrape.has("tetrarch_node_failures_tolerated", tolerated)?;
        }
        Ok(scrape)
    };
    let scrape = wait_until(&format!("node {node} has noticed {state:?}"), noticed).await;
    // These requests succeed without a majority too, so no alert and no panel can rely on failures.
    let read = api.get_path(&url, "/v1/ns/ev/keys/k?read=stale");
    drop(tokio::time::timeout(10 * SILENCE, read).await);
    Some(scrape)
}

/// Cuts the links between node 1 and the others, or restores them.
async fn set_cut(cluster: &Cluster, is_cut: bool) {
    for (node, others) in [(1, vec![2, 3]), (2, vec![1]), (3, vec![1])] {
        let cut = json!({"cut": if is_cut { others } else { Vec::new() }});
        let url = format!("{}/internal/lab", cluster.url(node));
        let request = cluster.api.request(Method::PUT, &url);
        let request = request.header("content-type", "application/json").body(cut.to_string());
        assert_eq!(cluster.api.send(request).await.unwrap().status, 204);
    }
}

async fn record_outages() -> Recording {
    let shape = Shape { flags: vec!["--lab-seed", "1"], ..Shape::default() };
    let mut cluster = homes::start_with(&ZONES, shape).await;
    fill_namespaces(&cluster).await;
    let mut recording = Recording::default();
    recording.record(&cluster, State::Healthy).await;
    set_cut(&cluster, true).await;
    recording.record(&cluster, State::NodeCutOff).await;
    recording.record(&cluster, State::ObserverCutOff).await;
    set_cut(&cluster, false).await;
    recording.record(&cluster, State::Healthy).await;
    cluster.kill(3);
    recording.record(&cluster, State::NodeDead).await;
    cluster.kill(2);
    recording.record(&cluster, State::MajorityDead).await;
    cluster.kill(1);
    recording.record(&cluster, State::AllDead).await;
    cluster.restart(1);
    recording.record(&cluster, State::MinorityRestarted).await;
    cluster.restart(2);
    cluster.restart(3);
    recording.record(&cluster, State::Healthy).await;
    NODES.into_iter().for_each(|node| cluster.pause(node));
    recording.record(&cluster, State::AllFrozen).await;
    NODES.into_iter().for_each(|node| cluster.resume(node));
    recording.record(&cluster, State::Healthy).await;
    recording
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: waits until nodes notice each outage; needs promtool"]
async fn no_outage_looks_healthy_in_alerts_or_dashboard() {
    let Some(()) = require_tool("promtool", "prometheus") else { return };
    let recording = record_outages().await;
    let cases = json!({
        "rule_files": [format!("{}/{RULES}", env!("CARGO_MANIFEST_DIR"))],
        "evaluation_interval": "1m",
        "tests": [{
            "interval": "1m",
            "input_series": recording.input(),
            "promql_expr_test": expectations::of(&recording.states),
        }],
    });
    let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
    let file = dir.path().join("outages.json").display().to_string();
    std::fs::write(&file, serde_json::to_string_pretty(&cases).unwrap()).unwrap();
    if let Err(report) = tool("promtool", &["test", "rules", &file]) {
        panic!("the scrapes stay in {}:\n{report}", dir.keep().display());
    }
}
