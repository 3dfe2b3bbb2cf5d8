//! Watches that start from the stale view of one node. The view has no invented write, and is no older than it says.

use std::time::Duration;

use serde_json::Value;

use super::{Counters, Watcher};
use crate::simulation::call::Call;
use crate::simulation::swarm::user::{User, Verdict, ensure};

/// Counts the initial states that were loaded with `read=stale`.
const STARTS: &str = "stale_watch_starts";

/// Counts those of them that their node has called stale.
const STALE_VIEWS: &str = "stale_watch_views";

/// The most polls for an initial state.
const POLLS_MAX: usize = 16;

/// Loads the counters at a random node, and returns a watcher that goes on from there; `None` if the node fails.
/// `written` has all writes, of which the last was acknowledged by `written_at`.
pub(super) async fn start(
    user: &User,
    written: Counters,
    written_at: Duration,
) -> Verdict<Option<Watcher>> {
    let (node, mut view, mut start) = (user.node(), Counters::default(), "initial=1".to_owned());
    for _ in 0..POLLS_MAX {
        let call = Call::get(&format!("/v1/ns/feed/watch?read=stale&{start}"));
        let quiet_for = user.now().saturating_sub(written_at);
        let Ok(response) = user.try_at(node, &call.header("prefer", "wait=1")).await else { break };
        start = format!("since={}", response.header("kv-cursor").unwrap());
        if response.status == 204 {
            continue;
        }
        for event in response.json()["events"].as_array().unwrap() {
            match event["type"].as_str() {
                Some("put") if event["initial"] == true => {
                    let key: usize = event["key"].as_str().unwrap().parse().unwrap();
                    ensure!(view[key] == 0, "a key of the initial state is repeated: {event}");
                    view[key] = event["value"].as_str().unwrap().parse().unwrap();
                    ensure!(view[key] <= written[key], "only {written:?} were written: {event}");
                }
                Some("synced") => {
                    check_age(event, view == written, quiet_for)?;
                    user.count(STARTS);
                    if event["stale"] == true {
                        user.count(STALE_VIEWS);
                    }
                    let cursor = event["cursor"].as_str().unwrap().to_owned().into();
                    return Ok(Some(Watcher { cursor, seen: view.into(), accepts_stale: true }));
                }
                Some("end") => return Ok(None),
                _ => return Err(format!("unexpected in an initial state: {event}")),
            }
        }
    }
    Ok(None)
}

/// Checks what `synced` says about a view. The last write was at least `quiet_for` before it.
fn check_age(synced: &Value, has_all_writes: bool, quiet_for: Duration) -> Verdict {
    let Some(age) = synced["age_ms"].as_u64().map(Duration::from_millis) else {
        ensure!(synced["stale"] == true, "a view of unknown age is called current: {synced}");
        return Ok(());
    };
    // The margin is for the rates of the clocks.
    ensure!(
        has_all_writes || age.mul_f64(1.1) >= quiet_for,
        "a view lacks a write from {quiet_for:?} ago: {synced}"
    );
    Ok(())
}
