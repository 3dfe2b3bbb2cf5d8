//! Tests of the timeline's records, and of how those of several nodes are merged.

use bytes::Bytes;

use super::limits::{COARSE_SAMPLES_MAX, FINE_SAMPLES_MAX};
use super::observer::{Counters, growth, home_changes};
use super::*;
use tetrarch_model::{GroupId, NamespaceId};
use tetrarch_service::request_counts::{NamespaceRequests, RequestTimes};

const DAY_MS: u64 = 86_400_000;

fn second_with(reads: u64) -> Load {
    Load { measured_ms: 1_000, reads, buckets: vec![reads], ..Load::default() }
}

fn timed(at_ms: u64, event: Event) -> TimedEvent {
    TimedEvent { at_ms, event, previous: None }
}

fn reads(records: &Records, range: TimeRange, now_ms: u64) -> Vec<(u64, f64)> {
    let window = range.window(now_ms);
    let merged = merge(window, &[(NodeId(1), Some(records.report(window)))]);
    merged.load.into_iter().map(|(at_ms, rates)| (at_ms, rates.reads)).collect()
}

#[test]
fn records_are_bounded_and_cover_each_range() {
    let mut records = Records::default();
    for at_ms in (0..2 * DAY_MS).step_by(5_000) {
        records.add_load(at_ms, &second_with(7));
        records.add_event(timed(at_ms, Event::Resharded(3)));
    }
    let rows = records.to_rows();
    assert_eq!(rows.len(), EVENTS_MAX + FINE_SAMPLES_MAX + COARSE_SAMPLES_MAX);
    assert_eq!(Records::from_rows(&rows), records);
    for (range, hours) in [(TimeRange::Hour, 1), (TimeRange::SixHours, 6), (TimeRange::Day, 24)] {
        let points = reads(&records, range, 2 * DAY_MS);
        assert_eq!((points.len(), points[0]), (360, (2 * DAY_MS - hours * 3_600_000, 7.0)));
    }
}

#[test]
fn clock_jumps_delete_nothing_and_double_no_rate() {
    let mut records = Records::default();
    for at_ms in [DAY_MS, DAY_MS + 20_000, 900 * DAY_MS, 0, DAY_MS] {
        records.add_load(at_ms, &second_with(7));
    }
    let points = reads(&records, TimeRange::FiveMinutes, DAY_MS + 60_000);
    assert_eq!(points, [(DAY_MS, 7.0), (DAY_MS + 20_000, 7.0)]);
}

#[test]
fn rows_keep_their_format_and_unknown_ones_are_skipped() {
    let mut records = Records::default();
    records.add_event(timed(9, Event::Leader(GroupId(2), Some(NodeId(3)))));
    records.add_load(0, &second_with(7));
    let mut rows = records.to_rows();
    assert_eq!(rows[&b"l\0\0\0\0\0\0\0\0"[..]], [1, 9, 5, 2, 1, 3, 0][..]);
    assert_eq!(rows[&b"f\0\0\0\0\0\0\0\0"[..]], [1, 0, 0xe8, 7, 7, 0, 0, 1, 7][..]);
    for key in ["", "e", "e12345678", "x12345678"] {
        rows.insert(key.into(), Bytes::from_static(&[1, 9, 99]));
    }
    assert_eq!(Records::from_rows(&rows), records);
}

#[test]
fn counters_that_vanish_or_restart_hide_no_request() {
    let counters = |all: &[(u64, u64)]| -> Counters {
        let one = |&(id, count): &(u64, u64)| {
            let writes = RequestTimes { buckets: vec![count], ..RequestTimes::default() };
            (Some(NamespaceId(id)), NamespaceRequests { writes, ..NamespaceRequests::default() })
        };
        all.iter().map(one).collect()
    };
    let before = counters(&[(1, 900), (2, 10), (3, 500)]);
    assert_eq!(growth(&before, &counters(&[(2, 11), (3, 20), (4, 300)])).writes, 321);
    assert_eq!(growth(&before, &before), Load::default());
}

#[test]
fn nodes_add_their_rates_and_share_their_events() {
    let report = |times: &[u64], load| {
        let events = times.iter().map(|at| timed(*at, Event::Unreachable(NodeId(3)))).collect();
        Some(NodeTimeline { events, load: [(0, load)].into() })
    };
    let slow = Load { measured_ms: 2_000, buckets: vec![0, 0, 4], ..second_with(4) };
    let reports = [
        (NodeId(1), report(&[100, 3_000], second_with(96))),
        (NodeId(2), report(&[900, 50_000], slow)),
        (NodeId(3), None),
    ];
    let merged = merge(TimeRange::Hour.window(60_000), &reports);
    assert_eq!(
        merged.load[&0],
        Rates { reads: 98.0, writes: 0.0, failures: 0.0, p99: Some(0.001) }
    );
    let events: Vec<_> = merged.events.iter().map(|(one, by)| (one.at_ms, by.len())).collect();
    assert_eq!(events, [(50_000, 1), (3_000, 1), (100, 2)]);
    assert_eq!(merged.missing, [NodeId(3)]);
}

#[test]
fn late_observer_leaves_no_group_without_its_leader() {
    let [led, lost] = [Some(NodeId(1)), None].map(|leader| Event::Leader(GroupId(1), leader));
    let seen = [(0, led.clone(), 1), (1, lost, 2), (2, led.clone(), 2)];
    let merged = merge_events(seen.map(|(at, event, by)| (timed(at, event), NodeId(by))).into());
    assert_eq!(merged[0].0.event, led);
}

#[test]
fn failover_of_many_groups_displaces_no_other_event() {
    let (window, cause) = (TimeRange::Hour.window(0), timed(0, Event::Unreachable(NodeId(3))));
    let reports = [1, 2].map(NodeId).map(|node| {
        let mut records = Records::default();
        records.add_event(cause.clone());
        (1..600).for_each(|id| records.add_event(timed(1, Event::Leader(GroupId(id), Some(node)))));
        (node, Some(records.report(window)))
    });
    let events = merge(window, &reports).events;
    assert_eq!((events.len(), &events[EVENTS_MAX].0), (EVENTS_MAX + 1, &cause));
}

#[test]
fn creation_and_move_of_a_home_are_events() {
    let created = crate::health::tests::homes::catalog();
    let mut without = created.clone();
    without.homes.clear();
    let mut moving = created.clone();
    let home = moving.homes.values_mut().next().unwrap();
    home.zone = "us".to_owned();
    let group = home.group;
    let mut moved = moving.clone();
    moved.groups.get_mut(&group).unwrap().replicas = (1..=3).map(NodeId).collect();
    let event = |zone: &str, step| Event::Home { name: "carts".into(), zone: zone.into(), step };
    assert_eq!(home_changes(&without, &created), [event("eu", HomeStep::Created)]);
    assert_eq!(home_changes(&created, &moving), [event("us", HomeStep::MoveStarted)]);
    assert_eq!(home_changes(&moving, &moving), []);
    assert_eq!(home_changes(&moving, &moved), [event("us", HomeStep::MoveFinished)]);
    assert_eq!(home_changes(&moved, &moved), []);
}
