//! Tests which histories a restore chooses between.

use super::*;

const MINUTE_MS: u64 = 60_000;

/// Returns a lineage with one mark of each letter. Its cluster was upgraded after two minutes.
fn lineage(marks: &str) -> Option<Lineage> {
    let marks =
        Some(marks).filter(|it| !it.is_empty())?.chars().map(String::from).zip(1..).collect();
    Some(Lineage {
        marks,
        unmarked_until_ms: 2 * MINUTE_MS,
        is_current: true,
        ..Lineage::default()
    })
}

/// Returns the backups that a restore leaves out of these, one a minute; or those of each branch.
fn abandoned(backups: &[&str], target: &str) -> Result<String, String> {
    let stored = (1..).zip(backups).map(|(minute, marks)| Stored {
        id: minute.to_string(),
        cluster: Some(String::new()),
        complete_ms: minute * MINUTE_MS,
        position: Position::at(lineage(marks), minute * MINUTE_MS),
        ..Stored::default()
    });
    let stored = Vec::from_iter(stored);
    let states = stored
        .iter()
        .rev()
        .map(|backup| (State { backup, point_ms: None }, backup.position.clone()));
    match Histories(states.collect()).abandoned(lineage(target).as_ref()) {
        Err(ChoiceError::Forked(all)) => {
            Err(Vec::from_iter(all.iter().map(|it| it.backups.concat())).join(" "))
        }
        left_out => Ok(left_out.unwrap().concat()),
    }
}

#[test]
fn one_history_needs_no_choice_across_an_upgrade() {
    for target in ["", "a", "abc"] {
        assert_eq!(abandoned(&["", "", "a", "ab"], target), Ok(String::new()));
    }
}

#[test]
fn only_the_cluster_itself_can_tell_a_rollback_from_a_copy() {
    let backups = ["a", "ab", "ax", "axy"];
    assert_eq!(abandoned(&backups, "axyz"), Ok("2".into()));
    assert_eq!(abandoned(&backups, "abc"), Err("43 2".into()));
    assert_eq!(abandoned(&backups, ""), Err("43 2".into()));
}

#[test]
fn nobody_chooses_between_two_writers() {
    assert_eq!(abandoned(&["a", "ab", "ax", "abc"], "abcd"), Err("42 3".into()));
    assert_eq!(abandoned(&["a", "ax"], "ab"), Err("21".into()));
    // The original still runs release 0.4.0.
    assert_eq!(abandoned(&["", "", "", "x"], ""), Err("4 3".into()));
}
