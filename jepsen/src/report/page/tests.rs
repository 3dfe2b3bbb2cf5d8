//! Tests of the whole page with malicious and unusual histories.

use super::*;
use crate::checker::verdict::Anomaly;
use crate::checker::verdict::Validity;
use crate::history::{Event, Kind, Process, Value};
use crate::report::LogFinding;

const HOSTILE: &str = "</style><script>alert(1)</script>\"'&<img src=x onerror=y>";

fn hostile() -> History {
    let mut events = Vec::new();
    for (index, kind) in [(0, Kind::Invoke), (1, Kind::Ok)] {
        events.push(Event {
            index,
            time: index * 5_000_000,
            kind,
            process: Process::Client(0),
            f: HOSTILE.to_owned(),
            value: Value::Text(HOSTILE.to_owned()),
            node: Some(1),
            log_position: None,
            error: Some(HOSTILE.to_owned()),
            extra: [(HOSTILE.to_owned(), Value::Keyword(HOSTILE.to_owned()))].into(),
        });
    }
    for (index, f) in [(2, format!("start-{HOSTILE}")), (3, HOSTILE.to_owned())] {
        let event = events[0].clone();
        let (process, kind) = (Process::Nemesis, Kind::Info);
        events.push(Event { index, time: index * 5_000_000, f, process, kind, ..event });
    }
    History { events }
}

fn hostile_page() -> String {
    let anomaly = Anomaly {
        kind: HOSTILE.to_owned(),
        words: format!("{HOSTILE} #0 #1x #77 #"),
        events: vec![0, 1],
    };
    let verdicts = [Verdict::invalid(HOSTILE, HOSTILE, vec![anomaly])
        .with_figures(serde_json::json!({ HOSTILE: HOSTILE, "deep": { "er": [1, HOSTILE] } }))];
    let all = || HOSTILE.to_owned();
    let finding = LogFinding { node: 1, line: 2, text: all() };
    let summary = RunSummary {
        workload: all(),
        nemesis: all(),
        revision: all(),
        version: all(),
        backend: all(),
        started: all(),
        replay: all(),
        findings: vec![finding],
        files: vec![all(), "javascript:alert(1)".to_owned()],
        ..RunSummary::default()
    };
    let history = hostile();
    page(&summary.counted(&history).judged(&verdicts), &history, &verdicts).unwrap()
}

#[test]
fn history_values_are_escaped() {
    let page = hostile_page();
    assert!(!page.contains("<script"), "a script got in");
    assert!(!page.contains("<img"), "an element got in");
    assert_eq!(page.matches("</style>").count(), 1);
    assert!(!page.contains("href=\"javascript"), "a link runs something");
    assert!(page.contains("href=\"./javascript%3Aalert%281%29\""));
}

#[test]
fn the_page_needs_no_network_and_no_script() {
    let page = hostile_page();
    for outside in ["http://", "https://", "@import", "url(", " src=\"", "<link", "<script"] {
        let found = page.replace("http://www.w3.org/2000/svg", "").contains(outside);
        assert!(!found, "the page holds {outside}");
    }
}

#[test]
fn descriptions_link_to_their_own_events() {
    let page = hostile_page();
    assert!(page.contains("<a href=\"#a0-0\">#0</a>"));
    assert!(page.contains("<a href=\"#a0-1\">#1</a>x"));
    assert!(page.contains("#77"));
    assert!(page.contains("id=\"a0-0\"") && page.contains("id=\"a0-1\""));
}

#[test]
fn page_is_reproducible_with_verdict_first() {
    let page = hostile_page();
    let at = |text: &str| page.find(text).unwrap_or_else(|| panic!("{text} is missing"));
    let order = ["<h1>", "The anomaly</h2>", "Timeline</h2>", "Checkers</h2>", "Operations</h2>"];
    assert!(order.map(at).is_sorted());
    assert!(page.contains("Invalid</h1>"));
    assert_eq!(page, hostile_page());
}

#[test]
fn empty_history_has_a_page() {
    let history = History::default();
    let summary = RunSummary::default().counted(&history).judged(&[]);
    let page = page(&summary, &history, &[]).unwrap();
    assert!(page.contains("Unknown</h1>"));
    assert!(page.contains("No checker has judged this history."));
    assert!(!page.contains("Timeline"));
}

#[test]
fn summary_round_trips_and_has_defaults() {
    let history = hostile();
    let summary = RunSummary::default().counted(&history);
    assert_eq!(summary.operation_count(), 1);
    assert_eq!(summary.installed_count(), 2);
    let json = serde_json::to_string(&summary).unwrap();
    assert_eq!(serde_json::from_str::<RunSummary>(&json).unwrap(), summary);
    let old: RunSummary = serde_json::from_str("{\"workload\":\"set\"}").unwrap();
    assert_eq!(old.validity, Validity::Unknown);
    assert_eq!(old.name(), "set without faults");
}

#[test]
fn verdicts_add_up_to_the_worst() {
    let valid = Verdict::valid("linear", "fine");
    let unknown = Verdict::unknown("coverage", "no fault bit");
    let summary = RunSummary::default().judged(&[valid.clone(), unknown]);
    assert_eq!(summary.validity, Validity::Unknown);
    assert_eq!(summary.reason, "coverage: no fault bit");
    assert_eq!(RunSummary::default().judged(&[valid]).reason, "linear: fine");
}

#[test]
fn availability_has_a_bar_for_each_term() {
    let election = |at: u64, term: u64, node: u32| serde_json::json!({ "at": at, "group": 0, "term": term, "node": node });
    let figures = serde_json::json!({
        "faults": [], "request_timeout_s": 2.0, "per_second": { "0": [3, 1] },
        "elections": [election(0, 1, 3), election(5_000_000, 2, 1)],
    });
    let verdicts = [Verdict::valid("availability", "").with_figures(figures)];
    let page = page(&RunSummary::default(), &hostile(), &verdicts).unwrap();
    assert!(page.contains("system group") && page.contains("Requests to the healthy nodes"));
    assert!(page.contains("node 3 leads in term 1") && page.contains("node 1 leads in term 2"));
    assert!(!hostile_page().contains("Requests to the healthy nodes"));
}

#[test]
fn pauses_of_the_clients_are_explained_and_count_as_no_fault() {
    let mut history = hostile();
    let fault = history.events[3].clone();
    for (index, f) in (4..).zip(["start-silence", "stop-silence", "heal"]) {
        history.events.push(Event {
            index,
            time: index * 5_000_000,
            f: f.to_owned(),
            ..fault.clone()
        });
    }
    let summary = RunSummary { unoptimized: true, ..RunSummary::default() }.counted(&history);
    let verdicts = [crate::checker::coverage::coverage(&history, &Default::default())];
    let page = page(&summary, &history, &verdicts).unwrap();
    for text in ["met 2 faults", "2 faults were in force", "clients idle", "without optimization"] {
        assert!(page.contains(text), "{text} is missing");
    }
}

#[test]
fn slow_faults_are_explained_unless_the_command_names_them() {
    let is_explained = |nemesis: &str, fault: &str| {
        let mut history = hostile();
        history.events[2].f = format!("start-{fault}");
        let summary = RunSummary { nemesis: nemesis.to_owned(), ..RunSummary::default() };
        page(&summary.counted(&history), &history, &[]).unwrap().contains("The harness adds")
    };
    assert!(is_explained("partition,join:slow", "slow"));
    assert!(!is_explained("kill,slow:all", "slow"));
    assert!(!is_explained("kill", "kill"));
}
