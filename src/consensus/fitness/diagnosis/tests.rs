//! Which nodes the reports of a cluster show to be sick.

use proptest::prelude::*;

use super::*;

const fn late(ms: u32) -> Link {
    Link::Late(Delay { high_ms: ms, low_ms: ms })
}

/// Returns the reports of nodes from 1 on, with these links as (from, to, state).
fn reports(nodes: u64, links: &[(u64, u64, Link)]) -> Vec<FitnessReport> {
    let report = |node| {
        let own = links.iter().filter(|(from, to, _)| *from == node && from != to);
        let links = own.map(|(_, to, link)| (NodeId(*to), *link)).collect();
        FitnessReport { links, ..FitnessReport::default() }
    };
    (1..=nodes).map(report).collect()
}

fn symptoms(reports: &[FitnessReport], was_slow: bool) -> Vec<(u64, Symptom)> {
    let valid: BTreeMap<_, _> = (1..).map(NodeId).zip(reports).collect();
    let members = valid.keys().map(|node| (*node, true)).collect();
    let found = Reports::new(&members, &valid).diagnose(|_| was_slow);
    found.into_iter().map(|(node, finding)| (node.0, finding.symptom)).collect()
}

fn of_three(links: &[(u64, u64, Link)]) -> Vec<(u64, Symptom)> {
    symptoms(&reports(3, links), false)
}

#[test]
fn node_with_two_bad_links_is_sick_whichever_end_reports_them() {
    let (down, slow) = (Link::Down, late(400));
    assert_eq!(of_three(&[(1, 3, down), (2, 3, down)]), [(3, Symptom::Unreachable)]);
    assert_eq!(of_three(&[(3, 1, down), (3, 2, down)]), [(3, Symptom::CannotConnect)]);
    assert_eq!(of_three(&[(1, 3, slow), (3, 2, slow)]), [(3, Symptom::SlowLink)]);
    assert_eq!(of_three(&[(1, 3, down), (3, 1, down)]), []);
    assert_eq!(of_three(&[(1, 3, slow), (3, 1, slow)]), []);
    assert_eq!(of_three(&[(1, 3, Link::Suspected), (2, 3, Link::Suspected)]), []);
}

#[test]
fn nobody_is_slow_if_all_are_or_the_load_explains_it() {
    assert_eq!(of_three(&[(1, 3, late(900)), (2, 3, late(900)), (1, 2, late(200))]), []);
    let loaded = Link::Late(Delay { high_ms: 900, low_ms: 0 });
    assert_eq!(of_three(&[(3, 1, loaded), (3, 2, loaded)]), []);
    assert_eq!(of_three(&[(1, 3, late(900)), (2, 3, late(900)), (1, 2, loaded)]), []);
    let beside_dead = of_three(&[(1, 3, Link::Down), (2, 3, Link::Down), (1, 2, late(900))]);
    assert_eq!(beside_dead, [(3, Symptom::Unreachable)]);
}

#[test]
fn catching_up_explains_a_short_queue_at_both_ends() {
    for (from, to, delay, is_sick) in [(1, 3, 500, false), (3, 1, 500, false), (1, 3, 1_200, true)]
    {
        let mut all = reports(3, &[(1, 3, late(delay)), (2, 3, late(delay))]);
        all[from - 1].catching_up.insert(NodeId(to));
        assert_eq!(symptoms(&all, false).len(), usize::from(is_sick), "{from} to {to}");
    }
}

#[test]
fn hot_key_explains_a_short_queue_at_its_leader() {
    for (others, delay, is_sick) in [(0, 500, false), (3 << 20, 500, true), (0, 1_200, true)] {
        let mut all = reports(3, &[(1, 3, late(delay)), (2, 3, late(delay))]);
        (all[0].load_bytes, all[2].load_bytes) = (others, 4 << 20);
        assert_eq!(symptoms(&all, false).len(), usize::from(is_sick), "{others}, {delay}");
    }
}

#[test]
fn only_node_that_reports_is_not_slow() {
    let stall = Delay { high_ms: 300, low_ms: 300 };
    let own = FitnessReport { stall, ..FitnessReport::default() };
    let members = (1..=3).map(|node| (NodeId(node), true)).collect();
    let valid = [(NodeId(1), &own)].into();
    let reports = Reports::new(&members, &valid);
    assert_eq!(reports.diagnose(|_| false), BTreeMap::new());
}

#[test]
fn slow_node_must_get_clearly_better() {
    let nearly = reports(3, &[(1, 3, late(70)), (2, 3, late(70))]);
    assert_eq!(symptoms(&nearly, false), []);
    assert_eq!(symptoms(&nearly, true), [(3, Symptom::SlowLink)]);
}

#[test]
fn own_report_names_cpu_disk_and_distance() {
    let with = |change: fn(&mut FitnessReport)| {
        let mut all = reports(3, &[]);
        change(&mut all[2]);
        symptoms(&all, false)
    };
    assert_eq!(
        with(|it| it.stall = Delay { high_ms: 300, low_ms: 250 }),
        [(3, Symptom::CpuStarved)]
    );
    assert_eq!(with(|it| it.write_ms = 900), [(3, Symptom::SlowDisk)]);
    assert_eq!(with(|it| it.distance_ms = 150), [(3, Symptom::Distant)]);
    let mut sites = reports(3, &[]);
    sites.iter_mut().zip([70, 70, 80]).for_each(|(report, time)| report.distance_ms = time);
    assert_eq!(symptoms(&sites, false), []);
}

#[test]
fn site_of_two_behind_a_slow_link_is_sick() {
    let across = (1..=3).flat_map(|from| [(from, 4, late(500)), (from, 5, late(500))]);
    let found = symptoms(&reports(5, &across.collect::<Vec<_>>()), false);
    assert_eq!(found, [(4, Symptom::SlowLink), (5, Symptom::SlowLink)]);
}

proptest! {
    #[test]
    fn only_a_minority_is_unfit(
        nodes in 1..8u64,
        links in prop::collection::vec(
            (1..8u64, 1..8u64, prop_oneof![Just(Link::Down), (0..2_000u32).prop_map(late)]),
            0..30,
        ),
        was_slow: bool,
    ) {
        let unfit = symptoms(&reports(nodes, &links), was_slow).len() as u64;
        prop_assert!(unfit * 2 < nodes, "{unfit} of {nodes}");
    }
}
