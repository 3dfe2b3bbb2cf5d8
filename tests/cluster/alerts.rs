//! The alerts and the dashboard in `src/packaging` use only metrics and labels that nodes have.
//!
//! Why it exists: a misspelt metric makes no error, only an alert that never fires. The expressions
//! are taken apart just enough to know which labels each metric must have; `promtool` checks their
//! grammar, and when they alert, with `alerts/rules.test.yaml`.

mod expressions;
mod files;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use reqwest::Method;
use tempfile::TempDir;

use super::support::api::Api;
use super::support::cluster::{Cluster, Shape};
use super::support::command::{require_tool, tool};
use super::support::wait::wait_until;
use super::tls;
use expressions::Use;
use files::{Rule, expressions_of_dashboard, rules};

/// The labels of each metric.
type Metrics = BTreeMap<String, BTreeSet<String>>;

const RULES: &str = "src/packaging/prometheus-rules.yaml";
const DASHBOARD: &str = "src/packaging/grafana-dashboard.json";

/// What Prometheus adds to every metric.
const TARGET: [&str; 2] = ["job", "instance"];

/// The metrics that Prometheus itself has.
const OWN: [(&str, &[&str]); 2] =
    [("up", &[]), ("ALERTS", &["alertname", "alertstate", "severity"])];

fn text(file: &str) -> String {
    std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(file)).unwrap()
}

/// Adds what a node shows to the known metrics.
async fn add_metrics(known: &mut Metrics, api: &Api, url: &str) {
    let answer = api.get_path(url, "/metrics").await.unwrap();
    for line in answer.text().lines().filter(|line| !line.starts_with('#')) {
        let (name, rest) = line.split_once(['{', ' ']).unwrap();
        let labels = known.entry(name.to_owned()).or_default();
        let Some((list, _)) = rest.rsplit_once('}') else { continue };
        // Each label ends with a quote; the values here have none inside.
        let names = list.split("\",").filter_map(|label| label.split_once("=\""));
        labels.extend(names.map(|(label, _)| label.to_owned()));
    }
}

/// Runs a cluster with everything that has metrics: zones, backups, TLS, an audit log, an eventual namespace.
async fn metrics_of_a_cluster() -> Metrics {
    let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
    let place: &'static str = dir.path().join("backups").display().to_string().leak();
    let files = tls::certificate(&tls::authority(&dir.path().join("tls")), 1);
    let flags = vec!["--backup-to", place, "--backup-every", "10s"];
    let mut cluster = Cluster::start(&Shape { flags, has_zones: true, ..Shape::default() }).await;
    let mut known: Metrics = OWN
        .iter()
        .map(|(name, labels)| {
            ((*name).to_owned(), labels.iter().map(|label| (*label).to_owned()).collect())
        })
        .collect();
    let api = cluster.api.clone();
    let create = api.request(Method::POST, &format!("{}/v1/namespaces", cluster.url(1)));
    let create = create.header("content-type", "application/json");
    let created = api.send(create.body(r#"{"name":"ev","mode":"eventual","type":"lww"}"#)).await;
    assert_eq!(created.unwrap().status, 201);
    for namespace in ["default", "ev"] {
        let url = format!("{}/v1/ns/{namespace}/keys/k", cluster.url(1));
        let wrote = api.send(api.request(Method::PUT, &url).body("value")).await.unwrap();
        assert!(wrote.status < 300, "{}", wrote.text());
    }
    wait_until("the nodes compare what they have of the eventual namespace", async || {
        add_metrics(&mut known, &api, &cluster.url(1)).await;
        let is_there = known.contains_key("tetrarch_convergence_lag_seconds");
        if is_there { Ok(()) } else { Err("no metric says so".to_owned()) }
    })
    .await;
    cluster.terminate(1).await;
    let mut flags = tls::flags(&files, "optional");
    flags.extend(["--audit-log".to_owned(), dir.path().join("audit").display().to_string()]);
    cluster.node_mut(1).set_flags(flags);
    cluster.restart(1);
    cluster.wait_ready(1).await;
    add_metrics(&mut known, &api, &cluster.url(1)).await;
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
    let known = metrics_of_a_cluster().await;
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
    let cases = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cluster/alerts/rules.test.yaml");
    let Some(()) = require_tool("promtool", "prometheus") else { return };
    tool("promtool", &["test", "rules", cases]).unwrap();
}
