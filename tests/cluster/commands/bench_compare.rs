//! `bench compare` measures real nodes with distance and faults between them, and verifies the
//! results.
//!
//! The test requires that the verification finds no errors, that an isolated site of a linearizable
//! namespace answers nothing unless it is the namespace's home, that no write is visible before the
//! distance allows it, and that the same command does not measure twice.

use std::path::Path;

use tetrarch::bench::results::{Report, Requests, RunPart};

use crate::support::node::binary;

fn compare(out: &Path, choice: &str) -> Report {
    let mut command = binary();
    command.args(["bench", "compare", "--json", "--seed", "5", "--out"]).arg(out);
    let done = command.args(choice.split(' ')).output().unwrap();
    let errors = String::from_utf8_lossy(&done.stderr).into_owned();
    assert!(done.status.success(), "{errors}");
    let report: Report = serde_json::from_slice(&done.stdout).unwrap();
    for run in &report.runs {
        assert_eq!((run.trouble.as_deref(), run.verified.wrong), (None, 0), "{errors}");
        assert!(run.verified.checked > 0, "{}", run.name);
    }
    report
}

#[test]
fn compare_respects_the_delay_and_reuses_results() {
    let dir = tempfile::tempdir().unwrap();
    let choice = "--quick --modes lww --workloads cart --rtt-ms 80 --duration 2s --rate 100";
    let report = compare(dir.path(), choice);
    let [run] = report.runs.as_slice() else { panic!("{} runs", report.runs.len()) };
    let seen = run.visibility.as_ref().unwrap();
    assert!(seen.samples > seen.never);
    // 40 ms one way; the nodes' delay has an error of up to a millisecond.
    assert!(seen.shortest_ms >= 39.0, "{} ms", seen.shortest_ms);
    let again = compare(dir.path(), choice);
    assert_eq!(again.runs, report.runs);
    assert_eq!(dir.path().read_dir().unwrap().count(), 2, "only the results and the page stay");
}

#[test]
#[ignore = "long: two benchmark runs with a partition"]
fn partitioned_site_serves_only_eventual_requests() {
    let dir = tempfile::tempdir().unwrap();
    let choice = "--quick --faults partition --duration 4s --rate 60";
    let report = compare(dir.path(), choice);
    // Counts the operations of site 3 in the seconds that were wholly within the partition, and
    // `margin` seconds before its end.
    let during = |mode: &str, margin: u32| {
        let run = report.runs.iter().find(|run| run.mode == mode).unwrap();
        assert_eq!(run.fault_sites, [3]);
        println!("{mode}: {:?}", run.availability);
        let (from, to) = run.fault_active_s.expect("the partition was in force");
        let is_inside = |t: f64| t >= from && t + 1.0 + f64::from(margin) <= to;
        let seconds: Vec<_> = run
            .per_second
            .iter()
            .filter(|second| is_inside(f64::from(u32::try_from(second.t).unwrap())))
            .filter_map(|second| second.sites.get(&3))
            .collect();
        assert!(!seconds.is_empty(), "{mode}: no second between {from} and {to}");
        seconds.iter().fold((0, 0), |(ok, failed), at| (ok + at.in_time, failed + at.failed))
    };
    // An operation is in time if it ends within a second, which may be after the partition.
    let (ok, _) = during("linearizable", 1);
    assert_eq!(ok, 0, "a minority has no quorum");
    let (ok, failed) = during("lww", 0);
    assert!(ok > 0 && failed == 0, "{ok} {failed}");
}

#[test]
#[ignore = "long: runs a comparison"]
fn only_requests_for_the_homes_of_other_sites_travel() {
    let dir = tempfile::tempdir().unwrap();
    let choice = "--overview --modes linearizable-home --faults none --nodes 2 --home-share 0.5,1 \
                  --duration 2s --rate 40";
    let report = compare(dir.path(), choice);
    let [mixed, local] = report.runs.as_slice() else { panic!("{} runs", report.runs.len()) };
    assert_eq!((mixed.nodes, mixed.sites(), mixed.lost_updates()), (6, 2, Some(0.0)));
    let parts = mixed.by_owner.as_ref().unwrap();
    let count = |part: &RunPart| part.ops.values().map(|op| op.count).sum::<u64>();
    assert!(count(&parts.own) > 0);
    assert_eq!(count(&parts.own) + count(&parts.others), mixed.totals().intended);
    // A busy machine only adds to the round trip. The nodes' delay has an error of up to a millisecond.
    for (site, latency) in &parts.others.ops["add"].by_site {
        assert!(latency.p50 >= 78.0, "site {site}: {latency:?}");
    }
    assert_eq!(count(&local.by_owner.as_ref().unwrap().others), 0);
    let page = std::fs::read_to_string(dir.path().join("report.html")).unwrap();
    assert!(page.contains("Latency by the share of requests that stay at home"));
    assert_eq!(compare(dir.path(), choice).runs.len(), 2, "the results are reused");
}

#[test]
#[ignore = "long: two benchmark runs on nine nodes with a fault"]
fn home_outlasts_a_partition_but_not_the_loss_of_its_site() {
    let dir = tempfile::tempdir().unwrap();
    let choice = "--modes linearizable-home --workloads counter --faults partition,node-down \
                  --home-share 1 --duration 5s --rate 60";
    let report = compare(dir.path(), choice);
    let [cut_off, down] = report.runs.as_slice() else { panic!("{} runs", report.runs.len()) };
    for sites in [[1], [2], [3]] {
        assert!(cut_off.served_during_fault(&sites, Requests::Writes) > Some(0.0), "{sites:?}");
    }
    assert_eq!(down.served_during_fault(&[3], Requests::Writes), Some(0.0));
    assert!(down.served_during_fault(&[1, 2], Requests::Writes) > Some(0.0));
}

#[test]
#[ignore = "long: two benchmark runs with a dead node"]
fn fault_of_one_run_does_not_reach_the_next() {
    let dir = tempfile::tempdir().unwrap();
    let choice =
        "--modes lww --workloads ycsb-a --faults node-down --times 2 --duration 5s --rate 60";
    let report = compare(dir.path(), choice);
    assert_eq!(report.runs.len(), 2);
    for run in &report.runs {
        let failed: Vec<u64> = run.per_second.iter().map(|at| at.sites[&3].failed).collect();
        assert!(failed.iter().any(|count| *count > 0), "the fault had no effect");
        assert_eq!(failed[0], 0, "{}: writes failed before the fault: {failed:?}", run.name);
    }
}

#[test]
#[ignore = "long: three clusters under load"]
fn conditions_of_bench_elections_take_effect() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = binary();
    command.args(["bench", "elections", "--duration", "2s", "--connections", "8", "--json"]);
    let done = command.arg("--data").arg(dir.path()).output().unwrap();
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    let report: serde_json::Value = serde_json::from_slice(&done.stdout).unwrap();
    let rows = report["rows"].as_array().unwrap();
    let conditions: Vec<_> = rows.iter().map(|row| row["condition"].as_str().unwrap()).collect();
    assert_eq!(conditions, ["busy", "link", "distance"]);
    // A busy machine can cause an election.
    assert!(rows.iter().all(|row| row["elections"].is_u64() && row["wrong"] == 0), "{report}");
}

/// Runs `bench sites`, and returns its rows.
fn sites(flags: &[&str]) -> Vec<serde_json::Value> {
    let (dir, mut command) = (tempfile::tempdir().unwrap(), binary());
    command.args(["bench", "sites", "--rtt-ms=20", "--json"]).args(flags);
    let done = command.arg("--data").arg(dir.path()).output().unwrap();
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    let report: serde_json::Value = serde_json::from_slice(&done.stdout).unwrap();
    report["rows"].as_array().unwrap().clone()
}

#[test]
fn bench_sites_has_the_distance_at_each_site() {
    let rows = sites(&["--phases=write", "--duration=300ms"]);
    assert_eq!(rows.len(), 6);
    for row in rows {
        assert!(
            row["unit"] == "round trips" && row["ours"]["median"].as_f64() >= Some(1.0),
            "{row}"
        );
    }
}

#[test]
#[ignore = "long: ten clusters under load"]
fn bench_sites_measures_both_binaries() {
    let other = binary().get_program().to_str().unwrap().to_owned();
    let rows = sites(&["--duration=3s", "--idle=1s", "--other", &other]);
    let compared = rows
        .iter()
        .filter(|row| row["unit"] != "requests" && row["ratio"]["median"].as_f64() > Some(0.0));
    assert_eq!(compared.count(), 16, "{rows:?}");
}

#[test]
#[ignore = "long: runs a comparison"]
fn linearizable_updates_are_atomic_and_never_retried() {
    let dir = tempfile::tempdir().unwrap();
    let choice = "--modes linearizable --workloads counter,cart,profile,inventory --faults none --rtt-ms 0 \
                  --duration 500ms --rate 60";
    let report = compare(dir.path(), choice);
    assert_eq!(report.runs.len(), 4);
    for run in &report.runs {
        let writes = run.writes().unwrap();
        assert!(writes.ok > 0 && writes.retries == 0, "{}: {writes:?}", run.name);
        assert_eq!(run.lost_updates(), Some(0.0), "{}", run.name);
    }
}

#[test]
#[ignore = "long: twelve benchmark runs, six with a partition"]
fn overview_shows_what_a_cut_off_site_serves() {
    let dir = tempfile::tempdir().unwrap();
    let rows =
        compare(dir.path(), "--overview --home-share 0.5 --duration 4s").overview.unwrap().rows;
    let modes: Vec<_> = rows.iter().map(|row| row[0].as_str()).collect();
    assert_eq!(
        modes,
        [
            "linearizable",
            "linearizable-home, own keys",
            "linearizable-home, other sites' keys",
            "linearizable-session",
            "linearizable-cas",
            "lww",
            "counter"
        ]
    );
    assert_eq!([&rows[0][3], &rows[2][3]], ["no reads, no writes"; 2]);
    assert!(!rows[1][3].contains("no "), "a cut-off site serves its own home: {rows:?}");
    assert!(rows[2][4].contains("at the connected sites"), "{rows:?}");
    assert!(
        rows[5][4].contains("updates lost") && !rows[6][4].contains("updates lost"),
        "{rows:?}"
    );
}
