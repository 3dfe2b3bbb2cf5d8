//! Tests of the results: their format, and what is computed from them.

use super::*;

#[test]
fn report_round_trips_and_defaults_missing_fields() {
    let run =
        Run { name: "lww/ycsb-a/rtt80/none".into(), fault_s: Some((1.0, 2.5)), ..Run::default() };
    let report = Report { version: VERSION, runs: vec![run], ..Report::default() };
    let text = serde_json::to_string(&report).unwrap();
    assert_eq!(serde_json::from_str::<Report>(&text).unwrap(), report);
    let old: Report = serde_json::from_str(r#"{"version":1,"runs":[{"name":"x"}]}"#).unwrap();
    assert_eq!(old.runs[0].name, "x");
    assert_eq!(old.runs[0].loss, None);
}

#[test]
fn loss_agrees_with_the_model_within_its_spread() {
    let of = |direct, effective, spread| Loss {
        direct,
        effective,
        predicted_direct: Some(0.10),
        predicted_effective: Some(0.20),
        predicted_spread: spread,
        ..Loss::default()
    };
    let spread = Some((0.01, 0.02));
    // Three standard deviations and 0.3 points: 6.7 to 13.3 and 13.7 to 26.3 percent.
    for (direct, effective, agrees) in [
        (0.10, 0.20, true),
        (0.132, 0.262, true),
        (0.068, 0.138, true),
        (0.134, 0.20, false),
        (0.066, 0.20, false),
        (0.10, 0.264, false),
        (0.10, 0.136, false),
        (f64::NAN, 0.20, false),
    ] {
        let loss = of(direct, effective, spread);
        assert_eq!(loss.agrees(), Some(agrees), "{direct} {effective}");
    }
    assert_eq!(of(0.10, 0.20, None).agrees(), None);
    let half = Loss { predicted_effective: None, ..of(0.10, 0.20, spread) };
    assert_eq!(half.agrees(), None);
}

#[test]
fn writes_are_found_among_the_operations() {
    let of = |count| OpFigures { count, ok: count, ..OpFigures::default() };
    let ops = [("read".to_owned(), of(9)), ("write".to_owned(), of(5))].into();
    let run = Run { ops, ..Run::default() };
    assert_eq!(run.writes().map(|op| op.count), Some(5));
    assert_eq!(run.totals(), Totals { intended: 14, ok: 14, not_applied: 0, unknown: 0 });
}
