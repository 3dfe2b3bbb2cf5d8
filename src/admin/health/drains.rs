//! The notice about each drained node, so that a drain is not forgotten.

use tetrarch_model::GroupId;
use tetrarch_placement::waits::listed;

use super::{Facts, Problem, Severity};
use crate::cluster::Drain;

pub(super) fn problems(facts: &Facts) -> impl Iterator<Item = Problem> {
    facts.view.drains().map(|Drain { node, groups_left }| {
        let blocked = groups_left.iter().filter(|(_, obstacle)| obstacle.is_some());
        let blocked: Vec<GroupId> = blocked.map(|(group, _)| *group).collect();
        let effect = match blocked.is_empty() {
            true if !groups_left.is_empty() => {
                "Its groups move as soon as another voter has caught up and is not sick.".to_owned()
            }
            true => {
                "It keeps its replicas and votes, and the other nodes lead its share of the groups."
                    .to_owned()
            }
            false => format!(
                "It can still lead {}, since no other voter can take over.",
                listed("group", &blocked)
            ),
        };
        Problem {
            code: "node_drained",
            severity: Severity::Notice,
            subject: node.into(),
            title: format!("Node {node} is drained"),
            since_ms: None,
            effect,
            remedy: "Undo the drain when the node should lead again.".to_owned(),
            command: Some(format!("tetrarch cluster undrain {node}")),
        }
    })
}

#[cfg(test)]
mod tests {
    use tetrarch_model::NodeId;

    use crate::health::tests::healthy;
    use crate::health::{Facts, Severity, problems};

    fn left(facts: &Facts) -> Vec<(u64, Option<String>)> {
        let groups = facts.view.drains().next().unwrap().groups_left;
        groups.into_iter().map(|(group, obstacle)| (group.0, obstacle)).collect()
    }

    #[test]
    fn drain_is_complete_when_other_nodes_lead_and_are_preferred() {
        let mut facts = healthy();
        facts.view.nodes[1].is_drained = true;
        for (leader, preferred, is_left) in
            [(Some(2), 3, true), (Some(3), 2, true), (None, 3, true), (Some(3), 3, false)]
        {
            let group = &mut facts.view.groups[2];
            (group.leader, group.preferred) = (leader.map(NodeId), NodeId(preferred));
            assert_eq!(left(&facts), Vec::from_iter(is_left.then_some((2, None))), "{leader:?}");
        }
        let [notice] = &problems(&facts)[..] else { panic!("{:?}", problems(&facts)) };
        assert_eq!((notice.code, notice.severity), ("node_drained", Severity::Notice));
        assert_eq!(notice.command.as_deref(), Some("tetrarch cluster undrain 2"));
    }

    #[test]
    fn groups_that_cannot_move_are_named_with_the_reason() {
        let mut facts = healthy();
        facts.view.nodes[..2].iter_mut().for_each(|node| node.is_drained = true);
        facts.view.nodes[2].answered = None;
        facts.view.groups[1].voters = vec![NodeId(1)];
        let reasons = ["node 2 is drained, node 3 does not respond", "node 1 is the only voter"];
        assert_eq!(left(&facts), Vec::from_iter((0..).zip(reasons.map(|it| Some(it.to_owned())))));
        let notice = super::problems(&facts).next().unwrap();
        assert!(notice.effect.contains("groups 0"), "{}", notice.effect);
    }
}
