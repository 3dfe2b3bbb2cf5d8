//! What the alerts and the panels must show in each state, as cases for `promtool`.

use serde_json::{Value, json};

use super::super::{DASHBOARD, text};
use super::{JOB, MINUTES, State};

/// The alerts on the state of nodes, with the states in which each fires.
const ALERTS: [(&str, &[State]); 5] = [
    ("TetrarchClusterDown", &[State::AllDead, State::AllFrozen]),
    (
        "TetrarchGroupWithoutLeader",
        &[State::ObserverCutOff, State::MajorityDead, State::MinorityRestarted],
    ),
    (
        "TetrarchHomeUnavailable",
        &[State::ObserverCutOff, State::MajorityDead, State::MinorityRestarted],
    ),
    (
        "TetrarchNodeDown",
        &[State::ObserverCutOff, State::NodeDead, State::MajorityDead, State::MinorityRestarted],
    ),
    ("TetrarchNodeNotServing", &[State::NodeCutOff]),
];

/// The panels that stay green while two of three nodes serve.
const GREEN_WITHOUT_A_NODE: [&str; 3] = ["Cluster", "Groups without leader", "Failed requests"];

/// The graph that needs no answer of a node.
const GRAPH_OF_TARGETS: &str = "Node availability";

/// Returns the case that a query has a result at a minute, or has none. `what` appears in the report of a
/// failure.
fn case(what: &str, minute: usize, query: &str, has_result: bool) -> Value {
    let query = query.replace("$cluster", JOB).replace("$__rate_interval", "4m");
    let expected = if has_result { json!([{"labels": "{}", "value": 1}]) } else { json!([]) };
    json!({
        "expr": format!("group({query}) # {what}"),
        "eval_time": format!("{minute}m"),
        "exp_samples": expected,
    })
}

fn firing(labels: &str) -> String {
    format!("ALERTS{{alertstate=\"firing\",{labels}}}")
}

/// Returns the query for the values of a stat panel that Grafana paints in a colour, if it has the colour.
fn painted(panel: &Value, colour: &str) -> Option<String> {
    let defaults = &panel["fieldConfig"]["defaults"];
    let steps = defaults["thresholds"]["steps"].as_array().unwrap();
    let has_colour = |part: &Value| part.to_string().contains(colour);
    // A panel without data has the colour of the first step.
    assert!(!has_colour(&steps[0]), "{} is {colour} without data", panel["title"]);
    assert!(!has_colour(&defaults["mappings"]), "only thresholds say what is {colour}");
    let at = steps.iter().position(has_colour)?;
    let end = steps.get(at + 1).map_or(String::new(), |next| format!(" < {}", next["value"]));
    let query = panel["targets"][0]["expr"].as_str().unwrap();
    Some(format!("({query}) >= {}{end}", steps[at]["value"]))
}

/// Returns the cases of a panel at the last minute of a state.
fn of_panel(panel: &Value, state: State, is_first: bool, minute: usize) -> Vec<Value> {
    let title = panel["title"].as_str().unwrap();
    let case = |query: &str, has| case(&format!("{state:?}, {title}"), minute, query, has);
    let mut cases = Vec::new();
    if panel["type"] == "stat" {
        let is_green = state == State::Healthy
            || (state.is_available() && GREEN_WITHOUT_A_NODE.contains(&title));
        cases.extend(painted(panel, "green").map(|query| case(&query, is_green)));
        if title == "Cluster" {
            cases.push(case(&painted(panel, "red").unwrap(), !state.is_available()));
        }
    }
    let is_silent = state.nodes().0.is_empty();
    for target in panel["targets"].as_array().into_iter().flatten() {
        let query = target["expr"].as_str().unwrap();
        match panel["type"].as_str().unwrap() {
            "table" if state != State::Healthy => cases.push(case(query, true)),
            "table" => {}
            _ if is_first => cases.push(case(query, true)),
            "timeseries" if is_silent => cases.push(case(query, title == GRAPH_OF_TARGETS)),
            _ => {}
        }
    }
    cases
}

/// Returns all cases for a sequence of states that begins with a healthy cluster.
pub(super) fn of(states: &[State]) -> Vec<Value> {
    let dashboard: Value = serde_json::from_str(&text(DASHBOARD)).unwrap();
    let mut cases = Vec::new();
    for (at, state) in states.iter().copied().enumerate() {
        let (what, first) = (format!("{state:?}"), at * MINUTES);
        let last = first + MINUTES - 1;
        for minute in first..=last {
            if state.is_available() {
                cases.push(case(&what, minute, &firing("severity=\"critical\""), false));
            } else if minute > first || !states[at - 1].is_available() {
                // The alert waits for a minute, but only at the beginning of an outage.
                let alert = "alertname=\"TetrarchClusterUnavailable\",severity=\"critical\"";
                cases.push(case(&what, minute, &firing(alert), true));
            }
        }
        for (name, fires_in) in ALERTS {
            let query = firing(&format!("alertname=\"{name}\""));
            cases.push(case(&what, last, &query, fires_in.contains(&state)));
        }
        for panel in dashboard["panels"].as_array().unwrap() {
            cases.extend(of_panel(panel, state, at == 0, last));
        }
    }
    cases
}
