//! Compares the replicas of the groups that this node leads, one group at a time, and stores the findings.
//!
//! A replica that knows of a difference also compares without leading, so that it notices the repair.
//! A quarantine is announced to the other replicas as a difference, so that the alarm outlasts a stop of this node.
//! A quarantine of group 0 then stops the node: by its catalog, requests could reach the wrong namespace.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::findings::Verdict;
use super::limits::{ANNOUNCE_EVERY, RETRY_AFTER, STEP_MAX, TICK};
use super::pass::{Difference, Pass};
use crate::raft::groups::{Groups, OpenError};
use crate::rpc_channels::DIGEST_VERDICT;
use tetrarch_model::GroupId;
use tetrarch_placement::Catalog;
use tetrarch_runtime::Instant;

/// Runs for ever. `every` is the time between two passes of a group; `None` for no passes.
pub async fn run(groups: Arc<Groups>, every: Option<Duration>) {
    let passes = async {
        if let Some(every) = every {
            run_passes(&groups, every).await;
        }
    };
    tokio::join!(passes, maintain(&groups));
}

async fn maintain(groups: &Groups) {
    let mut has_failed = false;
    loop {
        let pause = if groups.findings().is_empty() { TICK } else { ANNOUNCE_EVERY };
        let _woken = tokio::time::timeout(pause, groups.findings.recorded.notified()).await;
        groups.digests.expire(groups.env().clock.now());
        let Some(catalog) = groups.catalog().borrow().clone() else { continue };
        let mut findings = groups.findings();
        for &group in findings.keys() {
            groups.findings.resolve(group, |_| {
                groups.group(group).is_none() && !catalog.assigns_replica(group, groups.node())
            });
        }
        let stored = groups.findings.store().await;
        if !has_failed && let Err(error) = &stored {
            tracing::warn!(%error, "cannot store that replicas have diverged, retrying");
        }
        has_failed = stored.is_err();
        findings.retain(|_, finding| finding.is_quarantine());
        let announced: Vec<_> =
            findings.keys().map(|group| announce(groups, &catalog, *group)).collect();
        join_all(announced).await;
        if findings.contains_key(&GroupId::SYSTEM) {
            groups.env().tasks.fail(OpenError::Quarantined { group: GroupId::SYSTEM }.to_string());
        }
    }
}

async fn announce(groups: &Groups, catalog: &Catalog, group: GroupId) {
    let mut others = Pass::new(catalog, group).nodes;
    if !others.remove(&groups.node()) {
        return;
    }
    let sets = vec![others.clone(), [groups.node()].into()];
    let verdict = (group, Verdict::Different(Difference { index: 0, sets }));
    let send = |node| DIGEST_VERDICT.call_at_any_distance(groups.detours(), node, &verdict, TICK);
    join_all(others.into_iter().map(send)).await;
}

async fn run_passes(groups: &Groups, every: Duration) {
    // When each group was last compared or first seen, and whether all its replicas took part.
    let mut last: BTreeMap<GroupId, (Instant, bool)> = BTreeMap::new();
    let (clock, retry) = (&groups.env().clock, every.min(RETRY_AFTER));
    loop {
        tokio::time::sleep(TICK.max(retry / 10)).await;
        last.retain(|id, _| groups.group(*id).is_some());
        let findings = groups.findings();
        let ids: Vec<GroupId> = groups.all().iter().map(|group| group.id()).collect();
        for id in ids {
            let Some(catalog) = groups.catalog().borrow().clone() else { break };
            let (at, was_complete) = *last.entry(id).or_insert((clock.now(), false));
            let differs = findings.contains_key(&id);
            let leads =
                groups.leader(id) == Some(groups.node()) && catalog.groups.contains_key(&id);
            let pause = if was_complete && !differs { every } else { retry };
            if (leads || differs) && clock.now().since(at) >= pause {
                let is_complete = run_pass(groups, Pass::in_background(&catalog, id)).await;
                last.insert(id, (clock.now(), is_complete));
            }
        }
    }
}

/// Returns whether all replicas have taken part.
async fn run_pass(groups: &Groups, mut pass: Pass) -> bool {
    while !pass.is_finished() {
        let pause = pass.step(groups, groups.env().clock.now() + STEP_MAX).await;
        tokio::time::sleep(pause).await;
    }
    let (metrics, is_complete) = (groups.metrics(), pass.left_out.is_empty());
    if is_complete { &metrics.verify.passes } else { &metrics.verify.incomplete_passes }.inc();
    is_complete
}
