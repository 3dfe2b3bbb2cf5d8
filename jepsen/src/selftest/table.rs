//! Formats the results of a self-test as tables, for the terminal and for the documentation.

use comfy_table::presets::UTF8_FULL_CONDENSED;
use comfy_table::{ContentArrangement, Table};

use super::CaseResult;
use crate::checker::verdict::Validity;

const HEAD: [&str; 7] =
    ["bug", "workload", "nemesis", "verdict", "found by", "found after", "in all"];

fn cells(result: &CaseResult) -> [String; 7] {
    let verdict = match (result.said, result.is_passed()) {
        (None, _) => "no verdict".to_owned(),
        (Some(validity), true) => word(validity).to_owned(),
        (Some(validity), false) => format!("{} (not {})", word(validity), word(result.expected)),
    };
    let bug = if result.bug.is_empty() { format!("({})", result.what) } else { result.bug.clone() };
    let found = match (result.said, result.checker.as_str()) {
        (Some(Validity::Valid), _) => String::new(),
        (_, "") => result.reason.clone(),
        (_, checker) => format!("{checker}: {}", result.reason),
    };
    let after = result.found_after.map(|seconds| format!("{seconds:.1} s")).unwrap_or_default();
    let took = match result.tries {
        1 => format!("{:.0} s", result.took),
        tries => format!("{:.0} s, {tries} tries", result.took),
    };
    [bug, result.workload.clone(), result.nemesis.clone(), verdict, found, after, took]
}

fn word(validity: Validity) -> &'static str {
    match validity {
        Validity::Valid => "valid",
        Validity::Unknown => "unknown",
        Validity::Invalid => "invalid",
    }
}

/// Returns the table for the terminal.
pub fn text(results: &[CaseResult]) -> String {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED);
    table.set_content_arrangement(ContentArrangement::Dynamic);
    table.set_header(HEAD);
    for result in results {
        table.add_row(cells(result));
    }
    table.to_string()
}

/// Returns the table for the documentation.
pub fn markdown(results: &[CaseResult]) -> String {
    let row = |cells: &[String]| {
        let cells: Vec<String> = cells.iter().map(|cell| cell.replace('|', "\\|")).collect();
        format!("| {} |\n", cells.join(" | "))
    };
    let mut text = row(&HEAD.map(str::to_owned));
    text.push_str(&format!("|{}\n", "---|".repeat(HEAD.len())));
    for result in results {
        text.push_str(&row(&cells(result)));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn result(verdict: Option<Validity>) -> CaseResult {
        CaseResult {
            bug: "stale-read".into(),
            what: String::new(),
            workload: "register".into(),
            nemesis: "none".into(),
            expected: Validity::Invalid,
            said: verdict,
            tries: 2,
            found_after: verdict.map(|_| 1.25),
            took: 31.0,
            checker: "linear".into(),
            reason: "stale | read".into(),
            dir: None,
        }
    }

    #[test]
    fn row_shows_finding_time_and_expectation() {
        let found = markdown(&[result(Some(Validity::Invalid))]);
        assert!(
            found.contains("| invalid | linear: stale \\| read | 1.2 s | 31 s, 2 tries |"),
            "{found}"
        );
        let missed = text(&[result(Some(Validity::Valid)), result(None)]);
        assert!(missed.contains("valid (not") && missed.contains("no verdict"), "{missed}");
    }
}
