//! The alerts and the dashboard in `src/packaging` use only metrics and labels that nodes have.
//!
//! Why it exists: a misspelt metric makes no error, only an alert that never fires. The expressions
//! are taken apart just enough to know which labels each metric must have; `promtool` checks their
//! grammar, and when they alert, with `alerts/rules.test.yaml` and with the scrapes of `outages`.

mod expressions;
mod files;
mod outages;
mod reference;
mod scrape;
mod values;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use reqwest::Method;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::homes;
use crate::security::tls;
use crate::support::cluster::{Cluster, Shape};
use crate::support::command::{require_tool, tool};
use crate::support::wait::wait_until;
use expressions::Use;
use files::{Rule, expressions_of_dashboard, rules};
use scrape::Scrape;

/// The labels of each metric.
type Metrics = BTreeMap<String, BTreeSet<String>>;

const RULES: &str = "src/packaging/chart/files/prometheus-rules.yaml";
const DASHBOARD: &str = "src/packaging/chart/files/grafana-dashboard.json";

/// The zones of the nodes, which can hold a home.
const ZONES: [&str; 3] = ["eu/a", "eu/b", "eu/c"];

/// What Prometheus adds to every metric.
const TARGET: [&str; 2] = ["job", "instance"];

/// The metrics that Prometheus itself has.
const OWN: [(&str, &[&str]); 2] =
    [("up", &[]), ("ALERTS", &["alertname", "alertstate", "severity"])];

fn text(file: &str) -> String {
    std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(file)).unwrap()
}

/// Creates a namespace, and writes a key of it at node 1.
async fn fill_namespace(cluster: &Cluster, settings: Value) {
    let (api, url) = (&cluster.api, cluster.url(1));
    let create = api.request(Method::POST, &format!("{url}/v1/namespaces"));
    let create = create.header("content-type", "application/json").body(settings.to_string());
    let created = api.send_surely(create).await;
    assert_eq!(created.status, 201, "{}", created.text());
    let url = format!("{url}/v1/ns/{}/keys/k", settings["name"].as_str().unwrap());
    let wrote = api.send_surely(api.request(Method::PUT, &url).body("value")).await;
    assert!(wrote.status < 300, "{}", wrote.text());
}

/// Creates the namespaces that have metrics of their own, and waits for these at node 1.
async fn fill_namespaces(cluster: &Cluster) {
    fill_namespace(cluster, json!({"name": "ev", "mode": "eventual", "type": "lww"})).await;
    fill_namespace(cluster, json!({"name": "small", "quota": 100_000})).await;
    fill_namespace(cluster, json!({"name": "near", "home": "eu"})).await;
    let ceiling =
        cluster.api.request(Method::POST, &format!("{}/v1/cluster/ceilings", cluster.url(1)));
    let body = json!({"pattern": "sm*", "bytes": 1_000_000}).to_string();
    let set = cluster
        .api
        .send_surely(ceiling.header("content-type", "application/json").body(body))
        .await;
    assert_eq!(set.status, 200, "{}", set.text());
    wait_until("node 1 has the metrics of the namespaces", async || {
        let scrape = Scrape::of(cluster, 1).await?;
        scrape.sum("tetrarch_convergence_lag_seconds")?;
        scrape.sum("tetrarch_namespace_quota_used_bytes")
    })
    .await;
}

/// Runs a cluster with everything that has metrics: zones, backups, TLS, an audit log, namespaces, a
/// failure. Returns the cluster, and scrapes that have a sample of every metric that they describe.
async fn scrape_everything(dir: &Path) -> (Cluster, Vec<Scrape>) {
    let place: &'static str = dir.join("backups").display().to_string().leak();
    let files = tls::certificate(&tls::authority(&dir.join("tls")), 1);
    let flags = vec!["--backup-to", place, "--backup-every", "10s"];
    let mut cluster = homes::start_with(&ZONES, Shape { flags, ..Shape::default() }).await;
    fill_namespaces(&cluster).await;
    let mut scrapes = vec![Scrape::of(&cluster, 1).await.unwrap()];
    cluster.kill(1);
    let mut flags = tls::flags(&files, "optional");
    flags.extend(["--zone".to_owned(), ZONES[0].to_owned()]);
    flags.extend(["--audit-log".to_owned(), dir.join("audit").display().to_string()]);
    cluster.node_mut(1).set_flags(flags);
    wait_until("node 2 suspects node 1", async || {
        Scrape::of(&cluster, 2).await?.sum("tetrarch_peer_suspicions_total")
    })
    .await;
    cluster.restart(1);
    cluster.wait_ready(1).await;
    wait_until("every metric has a sample", async || {
        scrapes.truncate(1);
        for id in cluster.ids() {
            scrapes.push(Scrape::of(&cluster, id).await?);
        }
        let declared = scrape::declarations(&scrapes);
        let empty = declared.iter().find(|(_, metric)| metric.labels.is_none());
        empty.map_or(Ok(()), |(name, _)| Err(format!("make this cluster count {name}")))
    })
    .await;
    (cluster, scrapes)
}

/// Returns the labels of the series that expressions can use.
fn series_of(scrapes: &[Scrape]) -> Metrics {
    let own = OWN.iter().map(|(name, labels)| {
        ((*name).to_owned(), labels.iter().map(|label| (*label).to_owned()).collect())
    });
    let mut known: Metrics = own.collect();
    for sample in scrapes.iter().flat_map(Scrape::samples) {
        known.entry(sample.name.to_owned()).or_default().extend(sample.label_names());
    }
    known
}

/// Returns what is wrong with the metrics and labels of an expression.
fn faults(known: &Metrics, expression: &str) -> Vec<String> {
    let check = |Use { metric, labels }: Use| match known.get(&metric) {
        None => vec![format!("no node has the metric {metric}")],
        Some(has) => labels
            .into_iter()
            .filter(|label| !has.contains(label) && !TARGET.contains(&label.as_str()))
            .map(|label| format!("{metric} has no label {label}"))
            .collect(),
    };
    let found: Vec<Use> = expressions::uses(expression);
    let none = found.is_empty().then(|| "it uses no metric".to_owned());
    let faults = found.into_iter().flat_map(check).chain(none);
    faults.map(|fault| format!("{fault}: {expression}")).collect()
}

/// Returns the labels in a text that the result of its expression does not have.
fn lost_labels(known: &Metrics, expression: &str, text: &str, begin: &str) -> Vec<String> {
    let left = expressions::labels_of_result(expression, |metric| {
        let own = known.get(metric).into_iter().flatten().cloned();
        own.chain(TARGET.map(str::to_owned)).collect()
    });
    let named = text.split(begin).skip(1).map(|rest| {
        rest.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect::<String>()
    });
    named
        .filter(|label| !left.contains(label))
        .map(|label| format!("\"{text}\" shows {label}, which the result lacks: {expression}"))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn alerts_and_dashboard_use_metrics_that_nodes_have() {
    let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
    let known = series_of(&scrape_everything(dir.path()).await.1);
    let (rules, panels) = (rules(&text(RULES)), expressions_of_dashboard(&text(DASHBOARD)));
    assert!(rules.len() >= 15 && panels.len() >= 20, "{} rules, {}", rules.len(), panels.len());
    let mut wrong = Vec::new();
    for Rule { expression, texts, .. } in &rules {
        wrong.extend(faults(&known, expression));
        let lost = texts.iter().flat_map(|t| lost_labels(&known, expression, t, "$labels."));
        wrong.extend(lost);
    }
    for (expression, legend) in &panels {
        wrong.extend(faults(&known, expression));
        wrong.extend(lost_labels(&known, expression, legend, "{{"));
    }
    assert!(wrong.is_empty(), "{} faults:\n{}", wrong.len(), wrong.join("\n"));
}

#[test]
fn each_alert_leads_to_a_section_of_the_docs() {
    for Rule { name, runbook, .. } in rules(&text(RULES)) {
        let (file, section) = runbook.split_once('#').unwrap();
        let docs = text(file);
        let headings = docs.lines().filter(|line| line.starts_with("##"));
        let anchor = |heading: &str| {
            let title = heading.trim_start_matches(['#', ' ']).to_lowercase();
            let kept = title.chars().filter(|c| c.is_alphanumeric() || " -".contains(*c));
            kept.collect::<String>().replace(' ', "-")
        };
        assert!(headings.map(anchor).any(|found| found == section), "{name}: {runbook}");
    }
}

#[test]
#[ignore = "needs promtool; .ci/run runs it"]
fn alert_rules_pass_their_promtool_cases() {
    let cases =
        concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/monitoring/alerts/rules.test.yaml");
    let Some(()) = require_tool("promtool", "prometheus") else { return };
    tool("promtool", &["test", "rules", cases]).unwrap();
}
