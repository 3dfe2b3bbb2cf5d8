//! Tests of the windows of histories, including those of other tools.

use std::collections::BTreeMap;

use super::*;
use crate::history::Process;

pub(crate) fn nemesis(time: u64, f: &str, effect: Option<&str>) -> Event {
    let mut extra = BTreeMap::new();
    if let Some(effect) = effect {
        extra.insert("effect".to_owned(), Value::Keyword(effect.to_owned()));
        extra.insert("why".to_owned(), "because".into());
    }
    Event {
        index: 0,
        time,
        kind: Kind::Info,
        process: Process::Nemesis,
        f: f.to_owned(),
        value: Value::Nil,
        node: None,
        log_position: None,
        error: None,
        extra,
    }
}

pub(crate) fn history(events: Vec<Event>) -> History {
    let events =
        (0..).zip(events).map(|(index, event)| Event { index, ..event }).collect::<Vec<_>>();
    History { events }
}

fn short(history: &History) -> Vec<(String, u64, u64, bool)> {
    windows(history).into_iter().map(|w| (w.name, w.begin, w.end, w.ended)).collect()
}

#[test]
fn window_lasts_until_its_stop_or_the_end() {
    let history = history(vec![
        nemesis(10, "start-partition", Some("installed")),
        nemesis(20, "start-kill", Some("installed")),
        nemesis(30, "stop-partition", Some("installed")),
        nemesis(40, "power-cut", Some("installed")),
        nemesis(50, "power-cut", Some("installed")),
    ]);
    assert_eq!(
        short(&history),
        [
            ("partition".to_owned(), 10, 30, true),
            ("kill".to_owned(), 20, 50, false),
            ("power-cut".to_owned(), 40, 40, true),
            ("power-cut".to_owned(), 50, 50, true),
        ]
    );
}

#[test]
fn ineffective_fault_has_a_reason_and_no_length() {
    let history = history(vec![
        nemesis(10, "start-clock", Some("skipped")),
        nemesis(20, "stop-clock", Some("skipped")),
        nemesis(30, "start-disk", Some("failed")),
    ]);
    let windows = windows(&history);
    assert_eq!(windows.len(), 2);
    assert!(windows.iter().all(|window| !window.has_effect() && !window.lasts()));
    assert_eq!(windows[0].why.as_deref(), Some("because"));
    assert_eq!(windows[1].outcome, Outcome::Failed);
}

#[test]
fn doubled_nemesis_events_form_one_window() {
    let history = history(vec![
        nemesis(10, "start", None),
        nemesis(11, "start", None),
        nemesis(20, "stop", None),
        nemesis(21, "stop", None),
        nemesis(30, "kill", None),
        nemesis(31, "kill", None),
        nemesis(40, "start", None),
        nemesis(41, "start", None),
        nemesis(50, "bump", None),
        nemesis(51, "bump", None),
    ]);
    assert_eq!(
        short(&history),
        [
            ("fault".to_owned(), 10, 20, true),
            ("kill".to_owned(), 30, 40, true),
            ("bump".to_owned(), 50, 51, true),
        ]
    );
}
