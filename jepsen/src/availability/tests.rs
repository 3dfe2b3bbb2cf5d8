//! Tests the choice of faults and nodes, and the verdicts on constructed observations.

use super::observe::{Sample, Seen};
use super::*;
use crate::checker::verdict::Validity;
use crate::nemesis::gray::NO_INBOUND;

const SECOND: u64 = 1_000_000_000;
const BEGIN: u64 = 10 * SECOND;

/// A fault of node 3, which loses group 1 after a second.
struct Case {
    trial: Trial,
    seen: Seen,
    slack: u64,
}

fn sample(second: u64, error: Option<&str>) -> Sample {
    let (sent, error) = (BEGIN + second * SECOND, error.map(str::to_owned));
    Sample { sent, answered: sent + SECOND / 10, node: 1, group: 1, is_write: true, error }
}

impl Case {
    fn new(fault: &'static str, seconds: u64) -> Self {
        let end = BEGIN + seconds * SECOND;
        let (nodes, groups, all_lead_at) = (vec![3], vec![1], Some(end + 5 * SECOND));
        let seen = Seen {
            requests: (0..seconds * 50).map(|number| sample(number / 50, None)).collect(),
            elections: vec![Election { at: 0, group: 1, term: 1, node: 3 }],
            ..Seen::default()
        };
        let trial = Trial { fault, nodes, groups, begin: BEGIN, end, all_lead_at };
        Self { trial, seen, slack: 0 }.elects(&[(1, 1)])
    }

    /// Replaces the elections during the fault, by second and leader.
    fn elects(mut self, leaders: &[(u64, u32)]) -> Self {
        self.seen.elections.truncate(1);
        for (term, (second, node)) in (2..).zip(leaders) {
            let at = BEGIN + second * SECOND;
            self.seen.elections.push(Election { at, group: 1, term, node: *node });
        }
        self
    }

    fn fails(mut self, second: u64) -> Self {
        self.seen.requests.push(sample(second, Some("unavailable")));
        self
    }

    fn stalls(mut self, from: u64, to: u64) -> Self {
        self.seen.stalls.push((BEGIN + from * SECOND, BEGIN + to * SECOND));
        self
    }

    fn verdict(&self) -> Verdict {
        let limits = Limits { slack: Duration::from_secs(self.slack), link_delay: Duration::ZERO };
        check::verdict(&[Ok(self.trial.clone())], &self.seen, limits)
    }

    /// Returns the kinds of the anomalies, or else the validity.
    fn result(&self) -> String {
        let verdict = self.verdict();
        let kinds: Vec<_> = verdict.anomalies.iter().map(|it| it.kind.as_str()).collect();
        if kinds.is_empty() { format!("{:?}", verdict.validity) } else { kinds.join(",") }
    }
}

#[test]
fn requests_may_fail_only_within_the_bound() {
    assert_eq!(Case::new(NO_INBOUND, 60).fails(2).result(), "Valid");
    assert_eq!(Case::new(NO_INBOUND, 60).fails(4).result(), "unavailable");
    assert_eq!(Case { slack: 2, ..Case::new(NO_INBOUND, 60).fails(4) }.result(), "Valid");
    assert_eq!(Case::new(CPU, 60).fails(14).result(), "Valid");
    assert_eq!(Case::new(CPU, 60).fails(16).result(), "unavailable");
    assert_eq!(Case::new(CPU, 60).fails(61).result(), "Valid", "the fault is over");
    let mut case = Case::new(LINK, 60);
    case.seen.unready.push(sample(2, Some("no leader")));
    assert_eq!(case.result(), "Valid");
    case.seen.unready.push(sample(40, Some("no leader")));
    assert_eq!(case.result(), "unready");
}

#[test]
fn stall_excuses_only_what_it_may_have_caused() {
    let case = || Case::new(NO_INBOUND, 60);
    assert_eq!(case().stalls(30, 31).fails(32).result(), "Valid");
    assert_eq!(case().stalls(30, 31).fails(29).result(), "unavailable");
    assert_eq!(case().stalls(30, 31).fails(40).result(), "unavailable");
    assert_eq!(case().stalls(10, 50).result(), "Unknown");
    let slow = || Case::new(CPU, 60).stalls(2, 6).stalls(3, 7);
    assert_eq!(slow().fails(19).result(), "Valid");
    assert_eq!(slow().fails(21).result(), "unavailable", "overlapping stalls count once");
}

#[test]
fn anomaly_on_a_busy_machine_is_unknown() {
    let mut case = Case::new(NO_INBOUND, 60);
    case.seen.requests = case.seen.requests.into_iter().step_by(2).collect();
    assert_eq!(case.result(), "Valid");
    assert_eq!(case.fails(30).result(), "Unknown");
}

#[test]
fn slow_node_must_lose_its_groups_for_good() {
    for leaders in [&[][..], &[(20, 1)], &[(5, 1), (30, 3)], &[(5, 1), (30, 3), (35, 2)]] {
        assert_eq!(Case::new(BANDWIDTH, 60).elects(leaders).result(), "slow-leader", "{leaders:?}");
    }
    assert_eq!(Case::new(BANDWIDTH, 60).elects(&[(14, 1), (30, 2)]).result(), "Valid");
    assert_eq!(Case::new(CPU, 60).elects(&[]).stalls(30, 31).result(), "slow-leader");
    assert_eq!(Case::new(DISK, 60).elects(&[]).result(), "Valid");
}

#[test]
fn leadership_must_neither_flap_nor_stay_away() {
    let case = |last| Case::new(LINK, 90).elects(&[(1, 1), (10, 3), (11, 1), (last, 3)]);
    assert_eq!(case(50).result(), "flapping");
    assert_eq!(case(50).stalls(48, 49).result(), "Valid");
    assert_eq!(case(70).result(), "Valid");
    let mut case = Case::new(NO_INBOUND, 60);
    case.trial.all_lead_at = None;
    assert_eq!(case.result(), "leadership-not-returned");
}

#[test]
fn short_or_missing_fault_is_unknown() {
    assert_eq!(Case::new(CPU, 14).elects(&[]).result(), "Unknown");
    let Case { trial, seen, .. } = Case::new(CPU, 60);
    let limits = Limits { slack: Duration::ZERO, link_delay: Duration::ZERO };
    let trials = [Ok(trial), Err("disk did not happen".to_owned())];
    assert_eq!(check::verdict(&trials, &seen, limits).validity, Validity::Unknown);
    let mut unasked = Case::new(CPU, 60);
    unasked.trial.groups.push(2);
    assert_eq!(unasked.result(), "Unknown");
}

#[test]
fn table_has_the_measured_figures() {
    let verdict = Case::new(CPU, 60).elects(&[(9, 2)]).fails(7).stalls(40, 42).verdict();
    let figures = Figures::of(&verdict).unwrap();
    let expected = "cpu [3]|1 of 3001|7.1 s|never|100.0 ms|100.0 ms|-|9.0 s|1|5.0 s|2.0 s";
    assert_eq!(figures.cells()[0].join("|"), expected);
    assert_eq!(figures.per_second[&17], (50, 1));
    assert_eq!(Figures::of(&Verdict::valid(NAME, "of an eventual workload")), None);
}

#[test]
fn leader_of_an_old_term_is_ignored() {
    let metrics = |leads: u8, term: u8| {
        format!(
            "tetrarch_group_is_leader{{group=\"4\"}} {leads}\ntetrarch_group_term{{group=\"4\"}} {term}\n"
        )
    };
    let mut seen = Seen::default();
    for (at, node, leads, term) in
        [(1, 3, 1, 1), (2, 1, 0, 2), (3, 2, 1, 2), (4, 3, 1, 1), (5, 2, 1, 2)]
    {
        seen.add_metrics(at, node, &metrics(leads, term));
    }
    assert_eq!((seen.leaders_at(2)[&4], seen.leaders_at(5)[&4], seen.elections.len()), (3, 2, 2));
}

#[test]
fn sick_nodes_lead_and_leave_each_group_a_majority() {
    let groups = |nodes: u32, replicas: u32| -> BTreeMap<u64, GroupState> {
        let group = |leader: u32| GroupState {
            leader: Some(leader),
            voters: (0..replicas).map(|next| u64::from((leader - 1 + next) % nodes + 1)).collect(),
            ..GroupState::default()
        };
        (1..=nodes).map(|id| (id.into(), group(id))).chain([(SYSTEM_GROUP, group(2))]).collect()
    };
    let turns = [0, 1, 2].map(|turn| affected(&groups(3, 3), CPU, turn).unwrap());
    assert_eq!(turns, [[2], [1], [3]]);
    assert_eq!(affected(&groups(5, 3), CPU, 0).unwrap(), [2]);
    assert_eq!(affected(&groups(5, 5), CPU, 0).unwrap(), [2, 1]);
    assert_eq!(affected(&groups(5, 3), LINK, 0).unwrap(), [2, 3]);
    assert_eq!(affected(&groups(3, 2), CPU, 0), None);
}

#[test]
fn slow_faults_are_compared_with_a_dead_node() {
    let of = |plan: &str| faults(&crate::nemesis::parse(plan).unwrap().names());
    assert_eq!(of("gray").len(), gray::VARIANTS.len() + 2);
    assert_eq!(of("gray:cpu,gray:link,gray:disk"), [LINK, CPU, DISK, DEAD]);
    assert_eq!(of("gray:no-inbound"), [NO_INBOUND]);
}
