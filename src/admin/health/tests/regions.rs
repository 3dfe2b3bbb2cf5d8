//! Tests of the problem of a region that is cut off, from both sides.

use super::homes::{catalog, facts_of, find};
use super::*;

/// Returns the codes of the problems that follow from no other one, without that of the zones of these tests.
fn causes(facts: &Facts) -> Vec<&'static str> {
    let mut found = problems(facts);
    found.retain(|problem| problem.subject.region.is_none() || problem.code == REGION_UNREACHABLE);
    found.retain(|problem| problem.code != "zone_holds_majority");
    found.iter().map(|problem| problem.code).collect()
}

fn assert_nothing_is_given_up(facts: &Facts) {
    for problem in problems(facts) {
        let text = format!("{problem:?}");
        for advice in ["cluster remove", "cluster replace", "ns delete", "recover"] {
            assert!(!text.contains(advice), "{text}");
        }
    }
}

/// Returns the facts at node 4, whose region `eu` is cut off.
fn inside() -> Facts {
    let mut facts = facts_of(&catalog(), &[1, 2, 3]);
    facts.view.answered_by = NodeId(4);
    facts
}

#[test]
fn silent_region_is_one_problem_that_keeps_the_codes_of_its_consequences() {
    let mut facts = facts_of(&catalog(), &[4, 5, 6]);
    assert_eq!(causes(&facts), [REGION_UNREACHABLE]);
    let problem = problems(&facts).remove(0);
    assert_eq!(problem.title, "Region eu does not answer");
    assert_eq!((problem.severity, problem.since_ms), (Severity::Critical, Some(NOW - 60_000)));
    assert!(problem.effect.contains("the majority of 1 home"), "{problem:?}");
    assert!(problem.remedy.contains("`/livez` of a node such as 10.0.0.4:7101"), "{problem:?}");
    for code in ["home_unavailable", "node_unreachable"] {
        assert_eq!(find(&facts, code).remedy, "See the problem \"Region eu does not answer\".");
    }
    assert_nothing_is_given_up(&facts);
    facts.view.forget_leaders_without_majority(&facts.running());
    assert_eq!(describe_homes(&facts.view, |_| true), " Not served here: home carts.");
    assert_eq!(describe_homes(&facts.view, |_| false), "");
}

#[test]
fn cut_off_region_names_itself_and_its_homes() {
    let facts = inside();
    assert_eq!(causes(&facts), [REGION_UNREACHABLE]);
    let problem = problems(&facts).remove(0);
    assert_eq!(problem.title, "Region eu reaches no other region");
    assert!(problem.effect.contains("No key of namespaces without a home"), "{problem:?}");
    assert_eq!(find(&facts, "no_majority").subject.region.as_deref(), Some("eu"));
    assert_eq!(describe_homes(&facts.view, |_| true), " Served here: home carts.");
    assert_nothing_is_given_up(&facts);
}

#[test]
fn node_that_restarted_in_a_cut_off_region_reports_the_same() {
    let mut facts = inside();
    facts.progress = Some("it waits for a majority of the 6 members".to_owned());
    for report in facts.reports.values_mut() {
        report.lost_nodes.iter_mut().for_each(|(_, age_ms)| *age_ms = None);
    }
    assert_eq!(causes(&facts), [REGION_UNREACHABLE]);
    assert_eq!(find(&facts, REGION_UNREACHABLE).since_ms, None);
}

#[test]
fn other_failures_stay_problems_of_their_own() {
    let partly = facts_of(&catalog(), &[4, 5]);
    assert_eq!(causes(&partly), ["home_unavailable", "node_unreachable", "node_unreachable"]);

    let mut facts = facts_of(&catalog(), &[3, 4, 5, 6]);
    facts.namespaces[0].mode = Mode::Eventual;
    for (behind_ms, lag) in [(61_000, None), (DAY, Some("namespace_lags"))] {
        let behind_ms = Some(behind_ms);
        let state = EventualHealth { namespace: NamespaceId(1), behind_ms, ..Default::default() };
        report(&mut facts, 2).eventual = vec![state];
        let expected = [REGION_UNREACHABLE, "node_unreachable"].into_iter().chain(lag);
        assert_eq!(causes(&facts), Vec::from_iter(expected));
    }
}

#[test]
fn move_away_from_a_silent_region_gives_up_nothing() {
    let mut catalog = catalog();
    catalog.homes.values_mut().for_each(|home| home.zone = "us".to_owned());
    let facts = facts_of(&catalog, &[4, 5, 6]);
    assert_eq!(causes(&facts), [REGION_UNREACHABLE]);
    assert_nothing_is_given_up(&facts);
}

#[test]
fn no_node_is_removed_while_the_system_group_has_no_majority() {
    let facts = facts_of(&catalog(), &[2, 3, 4]);
    let found = problems(&facts);
    let dead = found.iter().find(|problem| problem.subject.node == Some(NodeId(4))).unwrap();
    assert_eq!((dead.severity, &dead.command), (Severity::Warning, &None));
}
