//! Checks that the home of a region has served while `partition:flapping-region` cut that region off.
//!
//! Promises: `valid` means that it has served in every outage in which its nodes ran, and at least once after restarts.
//! Relies on the fault, which sends the requests and records the result in the event that ends it.

use serde_json::json;

use crate::checker::anomalies::Findings;
use crate::checker::verdict::Verdict;
use crate::history::{Event, History, Value};
use crate::nemesis::{FLAPPING_REGION, RESTARTED, SERVED_MS, STALLED};

const NAME: &str = "cut-off";

/// Returns the verdict, if the faults of the plan include that one.
pub fn verdict(history: &History, faults: &[String]) -> Option<Verdict> {
    if !faults.iter().any(|fault| fault == FLAPPING_REGION) {
        return None;
    }
    let (mut findings, mut served_ms) = (Findings::default(), Vec::new());
    for event in history.nemesis() {
        let restarted = field(event, RESTARTED).and_then(Value::as_list).unwrap_or_default();
        let restarted: Vec<i64> = restarted.iter().filter_map(Value::as_int).collect();
        if let Some(why) = field(event, STALLED).and_then(Value::as_text) {
            let words = format!(
                "the home of the cut-off region does not serve; nodes {restarted:?} have restarted: {why}"
            );
            findings.add("stalled-home", words, [event.index]);
        } else if !restarted.is_empty() {
            served_ms.extend(field(event, SERVED_MS).and_then(Value::as_int));
        }
    }
    let (outages, slowest) = (served_ms.len() as u64, served_ms.iter().max().unwrap_or(&0));
    let fine = format!(
        "in {outages} outages of its region, the home served within {slowest} ms of the restarts"
    );
    Some(findings.verdict(NAME, outages, fine, json!({ "served_ms": served_ms })))
}

fn field<'a>(event: &'a Event, name: &str) -> Option<&'a Value> {
    let Value::Map(fields) = &event.value else { return None };
    fields.iter().find(|(key, _)| key.as_text() == Some(name)).map(|(_, value)| value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::verdict::Validity;
    use crate::history::test_script::Script;
    use crate::history::{Kind, Process};

    fn judge(results: &[&str]) -> Validity {
        let mut script = Script::default();
        for result in results {
            let value =
                if *result == STALLED { Value::Text("503".into()) } else { Value::Int(900) };
            let fields = [(RESTARTED, Value::list([Value::Int(1)])), (*result, value)];
            let fields = fields.map(|(name, value)| (Value::Keyword(name.to_owned()), value));
            let event = script.event(0, Kind::Info, "stop-partition", Value::Map(fields.into()));
            event.process = Process::Nemesis;
        }
        let history = script.history();
        assert_eq!(verdict(&history, &["partition".to_owned()]), None);
        verdict(&history, &[FLAPPING_REGION.to_owned()]).unwrap().validity
    }

    #[test]
    fn home_must_serve_in_each_outage_and_in_at_least_one() {
        assert_eq!(judge(&[SERVED_MS]), Validity::Valid);
        assert_eq!(judge(&[SERVED_MS, STALLED]), Validity::Invalid);
        assert_eq!(judge(&[]), Validity::Unknown);
    }
}
