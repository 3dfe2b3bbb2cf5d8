//! Checks writes that were repeated under their idempotency keys: each repeat must get the first
//! response.
//!
//! Why it exists: a repeat that is executed a second time may change nothing visible, and then no
//! other checker detects it. Promises: linear time; it checks each event separately, so that it
//! also works on a part of a history. Histories without repeats are valid. It reads the events
//! `:repeat`, whose value has `:first` and `:again`, each `[status etag body replayed]`.

use serde_json::json;

use super::{Budget, Checker};
use crate::checker::verdict::{Anomaly, Verdict};
use crate::history::{Event, History, Value};

/// The checker of repeated writes.
#[derive(Clone, Copy, Debug)]
pub struct Repeats;

const NAME: &str = "repeats";
/// The maximum number of anomalies in the verdict.
const ANOMALIES_MAX: usize = 10;

impl Checker for Repeats {
    fn name(&self) -> &'static str {
        NAME
    }

    fn check(&self, history: &History, _: Budget) -> Verdict {
        let mut anomalies: Vec<Anomaly> = history.repeats().filter_map(judged).collect();
        let (count, wrong) = (history.repeats().count(), anomalies.len());
        let verdict = if let Some(first) = anomalies.first() {
            let reason = first.words.clone();
            anomalies.truncate(ANOMALIES_MAX);
            Verdict::invalid(NAME, reason, anomalies)
        } else {
            Verdict::valid(NAME, format!("{count} repeated writes got their first response"))
        };
        verdict.with_figures(json!({ "repeats": count, "anomalies": wrong }))
    }
}

fn field<'a>(event: &'a Event, name: &str) -> Option<&'a Value> {
    let Value::Map(pairs) = &event.value else { return None };
    pairs.iter().find(|(key, _)| key.as_text() == Some(name)).map(|(_, value)| value)
}

fn judged(event: &Event) -> Option<Anomaly> {
    let (first, again) = (field(event, "first")?, field(event, "again")?);
    let (first_response, second_response) = (first.as_list()?, again.as_list()?);
    let [.., first_replayed] = first_response else { return None };
    let [.., second_replayed] = second_response else { return None };
    let request = field(event, "request").and_then(Value::as_text).unwrap_or("a write");
    let key = field(event, "key").and_then(Value::as_text).unwrap_or_default();
    let anomaly = |kind: &str, words: String| {
        let words = format!("event {}: {request} under the key {key} {words}", event.index);
        Some(Anomaly { kind: kind.into(), words, events: vec![event.index] })
    };
    let same =
        first_response.iter().zip(second_response).take(3).all(|(first, again)| first == again);
    if !same {
        return anomaly(
            "second-result",
            format!("had two different responses: {first}, then {again}"),
        );
    }
    if [first_replayed, second_replayed].iter().all(|replayed| **replayed == Value::Bool(false)) {
        return anomaly(
            "done-again",
            format!("was executed twice: neither response was replayed: {again}"),
        );
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::verdict::Validity;
    use crate::history::test_script::Script;
    use crate::history::{Kind, Process, REPEAT};

    fn kinds(first: (&str, bool), again: (&str, bool)) -> Vec<String> {
        let answer = |(etag, replayed): (&str, bool)| {
            Value::list([200.into(), etag.into(), "7".into(), replayed.into()])
        };
        let keyword = |text: &str| Value::Keyword(text.to_owned());
        let value =
            Value::Map(vec![(keyword("first"), answer(first)), (keyword("again"), answer(again))]);
        let mut script = Script::default();
        script.event(0, Kind::Info, REPEAT, value).process = Process::Nemesis;
        let verdict = Repeats.check(&script.history(), Budget::default());
        assert_eq!(verdict.validity == Validity::Valid, verdict.anomalies.is_empty());
        verdict.anomalies.into_iter().map(|anomaly| anomaly.kind).collect()
    }

    #[test]
    fn repeat_gets_the_first_response_as_replayed() {
        assert!(kinds(("3-4", false), ("3-4", true)).is_empty());
        assert!(kinds(("3-4", true), ("3-4", false)).is_empty(), "the first one was answered last");
        assert_eq!(kinds(("3-4", false), ("3-9", true)), ["second-result"]);
        assert_eq!(kinds(("3-4", false), ("3-4", false)), ["done-again"]);
    }
}
