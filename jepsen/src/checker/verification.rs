//! Checks that the cluster's own comparison of its replicas raises no alarm.
//!
//! Why it exists: that comparison must find a wrong row, and no fault may deceive it. Promises: after
//! all faults every replica of every group is compared, and health reports no divergence. A comparison
//! that stays incomplete is `unknown`. Relies on: `logs` for the alarms of the background checks during
//! the faults, which nodes log as errors.

use std::time::Duration;

use reqwest::Method;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value as Json, json};
use tokio::time::{Instant, sleep};

use crate::api::{Api, Reply, Request};
use crate::checker::anomalies::Findings;
use crate::checker::verdict::Verdict;

const NAME: &str = "verification";
/// The pause before an incomplete comparison is repeated.
const PAUSE: Duration = Duration::from_millis(300);
/// The problems by which health reports a divergence.
const ALARMS: &[&str] = &["replicas_differ", "replica_quarantined", "namespace_diverged"];
/// The counter of the complete background checks since the start of a node.
const PASSES: &str = "tetrarch_verify_passes_total ";

#[derive(Deserialize)]
struct Page {
    groups: Vec<Json>,
    cursor: Option<String>,
}

#[derive(Deserialize)]
struct Overview {
    problems: Vec<Json>,
}

/// Lets the cluster compare its replicas, and repeats an incomplete comparison for the time `within`.
pub async fn check(api: &Api, within: Duration) -> Verdict {
    let (began, mut findings) = (Instant::now(), Findings::default());
    let node = api.nodes().first().copied().unwrap_or(1);
    let groups = loop {
        // Health comes first, since a comparison that finds no difference ends an alarm.
        let health = find_alarms(api, node, &mut findings).await;
        let compared = compare(api, node, &mut findings).await;
        match health.and(compared) {
            Ok(groups) => break groups,
            Err(_) if !findings.is_empty() => break 0,
            Err(why) if began.elapsed() >= within => return Verdict::unknown(NAME, why),
            Err(_) => sleep(PAUSE).await,
        }
    };
    let passes = background_passes(api).await;
    let fine = format!(
        "the cluster finds no divergence in {groups} groups, including the system group; its nodes have completed {passes} \
         background checks since their last start"
    );
    findings.verdict(NAME, groups, fine, json!({ "background_passes": passes }))
}

fn parse<T: DeserializeOwned>(what: &str, reply: &Reply) -> Result<T, String> {
    serde_json::from_slice(&reply.body).map_err(|error| {
        let why = reply.error.clone().unwrap_or_else(|| error.to_string());
        format!("node {} returns no {what}: {why}", reply.node)
    })
}

async fn find_alarms(api: &Api, node: u32, findings: &mut Findings) -> Result<(), String> {
    let reply = api.send(node, Request::new(Method::GET, "/v1/cluster/overview")).await;
    for problem in parse::<Overview>("overview", &reply)?.problems {
        if problem.get("code").and_then(Json::as_str).is_some_and(|code| ALARMS.contains(&code)) {
            findings.add("divergence-alarm", format!("health reports {problem}"), []);
        }
    }
    Ok(())
}

/// Returns the number of groups, or why one of them was not compared.
async fn compare(api: &Api, node: u32, findings: &mut Findings) -> Result<u64, String> {
    let (mut cursor, mut groups, mut incomplete) = (None::<String>, 0, None);
    loop {
        let body = json!({ "cursor": cursor }).to_string();
        let request = Request::new(Method::POST, "/v1/cluster/verify").body(body);
        let page: Page = parse("comparison", &api.send(node, request).await)?;
        for group in page.groups {
            groups += 1;
            match group.get("state").and_then(Json::as_str) {
                Some("equal" | "unreplicated") => {}
                Some("diverged") => {
                    findings.add("diverged", format!("replicas differ: {group}"), []);
                }
                _ => incomplete = Some(format!("not all replicas were compared: {group}")),
            }
        }
        let Some(next) = page.cursor else { return incomplete.map_or(Ok(groups), Err) };
        cursor = Some(next);
    }
}

async fn background_passes(api: &Api) -> u64 {
    let mut passes = 0;
    for node in api.nodes() {
        let metrics = api.send(node, Request::new(Method::GET, "/metrics")).await.text();
        let own = metrics.lines().find_map(|line| line.strip_prefix(PASSES)?.parse::<u64>().ok());
        passes += own.unwrap_or_default();
    }
    passes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::test_node::serve;
    use crate::checker::verdict::Validity::{Invalid, Unknown, Valid};

    #[tokio::test]
    async fn only_a_complete_comparison_without_an_alarm_is_valid() {
        let harmless = r#"{"problems":[{"code":"node_unreachable"}]}"#;
        let equal = r#"{"groups":[{"state":"equal"},{"state":"unreplicated"}]}"#;
        for (overview, page, expected) in [
            (harmless, equal, Valid),
            (r#"{"problems":[{"code":"replicas_differ"}]}"#, equal, Invalid),
            (harmless, r#"{"groups":[{"state":"incomplete"},{"state":"diverged"}]}"#, Invalid),
            (harmless, r#"{"groups":[{"state":"incomplete"},{"state":"equal"}]}"#, Unknown),
            (harmless, "", Unknown),
            ("", equal, Unknown),
        ] {
            let routes = vec![("GET /v1/cluster/overview", 200, overview), ("POST", 200, page)];
            let verdict = check(&serve(routes).await, Duration::ZERO).await;
            assert_eq!(verdict.validity, expected, "{overview} {page}: {verdict:?}");
        }
    }
}
