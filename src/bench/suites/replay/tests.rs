//! Tests how the requests of a trace become operations at sites.

pub(crate) mod traffic;

use self::traffic::{ADD, GET, PUT, Traffic};
use super::*;
use crate::suites::trace_file::NODE_DISCONNECTED;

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
        (0, 2, Op::Read(1)),
        (1_000, 1, Op::Write(0)),
        (2_000, 1, Op::Rewrite(1)),
        (3_000, 1, Op::Rewrite(0)),
        (4_000, 1, Op::Rewrite(0)),
    ];
    assert_eq!(ops(&replay), expected);
    assert_eq!((replay.keys, replay.workload), (2, Workload::YcsbF));
    assert_eq!(replay.steps[0].operation.bytes, 50);
    assert_eq!(replay.skipped_requests, BTreeMap::from([("batch".to_owned(), 1)]));
    let message = replay.to_string();
    assert!(message.contains("1 batch") && message.contains("cut off"), "{message}");
}

/// Returns the sites at which the first key is used.
fn sites_of_first_key(replay: &Replay) -> Vec<u64> {
    let steps = replay.steps.iter().filter(|step| step.operation.op.key() == 0);
    Vec::from_iter(BTreeSet::from_iter(steps.map(|step| step.site)))
}

/// Three clients add to three keys, each at its leader.
fn routed_additions() -> Traffic {
    Traffic::rounds(|traffic, round| {
        let key = round / 3 % 3;
        traffic.send(ADD, key, 1 + key, round % 3);
    })
}

#[test]
fn first_calls_at_endpoints_do_not_make_leaders_sites() {
    let mut traffic = routed_additions();
    traffic.send(ADD, 0, 2, 7);
    traffic.send(ADD, 1, 3, 8);
    let replay = traffic.load(Sites::Auto);
    assert_eq!(replay.origins.source, SiteSource::Connections);
    assert_eq!(sites_of_first_key(&replay), [1, 2, 3]);
    assert!(replay.to_string().contains("The sites are assumed"));
    assert_eq!(sites_of_first_key(&routed_additions().load(Sites::Node)), [1]);
}

#[test]
fn weak_reads_at_endpoints_do_not_make_leaders_sites() {
    let mut traffic = routed_additions();
    (0..2_000).for_each(|number| traffic.send(r#""get","read":"stale""#, 0, 1 + number % 3, 9));
    assert_eq!(traffic.load(Sites::Auto).origins.source, SiteSource::Connections);
}

#[test]
fn nodes_are_sites_if_the_requests_cannot_be_routed() {
    let at_all_nodes = Traffic::rounds(|traffic, round| {
        traffic.send(GET, 0, 1 + round % 3, 0);
        traffic.send(PUT, 0, 1 + round % 3, 0);
    });
    let not_at_leaders = Traffic { at_leader_percent: Some(33), ..routed_additions() };
    let without_leaders = Traffic { mode: "counter", ..routed_additions() };
    for traffic in [at_all_nodes, not_at_leaders, without_leaders] {
        assert_eq!(traffic.load(Sites::Auto).origins.source, SiteSource::Nodes);
    }
}

#[test]
fn connections_of_a_host_share_a_site() {
    let traffic = Traffic::rounds(|traffic, round| {
        traffic.host = round % 2;
        traffic.send(ADD, round % 2, 1, round % 7);
    });
    let replay = traffic.load(Sites::Auto);
    assert_eq!((replay.origins.source, sites_of_first_key(&replay)), (SiteSource::Hosts, vec![1]));
}

#[test]
fn nodes_of_a_region_share_a_site() {
    let traffic = Traffic::rounds(|traffic, round| traffic.send(ADD, 0, 1 + round % 4, 0));
    let replay = traffic.in_zones(&["eu/a", "eu/b", "eu/c", "us/a"]).load(Sites::Auto);
    let sites: Vec<_> = replay.steps.iter().take(4).map(|step| step.site).collect();
    assert_eq!((sites, replay.origins.main_region), (vec![1, 1, 1, 2], None));
}

#[test]
fn reads_and_puts_are_matched_across_connections() {
    let mut traffic = Traffic::rounds(|traffic, round| {
        traffic.send(GET, 0, 1, round % 3);
        traffic.send(PUT, 0, 1, (round + 1) % 3);
    });
    let replay = traffic.load(Sites::Auto);
    let expected = PutsAfterReads { unknown_writers: 400, ..PutsAfterReads::default() };
    assert_eq!((replay.puts_after_reads, replay.steps[1].operation.op), (expected, Op::Rewrite(0)));
    for (op, connection) in [(GET, 0), (GET, 1), (PUT, 0), (PUT, 1)] {
        traffic.send(op, 0, 1, connection);
    }
    let expected = PutsAfterReads { several_writers: 402, ..PutsAfterReads::default() };
    assert_eq!(traffic.load(Sites::Auto).puts_after_reads, expected);
}

#[test]
fn race_on_one_connection_shows_several_writers() {
    let traffic = Traffic::rounds(|traffic, _| {
        for op in [GET, GET, PUT, PUT] {
            traffic.send(op, 0, 1, 0);
        }
    });
    assert_eq!(traffic.load(Sites::Auto).puts_after_reads.several_writers, 800);
}

#[test]
fn readers_are_not_counted_as_writers() {
    let traffic = Traffic::rounds(|traffic, _| {
        for (op, connection) in [(GET, 1), (GET, 2), (PUT, 0), (PUT, 0)] {
            traffic.send(op, 0, 1, connection);
        }
    });
    let replay = traffic.load(Sites::Auto);
    let expected = PutsAfterReads { one_writer: 800, ..PutsAfterReads::default() };
    assert_eq!((replay.puts_after_reads, replay.steps[2].operation.op), (expected, Op::Write(0)));
}

#[test]
fn description_names_a_disconnected_node() {
    let end = |how: &str| format!(r#"{{"end":"{how}","records":1,"missed":0}}"#);
    for (how, is_reported) in [("time", false), (NODE_DISCONNECTED, true), ("records", true)] {
        let replay = load(&[line("put", 1, "a", ""), end(how)], Sites::Auto).unwrap();
        assert_eq!(replay.to_string().contains("disconnected"), is_reported, "{how}");
        assert_eq!(replay.has_gaps(), is_reported, "{how}");
        assert!(replay.is_complete);
    }
}

#[test]
fn trace_of_one_node_has_gaps_unless_it_ends_as_planned() {
    let head = HEAD.replace("[1,2]", "[1]");
    let end = |how: &str| format!(r#"{{"end":"{how}","records":1,"missed":0}}"#);
    for (last_line, has_gaps) in
        [(end("records"), false), (end(NODE_DISCONNECTED), true), (String::new(), true)]
    {
        let text = format!("{head}\n{}\n{last_line}\n", line("put", 1, "a", ""));
        let replay = Replay::load(&mut text.as_bytes(), Sites::Auto, 3, 1.0).unwrap();
        assert_eq!(replay.has_gaps(), has_gaps, "{last_line}");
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
    assert!(error.contains("txn; take linearizable"), "{error}");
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
