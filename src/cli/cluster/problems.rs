//! The problems of a cluster for terminals: what is wrong, since when, what it affects, what to do.
//!
//! Promises: the output fits the given width, as far as words do. A region that does not answer is shown as one problem,
//! without those that follow from it.

use std::collections::BTreeMap;

use anstyle::{AnsiColor, Style};

use crate::cluster_grid::uptime;
use crate::print::styled;
use tetrarch_placement::waits::listed;
use tetrarch_wire::{ClusterOverview, ProblemView};

/// How far the explanation of a problem is indented.
const INDENT: &str = "  ";

/// Most problems of homes with one code that are explained. A region can take hundreds of homes down at once.
const HOMES_EXPLAINED_MAX: usize = 3;

fn style(problem: &ProblemView) -> Style {
    let colour = match &*problem.severity {
        "critical" => AnsiColor::Red,
        "notice" => AnsiColor::Blue,
        _ => AnsiColor::Yellow,
    };
    colour.on_default().bold()
}

/// Renders the problems that need somebody, each with an empty line before it. Of the notices that is only a drain,
/// which lasts until somebody undoes it.
pub(super) fn draw(overview: &ClusterOverview, width: usize) -> String {
    let shown =
        overview.problems.iter().filter(|it| it.severity != "notice" || it.code == "node_drained");
    of_many(shown, overview.wall_ms, width)
}

/// Renders the notices too.
pub(super) fn draw_all(overview: &ClusterOverview, width: usize) -> String {
    of_many(overview.problems.iter(), overview.wall_ms, width)
}

fn of_many<'a>(
    problems: impl Iterator<Item = &'a ProblemView>,
    now_ms: u64,
    width: usize,
) -> String {
    let mut text = String::new();
    let mut homes_by_code: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for problem in problems.filter(|problem| !problem.is_consequence()) {
        if let Some(name) = &problem.namespace
            && problem.code.starts_with("home_")
        {
            let homes = homes_by_code.entry(&problem.code).or_default();
            homes.push(name);
            if homes.len() > HOMES_EXPLAINED_MAX {
                continue;
            }
        }
        text.push_str(&of_one(problem, now_ms, width));
    }
    homes_by_code.retain(|_, homes| homes.len() > HOMES_EXPLAINED_MAX);
    for (code, homes) in homes_by_code {
        let others = listed("namespace", homes.iter().skip(HOMES_EXPLAINED_MAX));
        text.push_str(&format!("\n{code} also holds for\n{}", wrapped(&others, width)));
    }
    text
}

fn of_one(problem: &ProblemView, now_ms: u64, width: usize) -> String {
    let since = problem.since_ms.map(|since| now_ms.saturating_sub(since));
    let since = since.map_or_else(String::new, |age| format!(", since {}", uptime(age)));
    let title = styled(style(problem), format!("{}: {}", problem.severity, problem.title));
    let mut text = format!("\n{title}{since}\n");
    for paragraph in [&problem.effect, &problem.remedy] {
        text.push_str(&wrapped(paragraph, width));
    }
    if let Some(command) = &problem.command {
        text.push_str(&format!("{INDENT}$ {command}\n"));
    }
    text
}

/// Breaks a paragraph into indented lines of at most this width.
fn wrapped(paragraph: &str, width: usize) -> String {
    let mut text = String::new();
    let mut column = 0;
    for word in paragraph.split_whitespace() {
        let length = word.chars().count();
        if column == 0 || column + 1 + length > width {
            text.push_str(if column == 0 { INDENT } else { "\n  " });
            column = INDENT.len();
        } else {
            text.push(' ');
            column += 1;
        }
        text.push_str(word);
        column += length;
    }
    text.push('\n');
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem(severity: &str, since_ms: Option<u64>) -> ProblemView {
        let problem = serde_json::json!({
            "code": "node_unreachable",
            "severity": severity,
            "title": "Node 2 does not answer",
            "since_ms": since_ms,
            "effect": "All keys can be read and written.",
            "remedy": "Start the node again.",
            "command": "tetrarch cluster remove 2",
        });
        serde_json::from_value(problem).unwrap()
    }

    #[test]
    fn consequences_of_a_silent_region_are_left_out() {
        let mut problems = vec![problem("critical", None); 3];
        problems.iter_mut().for_each(|problem| problem.region = Some("eu".to_owned()));
        "region_unreachable".clone_into(&mut problems[0].code);
        let shown = draw_all(&ClusterOverview { problems, ..ClusterOverview::default() }, 80);
        assert_eq!(shown.matches("critical").count(), 1);
    }

    #[test]
    fn many_problems_of_homes_are_listed_by_name() {
        let of_home = |number| {
            let mut problem = problem("critical", None);
            "home_unavailable".clone_into(&mut problem.code);
            problem.namespace = Some(format!("n{number}"));
            problem
        };
        let problems = (1..=5).map(of_home).collect();
        let shown = draw(&ClusterOverview { problems, ..ClusterOverview::default() }, 80);
        assert_eq!(shown.matches("critical").count(), HOMES_EXPLAINED_MAX);
        assert!(shown.ends_with("also holds for\n  namespaces n4 and n5\n"), "{shown}");
    }

    #[test]
    fn problem_shows_age_effect_and_remedy() {
        let problems = vec![problem("critical", Some(10_000)), problem("notice", None)];
        let overview = ClusterOverview { wall_ms: 75_000, problems, ..ClusterOverview::default() };
        let shown = anstream::adapter::strip_str(&draw(&overview, 24)).to_string();
        assert_eq!(
            shown,
            "\ncritical: Node 2 does not answer, since 1 min 5 s\n  All keys can be read\n  and \
             written.\n  Start the node again.\n  $ tetrarch cluster remove 2\n"
        );
    }
}
