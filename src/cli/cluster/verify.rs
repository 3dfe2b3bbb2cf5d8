//! `tetrarch cluster verify`: compares the replicas of all groups and eventual namespaces.
//!
//! Promises: the exit code is 0 only if every replica was compared.

use indicatif::ProgressBar;
use serde::Serialize;
use serde_json::json;

use super::health::{CRITICAL, UNKNOWN};
use crate::import::progress;
use crate::limits::VERIFY_TRIES;
use crate::{CommandError, print};
use tetrarch_client::{Client, ClientError};
use tetrarch_wire::{GroupComparison, ReplicaDifference, VerifyRequest};

const ONE_REPLICA: &str = "there are no two replicas to compare";

/// The result for an eventual namespace.
#[derive(Serialize)]
struct NamespaceComparison {
    namespace: String,
    state: &'static str,
    detail: String,
}

pub(super) async fn run(
    client: &Client,
    group: Option<u64>,
    as_json: bool,
) -> Result<(), CommandError> {
    let bar = progress(None);
    let compared = async {
        let groups = compare_groups(client, group, &bar).await?;
        let mut namespaces = Vec::new();
        if group.is_none() {
            let all = client.namespaces().await?.into_iter().map(|document| document.view);
            for one in all.filter(|one| one.mode == "eventual") {
                bar.set_message(format!("rows; namespace {}", one.name));
                namespaces.push(compare_namespace(client, one.name).await);
            }
            // Equal digests do not show that a node has found its rows damaged.
            let problems = client.cluster_overview().await?.overview.problems.into_iter();
            for problem in problems.filter(|problem| problem.code == "namespace_diverged") {
                let name = problem.namespace.unwrap_or_default();
                if let Some(one) = namespaces.iter_mut().find(|one| one.namespace == name) {
                    (one.state, one.detail) = ("diverged", problem.effect);
                }
            }
        }
        Ok((groups, namespaces))
    };
    let compared: Result<_, ClientError> = compared.await;
    bar.finish_and_clear();
    let (groups, namespaces) = compared.map_err(|error| {
        let failed = CommandError::read(&error);
        if error.is_transient() { CommandError { code: UNKNOWN, ..failed } } else { failed }
    })?;
    let any = |state: &str| {
        groups.iter().any(|one| one.state == state)
            || namespaces.iter().any(|one| one.state == state)
    };
    let (state, code, summary) = if any("diverged") {
        ("diverged", CRITICAL, "replicas have diverged: `tetrarch cluster health` says what to do")
    } else if any("incomplete") {
        ("incomplete", UNKNOWN, "no difference was found, but some replicas were not compared")
    } else {
        ("equal", 0, "no replicas differ")
    };
    if as_json {
        print::json(&json!({"state": state, "groups": groups, "namespaces": namespaces}));
    } else {
        groups.iter().map(describe).for_each(print::line);
        for NamespaceComparison { namespace, state, detail } in namespaces {
            print::line(format!("namespace {namespace}: {state}: {detail}"));
        }
        print::line(summary);
    }
    if code == 0 { Ok(()) } else { Err(CommandError { code, text: String::new() }) }
}

async fn compare_groups(
    client: &Client,
    group: Option<u64>,
    bar: &ProgressBar,
) -> Result<Vec<GroupComparison>, ClientError> {
    let (mut groups, mut cursor) = (Vec::new(), None);
    loop {
        let page = client.verify(&VerifyRequest { group, cursor }).await?;
        groups.extend(page.groups);
        bar.inc(page.rows);
        bar.set_message(format!("rows; groups left: {}", page.groups_left));
        cursor = page.cursor;
        if cursor.is_none() {
            return Ok(groups);
        }
    }
}

async fn compare_namespace(client: &Client, namespace: String) -> NamespaceComparison {
    let (mut tries, pause) = VERIFY_TRIES;
    let (state, detail) = loop {
        let found = match client.convergence(&namespace).await {
            Ok(found) => found,
            Err(error) => break ("incomplete", CommandError::read(&error).text),
        };
        let with_digest = |has: bool| -> Vec<u64> {
            let members = found.members.iter().filter(|member| member.digest.is_some() == has);
            members.map(|member| member.node).collect()
        };
        let missing = with_digest(false);
        tries -= 1;
        match &*found.state {
            "diverged" => break ("diverged", format!("see `tetrarch ns convergence {namespace}`")),
            _ if !missing.is_empty() => {
                break ("incomplete", format!("no digest from {}", nodes(&missing)));
            }
            "converged" if found.members.len() < 2 => {
                break ("unreplicated", ONE_REPLICA.to_owned());
            }
            "converged" => break ("equal", format!("{} agree", nodes(&with_digest(true)))),
            _ if tries == 0 => break ("incomplete", "writes are still in transit".to_owned()),
            _ => tokio::time::sleep(pause).await,
        }
    };
    NamespaceComparison { namespace, state, detail }
}

fn describe(group: &GroupComparison) -> String {
    let found = match &group.difference {
        Some(difference) => describe_difference(difference),
        None if group.nodes.len() < 2 => ONE_REPLICA.to_owned(),
        None => format!("{} agree (rows: {})", nodes(&group.nodes), group.rows),
    };
    let left_out = group.not_compared.iter();
    let left_out =
        left_out.map(|one| format!("node {} was skipped, because {}", one.node, one.reason));
    let parts: Vec<String> = std::iter::once(found).chain(left_out).collect();
    format!("group {}: {}: {}", group.group, group.state, parts.join("; "))
}

fn describe_difference(difference: &ReplicaDifference) -> String {
    let row = match (&difference.namespace, &difference.key, &difference.key64) {
        (Some(namespace), Some(key), _) => format!("the key {key:?} of namespace {namespace}"),
        (Some(namespace), _, Some(key)) => {
            format!("the key {key} (base64) of namespace {namespace}")
        }
        _ => "an internal row".to_owned(),
    };
    let sets: Vec<String> = difference.sets.iter().map(|set| nodes(set)).collect();
    format!("{row} differs between {}, at index {}", sets.join(" and "), difference.index)
}

fn nodes(ids: &[u64]) -> String {
    let names: Vec<String> = ids.iter().map(u64::to_string).collect();
    format!("{} {}", if ids.len() == 1 { "node" } else { "nodes" }, names.join(", "))
}
