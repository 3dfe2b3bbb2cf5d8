//! Tests of the page of a constructed report: its sections and their content.

use std::collections::BTreeMap;

use super::*;
use crate::oracle::counters::MoneyFigures;
use crate::results::{
    Availability, Build, ByOwner, CartFigures, Generator, Latency, Load, Loss, METHOD, Machine,
    OpFigures, Run, RunPart, Second, SecondAtSite, Siblings, Staleness, SumFigures, VERSION,
    Verified, Visibility,
};

fn latency(p50: f64) -> Latency {
    Latency {
        count: 1_000,
        mean: p50 * 1.2,
        p50,
        p90: p50 * 1.8,
        p99: p50 * 3.1,
        p999: p50 * 6.0,
        max: p50 * 9.0,
    }
}

/// Returns the latency of a write in a mode at a distance.
fn write_latency(mode: &str, rtt: f64) -> f64 {
    match mode {
        "linearizable" => 1.4 + rtt * 1.55,
        "linearizable-session" => 1.3 + rtt * 1.5,
        "lww-ack2" => 1.2 + rtt,
        _ => 0.7 + rtt * 0.001,
    }
}

pub(super) fn run(mode: &str, workload: &str, rtt_ms: u64, rate: f64) -> Run {
    let rtt = format::count(rtt_ms);
    let p50 = write_latency(mode, rtt);
    let op = |p50| OpFigures {
        count: 1_010,
        ok: 1_000,
        unknown: 10,
        latency: latency(p50),
        ..OpFigures::default()
    };
    let is_lww = mode.starts_with("lww");
    let effective = if is_lww { 0.4 * rtt * rate / (rtt * rate + 40_000.0) } else { 0.0 };
    let direct = effective * 0.7;
    let cdf = (1..=60).map(|n| {
        let share = f64::from(n) / 60.0;
        (1.0 + p50 * 0.2 + rtt / 2.0 * (0.9 + share * share), share)
    });
    Run {
        name: format!("{mode}/{workload}/rtt{rtt_ms}/none"),
        system: "tetrarch".into(),
        mode: mode.into(),
        method: METHOD,
        workload: workload.into(),
        rtt_ms,
        fault: "none".into(),
        load: Load::Open { rate },
        nodes: 3,
        keys: 1_000,
        seconds: 20.0,
        ops: [("read".to_owned(), op(p50 / 2.0)), ("write".to_owned(), op(p50))].into(),
        availability: Availability { share: 0.999, ..Availability::default() },
        visibility: Some(Visibility { samples: 60, cdf: cdf.collect(), ..Visibility::default() }),
        staleness: Some(Staleness { reads: 500, fresh: 1.0 - direct, ..Staleness::default() }),
        loss: Some(Loss {
            writes: 1_000,
            direct,
            effective: if workload == "ycsb-a" { 0.0 } else { effective },
            predicted_direct: is_lww.then_some(direct * 1.1),
            predicted_effective: is_lww.then_some(effective * 1.1),
            ..Loss::default()
        }),
        siblings: (mode == "mv").then_some(Siblings {
            reads: 500,
            mean: 1.04,
            p99: 2,
            max: 4,
            share: 0.03,
        }),
        converge_ms: is_lww.then_some(rtt * 2.0 + 130.0),
        wire_bytes_per_op: Some(if is_lww { 280.0 } else { 650.0 + rtt }),
        cpu_us_per_op: Some(310.0),
        fsyncs_per_op: Some(0.8),
        rss_bytes: Some(41_000_000),
        verified: Verified { checked: 3_000, ..Verified::default() },
        ..Run::default()
    }
}

fn through_a_partition(mode: &str, duration: u64) -> Run {
    let begin = duration / 2;
    let at = |t: u64, site: u64| {
        let cut = site == 3 && mode == "linearizable" && (begin..begin + duration).contains(&t);
        let in_time = if cut { 0 } else { 20 };
        SecondAtSite {
            wanted: 20,
            ok: in_time,
            in_time,
            failed: 20 - in_time,
            reads: 10,
            reads_in_time: in_time / 2,
        }
    };
    let second = |t| Second { t, sites: (1..=3).map(|site| (site, at(t, site))).collect() };
    let share_at_cut_site = if mode == "linearizable" { 0.02 } else { 1.0 };
    Run {
        name: format!("{mode}/ycsb-a/rtt10/partition"),
        fault: "partition".into(),
        fault_s: Some((format::count(begin), format::count(begin + duration))),
        fault_sites: vec![3],
        per_second: (0..duration * 2).map(second).collect(),
        availability: Availability {
            within_ms: 1_000.0,
            share: 0.9,
            during_fault: [(1, 1.0), (2, 1.0), (3, share_at_cut_site)].into(),
            longest_gap_ms: [(1, 80.0), (2, 90.0), (3, (1.0 - share_at_cut_site) * 31_000.0)]
                .into(),
        },
        converge_ms: (mode != "linearizable").then_some(format::count(duration) * 22.0),
        ..run(mode, "ycsb-a", 10, 300.0)
    }
}

/// Returns a report with figures for all sections.
fn full() -> Report {
    let mut runs = Vec::new();
    for rtt in [0, 10, 80, 200] {
        for mode in ["linearizable", "linearizable-session", "lww", "lww-ack2", "mv"] {
            runs.push(run(mode, "ycsb-a", rtt, 300.0));
        }
        for mode in ["linearizable", "lww", "counter"] {
            let done = run(mode, "counter", rtt, 150.0);
            let error = done.loss.as_ref().map_or(0.0, |loss| loss.effective);
            let counter = Some(SumFigures { expected: 1_000, actual: 900, unknown: 1, error });
            runs.push(Run { counter, ..done });
        }
        for (mode, lost, resurrected) in [("lww", 34, 3), ("mv", 0, 12), ("set", 0, 0)] {
            let cart = Some(CartFigures { carts: 100, expected: 640, lost, resurrected });
            runs.push(Run { cart, ..run(mode, "cart", rtt, 300.0) });
        }
    }
    for rate in [30.0, 100.0, 1_000.0, 2_000.0] {
        runs.push(run("lww", "counter", 80, rate));
    }
    for (mode, lost) in [("lww", 17), ("map", 0)] {
        runs.push(Run { profile_fields_lost: Some(lost), ..run(mode, "profile", 80, 300.0) });
    }
    runs.push(Run { invariant_breaks: Some(9), ..run("counter", "inventory", 80, 150.0) });
    let money = Some(MoneyFigures { moved: 500, created: 12, destroyed: 9, total: 3 });
    runs.push(Run { money, ..run("lww", "transfer", 80, 150.0) });
    for duration in [10, 30] {
        runs.extend(["linearizable", "lww"].map(|mode| through_a_partition(mode, duration)));
    }
    Report {
        version: VERSION,
        machine: Machine {
            cores: 2,
            memory: 25_276_514_304,
            kernel: "6.18".into(),
            cpu: "A processor".into(),
            disk: "ext4 on /dev/vda".into(),
        },
        build: Build {
            version: "0.1.0".into(),
            commit: Some("abc1234".into()),
            profile: "release".into(),
        },
        command: "tetrarch bench compare --out <x>".into(),
        seed: 7,
        started_ms: 1_700_000_000_000,
        remarks: Vec::new(),
        generator: Some(Generator { cpu_us_per_op: 4.2, ops_per_s: 240_000.0 }),
        planned: 56,
        runs,
        ..Report::default()
    }
}

/// Returns the headings of the page, each with the number of pictures and table rows that follow
/// it.
fn structure(page: &str) -> Vec<String> {
    let sections = page.split("<h2>").skip(1);
    let outline = sections.map(|section| {
        let name = section.split("</h2>").next().unwrap_or_default();
        let (plots, rows) =
            (section.matches("<svg class=\"plot\"").count(), section.matches("<tr").count());
        format!("{name}: {plots} charts, {rows} rows")
    });
    outline.collect()
}

#[test]
fn full_report_has_all_charts_and_tables() {
    let page = page(&full()).unwrap();
    let expected = [
        "Which mode should I take?: 0 charts, 6 rows",
        "Latency and lost writes by distance: 12 charts, 0 rows",
        "Availability during faults: 4 charts, 13 rows",
        "Replication lag: 4 charts, 0 rows",
        "Lost writes by request rate: 1 charts, 0 rows",
        "Application anomalies: 0 charts, 32 rows",
        "Convergence time: 1 charts, 25 rows",
        "Replication traffic: 0 charts, 54 rows",
        "Modes side by side: 0 charts, 6 rows",
        "All runs: 0 charts, 57 rows",
        "Method: 0 charts, 7 rows",
    ];
    assert_eq!(structure(&page), expected);
    assert!(
        page.contains("checks passed") && page.contains("abc1234") && page.contains("&lt;x&gt;")
    );
    assert!(page.contains("same binary") && page.contains("same machine"));
}

#[test]
fn overview_has_latency_availability_and_anomalies_of_each_mode() {
    let mut report = full();
    for mode in ["linearizable", "lww"] {
        let run = through_a_partition(mode, 10);
        report.runs.push(Run { workload: "counter".into(), fault_active_s: run.fault_s, ..run });
    }
    let table = overview(&report).unwrap();
    assert!(
        table.caption.starts_with("Workload counter, 3 sites with a round trip of 200 ms"),
        "{table:?}"
    );
    let cells = |at: usize| table.rows[at][..4].join("|");
    assert_eq!(cells(0), "linearizable|311 ms|156 ms|no reads, no writes");
    assert_eq!(cells(1), "lww|0.90 ms|0.45 ms|all reads, all writes");
    assert_eq!(cells(2), "counter|0.90 ms|0.45 ms|not measured");
    assert_eq!(table.rows[0][4], "nothing");
    assert!(
        table.rows[1][4].starts_with("17.1 % of updates lost, 12 % of reads stale"),
        "{table:?}"
    );
    assert_eq!(overview(&Report::default()), None);
}

/// Returns a run of `linearizable-home`, whose own keys fare like `lww` and whose others like `linearizable`.
fn at_home(home_share: f64, run_in: impl Fn(&str) -> Run) -> Run {
    let part = |mode| {
        let Run { ops, per_second, availability, .. } = run_in(mode);
        RunPart { ops, per_second, availability }
    };
    Run {
        mode: "linearizable-home".into(),
        nodes: 9,
        home_share: Some(home_share),
        by_owner: Some(ByOwner { own: part("lww"), others: part("linearizable") }),
        ..run_in("linearizable")
    }
}

#[test]
fn homes_have_two_rows_and_a_chart_by_their_share() {
    let calm = |mode: &str| run(mode, "ycsb-a", 10, 300.0);
    let mut cut_off = at_home(0.5, |mode| through_a_partition(mode, 10));
    for second in &mut cut_off.by_owner.as_mut().unwrap().others.per_second {
        second.sites.get_mut(&1).unwrap().in_time = 10;
    }
    let spread = Run { home_share: Some(0.5), ..calm("linearizable") };
    let runs = vec![spread, at_home(0.5, calm), at_home(1.0, calm), cut_off];
    let report = Report { runs, ..Report::default() };
    let table = overview(&report).unwrap();
    assert!(table.caption.contains(" 3 sites ") && table.caption.contains(" 50 % "), "{table:?}");
    let rows: Vec<_> = table.rows.iter().map(|row| row[..5].join("|")).collect();
    let expected = [
        "linearizable|16.9 ms|8.45 ms|not measured|nothing",
        "linearizable-home, own keys|0.71 ms|0.35 ms|all reads, all writes|nothing",
        "linearizable-home, other sites' keys|16.9 ms|8.45 ms|no reads, no writes|nothing; with the \
         partition, 25 % of requests late or failed at the connected sites",
    ];
    assert_eq!(rows, expected);
    assert_eq!(selection::baseline_runs(&report).count(), 2, "other tables have one share");
    let sections = structure(&page(&report).unwrap());
    assert_eq!(sections[1], "Latency by the share of requests that stay at home: 4 charts, 0 rows");
}

#[test]
fn only_a_site_that_serves_nothing_has_an_outage() {
    let report =
        Report { runs: vec![through_a_partition("linearizable", 10)], ..Report::default() };
    let section = faults::availability(&report).unwrap().into_string();
    assert_eq!(section.matches(">100 %</td><td>none<").count(), 2, "{section}");
    assert!(section.contains(">0 %</td><td>no reads for 10 s, no writes for 10 s<"), "{section}");
}

#[test]
fn overview_counts_oversold_items_in_the_right_number() {
    let sold =
        |mode, items| Run { invariant_breaks: Some(items), ..run(mode, "inventory", 0, 60.0) };
    let report = Report { runs: vec![sold("lww", 2), sold("counter", 1)], ..Report::default() };
    let rows = overview(&report).unwrap().rows;
    assert_eq!([&rows[0][4], &rows[1][4]], ["2 items oversold", "1 item oversold"]);
}

#[test]
fn runs_of_an_earlier_method_are_labelled() {
    let earlier =
        |mode, workload| selection::label(&Run { method: 0, ..run(mode, workload, 80, 1.0) });
    assert_eq!(earlier("linearizable", "counter"), "linearizable (earlier method)");
    assert_eq!(earlier("lww", "ycsb-a"), "lww (earlier method)");
    assert_eq!(
        [earlier("lww", "counter"), earlier("linearizable", "ycsb-a")],
        ["lww", "linearizable"]
    );
}

#[test]
fn page_is_self_contained_and_deterministic() {
    let first = page(&full()).unwrap();
    for outside in ["http://", "https://", "<script", "<link", "<img", "@import", "url("] {
        assert!(!first.contains(outside), "{outside}");
    }
    assert_eq!(first, page(&full()).unwrap());
}

#[test]
fn sections_without_figures_are_left_out() {
    let bare = Run {
        mode: "lww".into(),
        workload: "ycsb-f".into(),
        fault: "none".into(),
        ..Run::default()
    };
    let sections = |runs| structure(&page(&Report { runs, ..Report::default() }).unwrap());
    let method = "Method: 0 charts, 6 rows";
    assert_eq!(sections(Vec::new()), [method]);
    assert_eq!(
        sections(vec![bare]),
        ["Modes side by side: 0 charts, 2 rows", "All runs: 0 charts, 2 rows", method]
    );
    // Half of the figures: a loss without a latency, a distribution with one point, a fault without
    // seconds.
    let mut partial = through_a_partition("lww", 10);
    partial.per_second.clear();
    partial.ops = BTreeMap::new();
    partial.visibility = Some(Visibility { cdf: vec![(0.0, 1.0)], ..Visibility::default() });
    page(&Report { runs: vec![partial], ..Report::default() }).unwrap();
}

#[test]
fn banner_is_green_only_for_a_complete_undisturbed_report() {
    let banner = |report: &Report| method::banner(report).into_string();
    assert!(banner(&full()).contains("banner valid"));
    let mut disturbed = full();
    disturbed.runs[3].foreign_cpu = Some(0.5);
    for (report, reason) in [
        (disturbed.clone(), "1 of 56 runs were disturbed"),
        (disturbed, "during lww-ack2/ycsb-a/rtt0/none, so"),
        (Report { planned: 57, ..full() }, "Only 56 of 57 runs"),
        (Report::default(), "Nothing has been measured"),
    ] {
        let text = banner(&report);
        assert!(text.contains("banner unknown") && text.contains(reason), "{text}");
    }
}

#[test]
fn row_labels_name_what_distinguishes_similar_runs() {
    let labels = |runs: [Run; 2]| {
        let report = Report { runs: runs.to_vec(), ..Report::default() };
        runs.map(|run| row_label(&report, &run))
    };
    let base = || Run { topology: "mesh".into(), ..run("lww", "ycsb-a", 10, 300.0) };
    for (other, expected) in [
        (Run { rtt_ms: 80, ..base() }, ["lww", "lww"]),
        (
            Run { nodes: 5, topology: "ring".into(), ..base() },
            ["lww, 3 nodes, mesh", "lww, 5 nodes, ring"],
        ),
        (
            Run { load: Load::Closed { connections: 8 }, ..base() },
            ["lww, 300/s", "lww, 8 connections"],
        ),
        (Run { name: format!("{}#2", base().name), ..base() }, ["lww, run 1", "lww, run 2"]),
    ] {
        assert_eq!(labels([base(), other]), expected);
    }
    let partitions = [10, 30].map(|seconds| through_a_partition("lww", seconds));
    assert_eq!(labels(partitions), ["lww, 10 s fault", "lww, 30 s fault"]);
}

#[test]
fn banner_lists_invalid_runs() {
    let mut report = full();
    report.runs[0].verified =
        Verified { checked: 9, wrong: 2, blurred: 0, examples: vec!["k7 is <gone>".into()] };
    report.runs[1].trouble = Some("the nodes did not agree".into());
    let page = page(&report).unwrap();
    let banner = page.split("<h2>").next().unwrap();
    for text in [
        "class=\"banner invalid\"",
        "2 of",
        "2 of 9 checks failed: k7 is &lt;gone&gt;",
        "the nodes did not agree",
    ] {
        assert!(banner.contains(text), "{text}: {banner}");
    }
}

#[test]
fn peak_runs_have_only_their_own_section() {
    let run =
        Run { name: "lww/ycsb-a/rtt0/none/peak".into(), mode: "lww".into(), ..Run::default() };
    let report = Report { runs: vec![run], ..Report::default() };
    assert!(costs::peaks(&report).into_string().contains("<td>lww</td>"));
    assert_eq!(selection::baseline_runs(&report).count(), 0);
}
