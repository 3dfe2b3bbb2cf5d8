//! The problems of a cluster for terminals: what is wrong, since when, what it affects, what to do.
//!
//! Promises: the output fits the given width, as far as words do.

use anstyle::{AnsiColor, Style};

use crate::cluster_grid::uptime;
use crate::print::styled;
use tetrarch_wire::{ClusterOverview, ProblemView};

/// How far the explanation of a problem is indented.
const INDENT: &str = "  ";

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
    shown.map(|problem| of_one(problem, overview.wall_ms, width)).collect()
}

/// Renders the notices too.
pub(super) fn draw_all(overview: &ClusterOverview, width: usize) -> String {
    overview.problems.iter().map(|problem| of_one(problem, overview.wall_ms, width)).collect()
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
        ProblemView {
            severity: severity.to_owned(),
            title: "Node 2 does not answer".to_owned(),
            since_ms,
            effect: "All keys can be read and written.".to_owned(),
            remedy: "Start the node again.".to_owned(),
            command: Some("tetrarch cluster remove 2".to_owned()),
            ..ProblemView::default()
        }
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
