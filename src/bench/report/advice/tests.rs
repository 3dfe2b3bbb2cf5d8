//! Tests the advice for traces of typical applications.

use super::*;
use crate::report::tests::run;
use crate::suites::replay::Sites;
use crate::suites::replay::tests::traffic::{ADD, GET, PUT, Traffic};

const TWO_REGIONS: [&str; 4] = ["eu/a", "eu/b", "eu/c", "us/a"];

const MERGE: &str = r#""patch","kind":"merge""#;

/// The workload of runs in which `lww` loses updates.
const LOSSY: &str = "ycsb-f";
/// The workload of runs in which no mode loses an update.
const LOSSLESS: &str = "ycsb-a";

fn advise(traffic: &Traffic, workload: &str, rtt: u64) -> String {
    let trace = traffic.load(Sites::Auto);
    let modes = Mode::ALL.into_iter().filter(|mode| trace.workload.fits(*mode));
    let mut runs: Vec<_> = modes.map(|mode| run(mode.name(), workload, rtt, 300.0)).collect();
    let session = runs.iter_mut().find(|run| run.mode == "linearizable-session").unwrap();
    session.ops.get_mut("read").unwrap().latency.p50 = 0.5;
    advice(&trace, &Report { runs, ..Report::default() }).join(" ")
}

#[track_caller]
fn assert_advice(advice: &str, begin: &str, part: &str) {
    assert!(advice.starts_with(begin) && advice.contains(part), "{advice}");
    assert!(!advice.contains("No eventual") || !advice.contains("lww"), "{advice}");
}

/// A client at each of three nodes sends these requests for the same key.
fn shared_key(ops: &[&str]) -> Traffic {
    Traffic::rounds(|traffic, round| {
        ops.iter().for_each(|op| traffic.send(op, 0, 1 + round % 3, 0));
    })
}

#[test]
fn advice_follows_from_the_requests_and_the_runs() {
    let with_context = r#""put","context":"c""#;
    let conditional = r#""put","if_match":"e""#;
    let fraction = r#""patch","kind":"add-fraction""#;
    for (op, workload, rtt, begin, part) in [
        (ADD, LOSSY, 80, "Take counter if", "linearizable modes, counter can serve"),
        (ADD, LOSSY, 0, "Take linearizable: no", "counter saves next to nothing"),
        (fraction, LOSSY, 80, "Take linearizable", "(additions of fractions: 400)"),
        (with_context, LOSSY, 80, "Take mv if", "62.3 ms per read, and loses about"),
        (with_context, LOSSLESS, 80, "Take mv if", "lost none in the replay, but can"),
        (PUT, LOSSLESS, 80, "Take lww if no write", "lww, lww-ack2, mv can serve"),
        (conditional, LOSSY, 80, "Take linearizable, with read=session", "writes: 400)"),
        (r#""get","read":"bounded""#, LOSSLESS, 80, "Take linearizable", "bounded reads: 400)"),
        (MERGE, LOSSLESS, 80, "Take map if", "the same field"),
        (r#""patch","kind":"set-remove""#, LOSSLESS, 80, "Take set if", "a removal misses"),
    ] {
        assert_advice(&advise(&shared_key(&[op]), workload, rtt), begin, part);
    }
}

#[test]
fn short_recording_gets_advice_only_if_one_mode_serves_it() {
    let mut traffic = Traffic::new();
    (0..20).for_each(|key| traffic.send(ADD, key, 1, 0));
    assert_advice(&advise(&traffic, LOSSY, 80), "The recording is too short", "with 20 writes");
    (0..351).for_each(|_| traffic.send(r#""txn""#, 0, 1, 0));
    assert_advice(&advise(&traffic, LOSSY, 80), "Take linearizable", "(transactions: 351)");
}

#[test]
fn shared_read_modify_write_needs_a_patch_or_condition() {
    for (workload, losses) in [(LOSSY, "loses about"), (LOSSLESS, "cannot tell what it loses")] {
        let advice = advise(&shared_key(&[GET, PUT]), workload, 80);
        assert_advice(&advice, "Take linearizable, and send a patch or If-Match: 400 of", losses);
        assert!(!advice.contains("loses no update"), "{advice}");
    }
}

#[test]
fn keys_with_one_writer_each_may_take_lww() {
    let traffic = Traffic::rounds(|traffic, round| {
        let user = round % 6;
        traffic.send(GET, user, 1 + user % 3, user);
        traffic.send(PUT, user, 1 + user % 3, user);
    });
    let advice = advise(&traffic, LOSSLESS, 80);
    assert_advice(&advice, "Take lww if each key keeps its one writer", "lost none in the replay");
}

#[test]
fn pool_of_connections_leaves_the_writers_unknown() {
    let traffic = Traffic::rounds(|traffic, round| {
        traffic.send(GET, 0, 1, round % 2);
        traffic.send(PUT, 0, 1, round % 3);
    });
    let advice = advise(&traffic, LOSSY, 80);
    let assumption = "if the connections are of clients at different sites";
    assert_advice(&advice, "The recording cannot tell how many writers", assumption);
}

#[test]
fn occasional_read_before_shared_puts_leaves_the_losses_unknown() {
    let advice = advise(&shared_key(&[GET, PUT, PUT]), LOSSLESS, 80);
    assert_advice(
        &advice,
        "Take lww if no write is computed",
        "cannot tell what it loses of the 800",
    );
    assert!(!advice.contains("loses no update"), "{advice}");
}

/// Nine of ten requests arrive at the three nodes of the first region.
fn mostly_in_eu(ops: &[&str]) -> Traffic {
    let traffic = Traffic::rounds(|traffic, round| {
        let node = if round % 10 == 0 { 4 } else { 1 + round % 3 };
        ops.iter().for_each(|op| traffic.send(op, 0, node, 0));
    });
    traffic.in_zones(&TWO_REGIONS)
}

#[test]
fn traffic_from_one_region_gets_a_home() {
    let advice = advise(&mostly_in_eu(&[ADD]), LOSSY, 80);
    assert_advice(
        &advice,
        "Take linearizable with a home in eu.",
        "90 % of the requests come from",
    );
    let advice = advise(&mostly_in_eu(&[GET, PUT]), LOSSY, 80);
    assert_advice(&advice, "Take linearizable with a home in eu, and send a patch", "3 nodes");
}

#[test]
fn region_of_a_leader_is_not_taken_for_that_of_the_clients() {
    let at_one_node = Traffic::rounds(|traffic, round| traffic.send(ADD, round % 9, 4, 0));
    let mut traffic = at_one_node.in_zones(&TWO_REGIONS);
    assert_advice(
        &advise(&traffic, LOSSY, 80),
        "Take counter",
        "cannot tell where the clients are",
    );
    traffic.at_leader_percent = Some(22);
    assert_advice(&advise(&traffic, LOSSY, 80), "Take linearizable with a home in us", "has 1.");
}

#[test]
fn home_needs_several_regions_and_a_recording_of_all() {
    let mut traffic = mostly_in_eu(&[ADD]);
    traffic.zones.insert(5, "us/b");
    assert_advice(&advise(&traffic, LOSSY, 80), "Take counter", "Record all nodes");
    let advice = advise(&shared_key(&[ADD]).in_zones(&["eu/a", "eu/b", "eu/c"]), LOSSY, 80);
    assert!(!advice.contains("home"), "{advice}");
}

#[test]
fn busy_node_without_a_zone_is_not_taken_for_a_region() {
    let at_first_node = || Traffic {
        mode: "counter",
        ..Traffic::rounds(|traffic, round| traffic.send(ADD, round % 9, 1, 0))
    };
    for traffic in [at_first_node(), at_first_node().in_zones(&["", "", ""])] {
        assert_advice(&advise(&traffic, LOSSY, 80), "Take counter", "lacks the zones");
    }
}

/// Three sites patch one key. In every twentieth round one of them also sends these requests for another key.
fn patches_beside(patch: &str, ops: &[&str]) -> Traffic {
    Traffic::rounds(|traffic, round| {
        traffic.send(patch, 0, 1 + round % 3, 0);
        if round % 20 == 0 {
            ops.iter().for_each(|op| traffic.send(op, 1, 1 + round % 3, 0));
        }
    })
}

#[test]
fn read_modify_writes_are_found_beside_many_patches() {
    for patch in [ADD, MERGE, r#""patch","kind":"set-add""#] {
        let advice = advise(&patches_beside(patch, &[GET, PUT]), LOSSLESS, 80);
        let begin = "Take linearizable, and send a patch or If-Match: 20 of the 420 writes";
        assert_advice(&advice, begin, "cannot tell what it loses of the 20");
        assert!(!advice.contains("loses no") && !advice.contains("lost none"), "{advice}");
    }
}

#[test]
fn occasional_read_before_puts_limits_the_advice_for_a_map() {
    let advice = advise(&patches_beside(MERGE, &[GET, PUT, PUT]), LOSSLESS, 80);
    assert_advice(&advice, "Take map if no put is computed from a read,", "cannot tell what it");
    let advice = advise(&patches_beside(MERGE, &[PUT]), LOSSLESS, 80);
    assert_advice(&advice, "Take map if reads may be stale", "the same field");
}
