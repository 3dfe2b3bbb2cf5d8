//! Tests of the problems of the number of copies.

use super::*;

fn problem_with(nodes: usize, replicas: u64) -> Option<Problem> {
    let mut facts = healthy();
    facts.view.nodes.truncate(nodes);
    facts.replicas = replicas;
    crate::health::copies::problem(&facts)
}

#[test]
fn one_copy_on_several_nodes_is_a_warning() {
    let problem = only(&Facts { replicas: 1, ..healthy() });
    assert_eq!((problem.code, problem.severity), ("one_copy", Severity::Warning));
    assert_eq!(problem.command.unwrap(), "tetrarch cluster set --replicas 3");
    assert_eq!(problem_with(2, 1).unwrap().code, "one_copy");
    assert_eq!(problem_with(1, 1), None);
}

#[test]
fn fewer_copies_are_advised_only_if_they_survive_a_failure() {
    for nodes in [1, 2] {
        let problem = problem_with(nodes, 3).unwrap();
        assert_eq!((problem.code, problem.command), ("too_few_nodes", None));
        assert!(!problem.remedy.contains("lower"), "{}", problem.remedy);
    }
    assert_eq!(problem_with(3, 5).unwrap().command.unwrap(), "tetrarch cluster set --replicas 3");
}
