//! Problems of nodes that run, but work much worse than the others: the diagnoses of `consensus::fitness`.

use tetrarch_consensus::fitness::Symptom;
use tetrarch_model::NodeId;
use tetrarch_model::zone::nearness;

use super::{Facts, Problem, Severity};
use crate::cluster::NodeInfo;

/// A symptom of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sickness {
    /// The symptom.
    pub symptom: Symptom,
    /// For how many milliseconds the node has had it.
    pub age_ms: u64,
    /// The delay, the time of a write or the round trip when it began.
    pub time_ms: u32,
}

/// Returns what is said of a node with a symptom.
pub(crate) const fn predicate(symptom: Symptom) -> &'static str {
    match symptom {
        Symptom::Absent => "has no contact with a majority of the nodes",
        Symptom::Unreachable => "is unreachable: the other nodes cannot connect to it",
        Symptom::CannotConnect => "cannot connect to the other nodes",
        Symptom::SlowLink => "has a slow link",
        Symptom::CpuStarved => "is short of CPU",
        Symptom::SlowDisk => "has a slow disk",
        Symptom::Distant => "is far from the other nodes",
    }
}

/// Returns whether a problem of this module explains why a node does not answer, or not in time.
pub(super) fn explains(facts: &Facts, node: NodeId) -> bool {
    let symptom = |node| facts.sick.get(&node).map(|it| it.symptom);
    match symptom(node).filter(|symptom| symptom.is_unfit()) {
        Some(own) => own != Symptom::Absent,
        None => symptom(facts.view.answered_by) == Some(Symptom::CannotConnect),
    }
}

pub(super) fn problems(facts: &Facts) -> impl Iterator<Item = Problem> {
    facts.present_nodes().filter_map(|node| problem(facts, node, *facts.sick.get(&node.id)?))
}

fn problem(facts: &Facts, node: &NodeInfo, sickness: Sickness) -> Option<Problem> {
    const MOVED: &str = "Other nodes lead its groups if they can.";
    const RETURNS: &str = "It leads again when it has worked for a while.";
    let (Sickness { symptom, age_ms, time_ms }, id) = (sickness, node.id);
    let late =
        format!("When this began, work through it took {time_ms} ms longer than usual. {MOVED}");
    let (code, effect, remedy) = match symptom {
        Symptom::Absent => return None,
        Symptom::Distant => return distant(facts, node, time_ms),
        Symptom::Unreachable => (
            "node_unreachable",
            format!("It runs, and its own connections work, but its replicas fall behind. {MOVED}"),
            format!(
                "Check the firewalls before {}, and that the node has this address. {RETURNS}",
                node.address
            ),
        ),
        Symptom::CannotConnect => (
            "node_unreachable",
            format!(
                "Its replicas keep up, but it cannot forward the requests of its clients. {MOVED}"
            ),
            format!(
                "Check its outbound firewall rules, its routes and its DNS; its log has the error. {RETURNS}"
            ),
        ),
        Symptom::SlowLink => (
            "node_slow",
            late,
            format!(
                "Check the bandwidth, the other traffic and the packet loss of its link. {RETURNS}"
            ),
        ),
        Symptom::CpuStarved => (
            "node_slow",
            late,
            format!("Check its CPU limit, other processes on its machine, and swapping. {RETURNS}"),
        ),
        Symptom::SlowDisk => (
            "disk_slow",
            format!(
                "A write to its log took {time_ms} ms. Its eventual writes wait that long, and so do its groups \
                 if one more node is slow or fails."
            ),
            "Look for what keeps the disk busy, and check its limit of IOPS.".to_owned(),
        ),
    };
    Some(Problem {
        code,
        severity: Severity::Warning,
        subject: id.into(),
        title: format!("Node {id} {}", predicate(symptom)),
        since_ms: Some(facts.at(age_ms)),
        effect,
        remedy,
        command: None,
    })
}

/// Returns the problem of a distant node that leads, unless an operator has chosen where groups are led.
fn distant(facts: &Facts, node: &NodeInfo, round_trip_ms: u32) -> Option<Problem> {
    let (id, is_chosen) = (node.id, facts.leader_zone.as_ref().is_some_and(|it| !it.is_empty()));
    // A home is led in its zone, however far that is.
    let mut led = facts.view.groups.iter().filter(|group| group.leader == Some(id));
    if is_chosen || led.all(|group| facts.view.home_of_group(group.id).is_some()) {
        return None;
    }
    let is_near = |other: &&NodeInfo| {
        let has_zone = !other.zone.is_empty() && other.zone != node.zone;
        has_zone && !other.is_reader && !facts.sick.contains_key(&other.id)
    };
    // Another zone of the distant node's region would be as far from the others.
    let candidates = facts.present_nodes().filter(is_near);
    let (remedy, command) = match candidates.min_by_key(|other| nearness(&other.zone, &node.zone)) {
        Some(near) => (
            "Unless its clients are near it, let the groups be led in another zone.",
            format!("tetrarch cluster set --leader-zone {}", near.zone),
        ),
        None => (
            "Unless its clients are near it, drain it; or start the nodes with `--zone`, and choose one with \
             `tetrarch cluster set --leader-zone`.",
            format!("tetrarch cluster drain {id}"),
        ),
    };
    Some(Problem {
        code: "node_distant",
        severity: Severity::Notice,
        subject: id.into(),
        title: format!("Node {id} {}", predicate(Symptom::Distant)),
        since_ms: None,
        effect: format!(
            "Each request to a group that it leads waits for a round trip of {round_trip_ms} ms."
        ),
        remedy: remedy.to_owned(),
        command: Some(command),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::tests::healthy;

    fn with(symptom: Symptom) -> Facts {
        let mut facts = healthy();
        facts.sick.insert(NodeId(1), Sickness { symptom, age_ms: 0, time_ms: 400 });
        facts
    }

    #[test]
    fn problem_names_the_node_and_its_symptom() {
        for (symptom, code, words) in [
            (Symptom::Unreachable, "node_unreachable", "Node 1 is unreachable"),
            (Symptom::CannotConnect, "node_unreachable", "Node 1 cannot connect"),
            (Symptom::SlowLink, "node_slow", "Node 1 has a slow link"),
            (Symptom::CpuStarved, "node_slow", "Node 1 is short of CPU"),
            (Symptom::SlowDisk, "disk_slow", "Node 1 has a slow disk"),
        ] {
            let found = crate::health::problems(&with(symptom));
            assert!(matches!(&found[..], [it] if it.code == code && it.title.starts_with(words)));
        }
    }

    #[test]
    fn distant_leader_gets_advice_until_a_zone_is_chosen() {
        let mut facts = with(Symptom::Distant);
        let commands =
            |facts: &Facts| -> Vec<_> { problems(facts).flat_map(|it| it.command).collect() };
        assert_eq!(commands(&facts), ["tetrarch cluster drain 1"]);
        for (node, zone) in facts.view.nodes.iter_mut().zip(["us", "eu", "eu"]) {
            node.zone = zone.to_owned();
        }
        assert_eq!(commands(&facts), ["tetrarch cluster set --leader-zone eu"]);
        facts.leader_zone = Some("us".to_owned());
        assert_eq!(commands(&facts), [""; 0]);
    }
}
