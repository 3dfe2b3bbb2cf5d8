//! Divides the faults into a few plans, by a seed.
//!
//! Why it exists: a workload meets every fault in four runs instead of seventeen. Promises: each fault
//! except `upgrade`, which needs another cluster, is in exactly one plan. All faults of a plan can take
//! effect in one run on four nodes. Relies on: the checker `coverage`, which requires each named fault.

use fastrand::Rng;

use super::gray::GRAY;
use super::{MOVING, RESHARD, SLOW};

/// Faults that take nodes out of service. A plan has two, since with more few operations succeed.
const OUTAGES: [&str; 6] = ["partition", "kill", "pause", "restarts", "transfer", "power"];
/// Faults under which the nodes mostly go on working.
const DEGRADATIONS: [&str; 4] = ["packet", SLOW, "clock", "disk"];

/// The composition of a plan.
struct Template {
    fixed: &'static [&'static str],
    outages: usize,
    degradations: usize,
}

/// The changes of the placement have fixed plans, because they prevent each other: no replica can move
/// after the spare node has left, no node may be damaged while another one leaves, and a resharding
/// waits for all of them. `reshard` and `files` are outages too. `gray` is in the plan with the fewest
/// other faults of links and processes.
const TEMPLATES: [Template; 4] = [
    Template { fixed: &["join", "leave"], outages: 2, degradations: 0 },
    Template { fixed: &["replace"], outages: 2, degradations: 1 },
    Template { fixed: &["move", "files", GRAY], outages: 1, degradations: 1 },
    Template { fixed: &[RESHARD], outages: 1, degradations: 2 },
];

/// Returns the plans of a seed. With `moves_apart`, the faults that move replicas share no plan with others.
pub fn covering_plans(seed: u64, moves_apart: bool) -> Vec<String> {
    let (mut rng, mut outages, mut degradations) = (Rng::with_seed(seed), OUTAGES, DEGRADATIONS);
    rng.shuffle(&mut outages);
    rng.shuffle(&mut degradations);
    let (mut outages, mut degradations) = (outages.iter(), degradations.iter());
    let mut plans = Vec::new();
    for template in TEMPLATES {
        let mut faults = template.fixed.to_vec();
        faults.extend(outages.by_ref().take(template.outages));
        faults.extend(degradations.by_ref().take(template.degradations));
        let (apart, others): (Vec<_>, Vec<_>) =
            faults.into_iter().partition(|name| moves_apart && MOVING.contains(name));
        plans.extend([apart.join(","), others.join(",")]);
    }
    plans.retain(|plan| !plan.is_empty());
    plans
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::nemesis::{UPGRADE, faults, parse};

    #[test]
    fn each_fault_is_in_exactly_one_plan() {
        let all = faults().iter().map(|kind| kind.name);
        let mut all: Vec<_> = all.filter(|name| *name != UPGRADE).collect();
        all.sort_unstable();
        for seed in 0..100 {
            let plans = covering_plans(seed, seed < 50);
            let mut named: Vec<_> =
                plans.iter().flat_map(|it| parse(it).unwrap().names()).collect();
            named.sort_unstable();
            assert_eq!(named, all, "seed {seed}");
        }
    }

    #[test]
    fn seeds_combine_each_fault_with_each_outage() {
        assert_eq!(covering_plans(7, false), covering_plans(7, false));
        let plans: BTreeSet<_> = (0..200).flat_map(|seed| covering_plans(seed, false)).collect();
        assert!(plans.iter().all(|plan| plan.split(',').filter(|it| *it != GRAY).count() == 4));
        let meet = |one, other| plans.iter().any(|it| it.contains(one) && it.contains(other));
        for kind in faults().iter().filter(|kind| kind.name != UPGRADE) {
            assert!(OUTAGES.iter().all(|outage| meet(kind.name, *outage)), "{}", kind.name);
        }
        assert!(!meet("leave", "move") && !meet("leave", "files") && !meet("replace", "files"));
        assert!(MOVING.iter().all(|name| !meet(*name, RESHARD)));
    }

    #[test]
    fn moves_can_be_kept_apart() {
        for plan in covering_plans(1, true) {
            let moves: BTreeSet<_> = plan.split(',').map(|name| MOVING.contains(&name)).collect();
            assert_eq!(moves.len(), 1, "{plan}");
        }
    }
}
