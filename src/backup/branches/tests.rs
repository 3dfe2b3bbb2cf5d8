//! Tests which histories a restore chooses between.

use super::*;
use crate::legacy::members::{Members, Process};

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

#[test]
fn backups_vouch_for_marks_that_a_lineage_has_forgotten() {
    let position = |marks: &str, forgotten: usize| {
        let mut lineage = lineage(marks).unwrap();
        lineage.marks.retain(|_, index| *index > forgotten as u64);
        Position::at(Some(lineage), 0)
    };
    let [last, between, first, copy] =
        [position("abcd", 2), position("abc", 0), position("a", 0), position("ax", 0)];
    let past = Ancestry::of(&last, [&between, &copy, &first].into_iter());
    assert!(past.contains(&first) && !past.contains(&copy));
}

#[test]
fn released_client_beside_a_schedule_is_no_fork() {
    let marked = |marks, minute: u64, has_unmarked_writer| {
        let unmarked_until_ms = (minute - 1) * MINUTE_MS;
        let own = lineage(marks).map(|it| Lineage { has_unmarked_writer, unmarked_until_ms, ..it });
        Position::at(own, minute * MINUTE_MS)
    };
    let unmarked = |minute: u64| Position::at(None, minute * MINUTE_MS);
    let all = [unmarked(4), marked("ab", 3, true), unmarked(2), marked("a", 1, false)];
    assert_eq!(Ancestry::all(&all.each_ref()).len(), 1);
}

#[test]
fn cluster_from_an_old_disk_lacks_the_record_of_a_later_backup() {
    let restarted = |last_minute: u64| {
        let process =
            Process { id: "b".into(), started_ms: 9 * MINUTE_MS, seen_ms: 10 * MINUTE_MS };
        let (processes, last_backup_ms) = ([(1, process)].into(), Some(last_minute * MINUTE_MS));
        Position::at(None, 10 * MINUTE_MS).with_members(Members {
            processes,
            last_backup_ms,
            ..Members::default()
        })
    };
    let [second, first] = [2, 1].map(|minute| Position::at(None, minute * MINUTE_MS));
    for (last_minute, histories) in [(2, 1), (1, 2)] {
        assert_eq!(Ancestry::all(&[&restarted(last_minute), &second, &first]).len(), histories);
    }
}
