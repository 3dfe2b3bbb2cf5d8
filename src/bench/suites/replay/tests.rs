//! Tests how the requests of a trace become operations at sites.

use super::*;

const HEAD: &str =
    r#"{"trace":1,"namespace":"n","nodes":[1,2],"mode":"lww","began_ms":5,"hashed":false}"#;

fn line(op: &str, at_us: u64, key: &str, more: &str) -> String {
    format!(
        r#"{{"op":"{op}","at_us":{at_us},"took_us":1,"key":"{key}","bytes":50,"status":200,"outcome":"applied"{more}}}"#
    )
}

fn load(lines: &[String], by: Sites) -> Result<Replay, TraceError> {
    let text = format!("{HEAD}\n{}\n", lines.join("\n"));
    Replay::load(&mut text.as_bytes(), by, 3, 2.0)
}

fn ops(replay: &Replay) -> Vec<(u64, u64, Op)> {
    let micros = |at: Duration| u64::try_from(at.as_micros()).unwrap();
    replay.steps.iter().map(|step| (micros(step.at), step.site, step.operation.op)).collect()
}

#[test]
fn requests_keep_their_order_site_and_key() {
    let lines = [
        line("put", 3_000, "a", r#","node":2"#),
        line("get", 1_000, "b", r#","node":1"#),
        line("put", 5_000, "b", r#","node":2,"if_match":"\"1-2\"""#),
        line("patch", 7_000, "a", r#","node":2,"kind":"add""#),
        line("delete", 9_000, "a", r#","node":2,"context":"x""#),
        line("batch", 9_500, "", r#","node":2"#),
    ];
    let replay = load(&lines, Sites::Auto).unwrap();
    let expected = [
        (0, 1, Op::Read(1)),
        (1_000, 2, Op::Write(0)),
        (2_000, 2, Op::Rewrite(1)),
        (3_000, 2, Op::Rewrite(0)),
        (4_000, 2, Op::Rewrite(0)),
    ];
    assert_eq!(ops(&replay), expected);
    assert_eq!((replay.keys, replay.workload), (2, Workload::YcsbF));
    assert_eq!(replay.steps[0].operation.bytes, 50);
    assert_eq!(replay.skipped_requests, BTreeMap::from([("batch".to_owned(), 1)]));
    let message = replay.to_string();
    assert!(message.contains("1 batch") && message.contains("cut off"), "{message}");
}

#[test]
fn single_node_trace_is_spread_by_client() {
    let from = |client| format!(r#","node":1,"client":"{client}""#);
    let lines: Vec<_> = (0..5).map(|n| line("get", n, "a", &from(n % 4))).collect();
    let sites = |by| {
        let replay = load(&lines, by).unwrap();
        replay.steps.iter().map(|step| step.site).collect::<Vec<_>>()
    };
    assert_eq!(sites(Sites::Auto), [1, 2, 3, 1, 1]);
    assert_eq!(sites(Sites::Node), [1, 1, 1, 1, 1]);
}

#[test]
fn requests_to_leaders_are_spread_by_client() {
    let lines = [
        line("put", 0, "a", r#","node":1,"client":"x""#),
        line("put", 1, "b", r#","node":2,"client":"x""#),
        line("put", 2, "b", r#","node":2,"client":"y""#),
    ];
    let sites = |lines: &[String], by| {
        let replay = load(lines, by).unwrap();
        let message = replay.to_string().contains("--sites node");
        (replay.steps.iter().map(|step| step.site).collect::<Vec<_>>(), message)
    };
    assert_eq!(sites(&lines, Sites::Auto), (vec![1, 1, 2], true));
    assert_eq!(sites(&lines, Sites::Node), (vec![1, 2, 2], false));
    // A key at two nodes: clients ask the node of their site.
    let key_at_several_nodes =
        [&lines[..], &[line("get", 3, "a", r#","node":2,"client":"x""#)]].concat();
    assert_eq!(sites(&key_at_several_nodes, Sites::Auto), (vec![1, 2, 2, 2], false));
}

#[test]
fn description_names_a_disconnected_node() {
    let end = |how: &str| format!(r#"{{"end":"{how}","records":1,"missed":0}}"#);
    for (how, is_reported) in [("time", false), (NODE_DISCONNECTED, true)] {
        let replay = load(&[line("put", 1, "a", ""), end(how)], Sites::Auto).unwrap();
        assert_eq!(replay.to_string().contains("disconnected"), is_reported, "{how}");
        assert!(replay.is_complete);
    }
}

#[test]
fn uniform_changes_select_their_workload() {
    for (kind, workload, op) in [
        ("add", Workload::Counter, Op::Add(0)),
        ("set-add", Workload::Cart, Op::PutIn(0)),
        ("merge", Workload::Profile, Op::SetField(0, 0)),
        ("json-patch", Workload::YcsbF, Op::Rewrite(0)),
    ] {
        let kind = format!(r#","kind":"{kind}""#);
        let lines = [line("get", 0, "a", ""), line("patch", 1, "a", &kind)];
        let replay = load(&lines, Sites::Auto).unwrap();
        assert_eq!((replay.workload, replay.steps[1].operation.op), (workload, op), "{kind}");
    }
}

#[test]
fn fingerprint_differs_and_duration_saturates() {
    let lines = |at| [line("put", 1, "a", r#","node":1"#), line("put", at, "a", r#","node":2"#)];
    let fingerprint = |at, by| load(&lines(at), by).unwrap().fingerprint();
    assert_eq!(fingerprint(9, Sites::Node), fingerprint(9, Sites::Auto));
    assert_ne!(fingerprint(9, Sites::Node), fingerprint(9, Sites::Client));
    assert_ne!(fingerprint(9, Sites::Node), fingerprint(7, Sites::Node));
    let text = format!("{HEAD}\n{}\n", lines(9).join("\n"));
    let slow = Replay::load(&mut text.as_bytes(), Sites::Auto, 3, f64::MIN_POSITIVE).unwrap();
    assert_eq!(slow.duration(), Duration::MAX);
}

#[test]
fn trace_without_reads_or_writes_is_refused() {
    let error = load(&[line("txn", 1, "", "")], Sites::Auto).unwrap_err().to_string();
    assert!(error.contains("txn"), "{error}");
}

#[test]
fn few_other_writes_are_skipped_beside_patches() {
    for (other, modes) in [("delete", vec![Mode::Counter]), ("put", Vec::new())] {
        let mut lines = vec![line("patch", 1, "a", r#","kind":"add""#); 9];
        lines.push(line(other, 2, "a", ""));
        let replay = load(&lines, Sites::Auto).unwrap();
        assert_eq!(
            (replay.workload, replay.skipped_requests["other writes"]),
            (Workload::Counter, 1)
        );
        assert_eq!((replay.steps.len(), replay.eventual_modes), (9, modes));
    }
}
