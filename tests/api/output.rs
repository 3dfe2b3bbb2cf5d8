//! Compares what a command printed with what a page shows, and wraps long lines for the page.
//!
//! Promises: a page may omit text only where it says so. Within a line, `…` stands for any text of
//! that line; alone on a line, it stands for any number of lines. A line that begins with a space
//! continues the line before it.

use super::form;

/// Stands for omitted text.
pub(crate) const OMITTED: &str = "…";

/// The width after which JSON is wrapped.
const WIDTH: usize = 120;

/// Returns whether the page shows what was printed, apart from what differs between clusters.
pub(crate) fn is_shown(shown: &str, printed: &str) -> bool {
    let (shown, printed) = (form::of(&unwrapped(shown)), form::of(&unwrapped(printed)));
    let (shown, printed): (Vec<_>, Vec<_>) = (shown.lines().collect(), printed.lines().collect());
    shown != [OMITTED] && lines_match(&shown, &printed)
}

/// Returns the number of lines that a page shows of an endless stream.
pub(crate) fn lines_before_omission(shown: &str) -> usize {
    unwrapped(shown).lines().take_while(|line| *line != OMITTED).count()
}

fn unwrapped(text: &str) -> String {
    text.replace("\n ", "")
}

fn lines_match(shown: &[&str], printed: &[&str]) -> bool {
    match shown {
        [] => printed.is_empty(),
        [OMITTED, rest @ ..] => (0..=printed.len()).any(|at| lines_match(rest, &printed[at..])),
        [first, rest @ ..] => printed
            .split_first()
            .is_some_and(|(line, more)| line_matches(first, line) && lines_match(rest, more)),
    }
}

fn line_matches(shown: &str, printed: &str) -> bool {
    let Some((start, rest)) = shown.split_once(OMITTED) else { return shown == printed };
    printed.strip_prefix(start).is_some_and(|printed| {
        let mut places = (0..=printed.len()).filter_map(|at| printed.get(at..));
        places.any(|printed| line_matches(rest, printed))
    })
}

/// Wraps the long lines of JSON before a member.
pub(crate) fn wrapped(printed: &str) -> String {
    let mut lines = Vec::new();
    for line in printed.lines() {
        let mut current = String::new();
        let mut start = 0;
        let ends = line.match_indices(",\"").map(|(at, _)| at + 1).chain([line.len()]);
        for end in ends {
            if start > 0 && current.len() + end - start > WIDTH {
                lines.push(std::mem::replace(&mut current, " ".to_owned()));
            }
            current.push_str(&line[start..end]);
            start = end;
        }
        lines.push(current);
    }
    lines.join("\n")
}

#[test]
fn a_page_omits_text_only_where_it_says_so() {
    let printed = "HTTP/1.1 200 OK\nvary: accept\n\n{\"key\":\"a\",\"version\":1,\"value\":\"b\"}";
    for shown in [
        printed,
        "HTTP/1.1 200 OK\n…",
        "…\n{\"key\":\"a\",…}",
        "…\n{\"key\":\"a\",…,\n \"value\":\"b\"}",
    ] {
        assert!(is_shown(shown, printed), "{shown}");
    }
    for shown in [
        "",
        "…",
        "HTTP/1.1 200 OK",
        "HTTP/1.1 200 …",
        "HTTP/1.1 201 Created\n…",
        "…\n{\"key\":\"a\",…,\"value\":\"c\"}",
        "…\n{\"value\":\"b\",…}",
        "…\nvary: accept",
    ] {
        assert!(!is_shown(shown, printed), "{shown}");
    }
}

#[test]
fn wrapped_output_is_still_the_output() {
    let printed = format!("first\n\n{{{}\"z\":0}}", "\"member\":\"text\",".repeat(30));
    let shown = wrapped(&printed);
    assert!(shown.lines().all(|line| line.len() <= WIDTH), "{shown}");
    assert_eq!(unwrapped(&shown), printed);
}
