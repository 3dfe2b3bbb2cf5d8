//! Generates the tables of settings, errors and limits, and compares them with their pages.
//!
//! Why it exists: each of these is declared once in the code, and a copy by hand would drift from it.
//! The tables come from what users see: the help, the public error codes, and `/v1/limits`.

use std::fs;
use std::path::Path;

use tetrarch::config::{Machine, RawSetting, SETTINGS, Source, resolve};
use tetrarch::runtime::limits::HTTP_CONNECTIONS_MAX;
use tetrarch::service::ErrorCode;
use tetrarch::service::limits::WATCHES_MAX;
use tetrarch::wire::LimitsView;

use super::{UPDATE, is_updating};
use crate::support::cluster::{Cluster, Shape};
use crate::support::node::binary;

/// The generated part of a page stands between lines that begin with these.
const BEGIN: &str = "<!-- generated from ";
const END: &str = "<!-- end of the generated ";

/// The longest line of a paragraph.
const PROSE_WIDTH: usize = 120;

#[test]
fn the_page_of_settings_has_what_the_help_says() {
    let mut serve = binary();
    let help = String::from_utf8(serve.args(["serve", "--help"]).output().unwrap().stdout).unwrap();
    let rows = SETTINGS.iter().map(|name| {
        let (meaning, default) = without_default(&description(&help, name));
        let range = range(name).map(|range| format!(" ({range})")).unwrap_or_default();
        [format!("`{name}`"), with_flags_as_code(&default), with_flags_as_code(&meaning) + &range]
    });
    check("docs/reference/settings.md", ["setting", "default", "meaning"], rows);
}

#[test]
fn the_page_of_errors_has_every_code() {
    let rows = ErrorCode::ALL.iter().map(|code| {
        [code.status().to_string(), format!("`{}`", code.as_str()), code.title().to_owned()]
    });
    check("docs/reference/errors.md", ["status", "code", "title"], rows);
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/reference/errors.md");
    let page = fs::read_to_string(file).unwrap();
    for code in ErrorCode::ALL.iter().map(|code| code.as_str()) {
        assert!(page.contains(&format!("\n| `{code}` | ")), "the page has no remedy for {code}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_of_limits_has_what_a_node_reports() {
    let mut shape = Shape::one_node();
    // The default depends on the machine.
    shape.flags.extend(["--memory-budget-mib", "256"]);
    let cluster = Cluster::start(&shape).await;
    let answer = cluster.api.get_path(&cluster.url(1), "/v1/limits").await.unwrap();
    let mut view: LimitsView = serde_json::from_slice(&answer.body).unwrap();
    // A low limit of open files on this machine lowers these two.
    for (name, highest) in [("connections", HTTP_CONNECTIONS_MAX), ("watches", WATCHES_MAX)] {
        let limit = view.limits.get_mut(name).unwrap();
        assert!((1..=highest as u64).contains(&limit.value), "{name}: {}", limit.value);
        limit.value = highest as u64;
    }
    let rows = view.limits.iter().map(|(name, limit)| {
        [format!("`{name}`"), amount(limit.value, &limit.unit), limit.what.clone()]
    });
    check("docs/reference/limits.md", ["limit", "value", "meaning"], rows);
}

/// Compares the generated table of a page with these rows, or replaces it.
fn check(name: &str, head: [&str; 3], rows: impl Iterator<Item = [String; 3]>) {
    check_blocks(name, &[table(head, rows)]);
}

/// Returns a table in Markdown, or nothing if there are no rows.
pub(super) fn table<const N: usize>(
    head: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let cell =
        |text: String| text.trim().replace("\n\n", " ").replace('\n', " ").replace('|', "\\|");
    let rows: Vec<_> =
        rows.into_iter().map(|row| format!("| {} |", row.map(cell).join(" | "))).collect();
    if rows.is_empty() {
        return String::new();
    }
    format!("| {} |\n|{}\n{}", head.join(" | "), "---|".repeat(N), rows.join("\n"))
}

/// Returns a link to a heading of the same page.
pub(super) fn link(heading: &str) -> String {
    let anchor = heading.to_lowercase().replace(' ', "-");
    format!(
        "[{heading}](#{})",
        anchor.replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "")
    )
}

/// Wraps paragraphs as the manual does.
pub(super) fn prose(text: &str) -> String {
    let wrapped = |paragraph: &str| {
        let mut lines: Vec<String> = Vec::new();
        for word in paragraph.split_whitespace() {
            match lines.last_mut().filter(|line| line.len() + word.len() < PROSE_WIDTH) {
                Some(line) => line.extend([" ", word]),
                None => lines.push(word.to_owned()),
            }
        }
        lines.join("\n")
    };
    text.trim().split("\n\n").map(wrapped).collect::<Vec<_>>().join("\n\n")
}

/// Compares the generated part of a page with these headings, paragraphs and tables, or replaces it.
pub(super) fn check_blocks(name: &str, blocks: &[String]) {
    let blocks: Vec<_> = blocks.iter().map(String::as_str).filter(|it| !it.is_empty()).collect();
    let generated = format!("\n{}\n\n", blocks.join("\n\n"));
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(name);
    let mut page = fs::read_to_string(&file).unwrap();
    let marker = page.find(BEGIN).expect("the page marks the beginning of its table");
    let begin = marker + page[marker..].find('\n').unwrap() + 1;
    let end = page.find(END).expect("the page marks the end of its table");
    if is_updating() {
        page.replace_range(begin..end, &generated);
        fs::write(file, page).unwrap();
        return;
    }
    let shown = &page[begin..end];
    assert!(
        shown == generated,
        "{name} differs from the code; {UPDATE}=1 rewrites it\n\
         --- only the page has\n{}\n--- only the code has\n{}",
        lines_only_in(shown, &generated),
        lines_only_in(&generated, shown),
    );
}

fn lines_only_in(text: &str, other: &str) -> String {
    let only = text.lines().filter(|line| !other.lines().any(|other| other == *line));
    only.collect::<Vec<_>>().join("\n")
}

/// Returns what the help says about a flag, as one line.
fn description(help: &str, name: &str) -> String {
    let flag = format!("      --{name}");
    let entry = [' ', '['].into_iter().find_map(|next| help.split_once(&format!("\n{flag}{next}")));
    let (_, entry) = entry.unwrap_or_else(|| panic!("the help lacks --{name}:\n{help}"));
    let (_placeholder, text) = entry.split_once('>').unwrap();
    let (text, _) = text.trim_start_matches(']').split_once("[env:").unwrap();
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Splits a description into its meaning and its default, which may be empty.
pub(super) fn without_default(description: &str) -> (String, String) {
    let Some((before, rest)) = description.split_once(" [default: ") else {
        return (description.to_owned(), String::new());
    };
    let (default, after) = rest.split_once(']').unwrap();
    (format!("{before}{after}"), default.to_owned())
}

/// Returns the range of a numeric setting, from the message that refuses the value 0.
fn range(name: &str) -> Option<String> {
    let zero = RawSetting { setting: name.to_owned(), text: "0".to_owned(), source: Source::Flag };
    let machine = Machine { data_home: Ok("/no-such-directory".into()), host_name: None };
    let problems = resolve(&[zero], None, machine).err()?.problems;
    let problem = problems.iter().find(|problem| problem.setting == name)?;
    let (least, most) = problem.remedy.strip_prefix("give a number from ")?.split_once(" to ")?;
    let (least, most) = (least.parse().ok()?, most.parse().ok()?);
    (most < u64::MAX).then(|| format!("{} to {}", grouped(least), grouped(most)))
}

fn with_flags_as_code(text: &str) -> String {
    let words = text.split(' ').map(|word| match word.strip_prefix("--") {
        Some(rest) => {
            let name = rest.trim_end_matches(|c: char| !c.is_alphanumeric());
            format!("`{name}`{}", &rest[name.len()..])
        }
        None => word.to_owned(),
    });
    words.collect::<Vec<_>>().join(" ")
}

/// Formats a limit in the largest unit in which it is a whole number.
fn amount(value: u64, unit: &str) -> String {
    let larger: &[(u64, &str)] = match unit {
        "bytes" => &[(1 << 20, "MiB"), (1 << 10, "KiB")],
        "ms" => &[(86_400_000, "days"), (60_000, "min"), (1_000, "s")],
        _ => &[],
    };
    let whole = larger.iter().copied().find(|(factor, _)| value.is_multiple_of(*factor));
    let (factor, unit) = whole.unwrap_or((1, unit));
    format!("{} {unit}", grouped(value / factor))
}

/// Formats a number with commas between the thousands.
fn grouped(number: u64) -> String {
    match number / 1000 {
        0 => number.to_string(),
        thousands => format!("{},{:03}", grouped(thousands), number % 1000),
    }
}
