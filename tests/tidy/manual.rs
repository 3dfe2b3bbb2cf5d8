//! The manual describes today's product, lists all its pages, and has no example that no test runs.

use super::files;

const OLD_RELEASES: [&str; 6] = ["0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0"];

/// The tests that run the `console` blocks of pages.
const RUNNERS: [&str; 3] =
    ["tests/cluster/manual.rs", "tests/cluster/upgrade/mod.rs", "tests/api/mod.rs"];

/// Returns what is wrong with a guide or reference page, whose name is relative to `docs`.
fn faults(name: &str, text: &str, index: &str, runners: &str) -> Vec<String> {
    // Measured figures name the release that they are from.
    let prose: Vec<&str> =
        text.lines().filter(|line| !line.starts_with("Measured with ")).collect();
    let prose = prose.join("\n");
    let mut numbers = prose.split(|c: char| !c.is_ascii_digit() && c != '.');
    let names_old_release = numbers.any(|number| OLD_RELEASES.contains(&number.trim_matches('.')));
    let is_run = runners.contains(&format!("{name}\""));
    let checks = [
        (!index.contains(&format!("({name})")), "is not in the index"),
        (text.contains("```console") && !is_run, "has commands that no test runs"),
        (names_old_release && name != "guides/upgrading.md", "names an old release"),
    ];
    checks.iter().filter(|it| it.0).map(|it| format!("{name} {}", it.1)).collect()
}

#[test]
fn each_page_is_listed_tested_and_about_today() {
    let files = files();
    let text = |name: &str| files.iter().find(|(path, _)| path == name).unwrap().1.as_str();
    let (index, runners) = (text("docs/README.md"), RUNNERS.map(text).concat());
    let pages = files.iter().filter_map(|(path, text)| Some((path.strip_prefix("docs/")?, text)));
    let pages: Vec<_> =
        pages.filter(|it| it.0.starts_with("guides/") || it.0.starts_with("reference/")).collect();
    assert!(!pages.is_empty());
    let found: Vec<_> = pages.iter().flat_map(|it| faults(it.0, it.1, index, &runners)).collect();
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn each_fault_of_a_page_is_caught() {
    let page = "Since 0.2.0:\n```console\n$ true\n```";
    assert_eq!(faults("guides/a.md", page, "", "").len(), 3);
    let name = "guides/upgrading.md";
    assert!(faults(name, page, &format!("[a]({name})"), &format!("{name:?}")).is_empty());
}
