//! Takes PromQL expressions apart: which metrics they use, and which labels these must have.

use std::collections::BTreeSet;

/// A metric in an expression, and the labels that the expression expects of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Use {
    pub(super) metric: String,
    pub(super) labels: BTreeSet<String>,
}

/// Words that stand between metrics. A function is recognized by its parenthesis.
const WORDS: [&str; 6] = ["and", "or", "unless", "bool", "offset", "ignoring"];

/// Words before a list of labels of what follows in parentheses.
const GROUPING: [&str; 1] = ["by"];

/// Words before a list of labels that both sides must have.
const MATCHING: [&str; 1] = ["on"];

/// Words before a list of further labels of one side.
const JOINING: [&str; 2] = ["group_left", "group_right"];

/// Splits an expression into words, numbers, and single signs. Strings are one sign.
fn tokens(expression: &str) -> Vec<String> {
    let mut tokens: Vec<String> = Vec::new();
    let mut rest = expression.trim_start();
    while let Some(first) = rest.chars().next() {
        let is_word = |c: char| c.is_alphanumeric() || "_:.$".contains(c);
        let length = match first {
            '"' => rest.get(1..).and_then(|rest| rest.find('"')).expect("a string ends") + 2,
            _ if is_word(first) => rest.find(|c| !is_word(c)).unwrap_or(rest.len()),
            _ => first.len_utf8(),
        };
        let (token, after) = rest.split_at(length);
        tokens.push(token.to_owned());
        rest = after.trim_start();
    }
    tokens
}

fn is_name(token: &str) -> bool {
    token.starts_with(|c: char| c.is_alphabetic() || c == '_')
}

/// Returns the index after the bracket that closes the one at `open`.
fn end_of(tokens: &[String], open: usize) -> usize {
    let mut depth = 0;
    for (at, token) in tokens.iter().enumerate().skip(open) {
        match token.as_str() {
            "(" | "{" | "[" => depth += 1,
            ")" | "}" | "]" => depth -= 1,
            _ => {}
        }
        if depth == 0 {
            return at + 1;
        }
    }
    panic!("a bracket is not closed: {tokens:?}")
}

/// Returns the places between the innermost parentheses around a place, or all places.
fn enclosing(tokens: &[String], place: usize) -> (usize, usize) {
    let opened = (0..place).rev().filter(|at| tokens[*at] == "(");
    let mut pairs = opened.map(|open| (open, end_of(tokens, open)));
    pairs.find(|(_, end)| *end > place).unwrap_or((0, usize::MAX))
}

fn names(tokens: &[String]) -> BTreeSet<String> {
    tokens.iter().filter(|token| is_name(token)).cloned().collect()
}

/// Returns the metrics of an expression.
pub(super) fn uses(expression: &str) -> Vec<Use> {
    let tokens = tokens(expression);
    let mut found: Vec<(usize, Use)> = Vec::new();
    // The labels that all metrics between two places must have.
    let mut expected: Vec<(usize, usize, BTreeSet<String>)> = Vec::new();
    let mut at = 0;
    while let Some(token) = tokens.get(at) {
        let next = tokens.get(at + 1).map(String::as_str);
        let word = token.as_str();
        at += 1;
        if word == "{" || word == "[" {
            let end = end_of(&tokens, at - 1);
            if let (Some((_, metric)), "{") = (found.last_mut(), word) {
                let inside = tokens.get(at..end).unwrap();
                let labels = inside.windows(2).filter(|pair| ["=", "!"].contains(&&*pair[1]));
                metric.labels.extend(labels.map(|pair| pair[0].clone()).filter(|l| is_name(l)));
            }
            at = end;
        } else if GROUPING.contains(&word) || MATCHING.contains(&word) || JOINING.contains(&word) {
            let end = end_of(&tokens, at);
            let labels = names(&tokens[at..end]);
            let range = if GROUPING.contains(&word) {
                (end, end_of(&tokens, end))
            } else {
                enclosing(&tokens, at)
            };
            if !JOINING.contains(&word) {
                expected.push((range.0, range.1, labels));
            }
            at = end;
        } else if is_name(word) && !WORDS.contains(&word) {
            let is_function = next == Some("(") || next.is_some_and(|n| GROUPING.contains(&n));
            if !is_function {
                found.push((at, Use { metric: word.to_owned(), labels: BTreeSet::new() }));
            }
        }
    }
    for (place, metric) in &mut found {
        let here = expected.iter().filter(|(from, to, _)| (*from..*to).contains(place));
        metric.labels.extend(here.flat_map(|(_, _, labels)| labels.clone()));
    }
    found.into_iter().map(|(_, metric)| metric).collect()
}

/// Returns the labels of the result: those by which the left side is grouped, or those of its metric.
pub(super) fn labels_of_result(
    expression: &str,
    of_metric: impl Fn(&str) -> BTreeSet<String>,
) -> BTreeSet<String> {
    let tokens = tokens(expression);
    let metric = uses(expression).remove(0).metric;
    let first = tokens.iter().position(|token| *token == metric).unwrap();
    match tokens.iter().position(|token| token == "by") {
        Some(by) if by < first => names(&tokens[by + 1..end_of(&tokens, by + 1)]),
        _ => of_metric(&metric),
    }
}

#[test]
fn expressions_are_taken_apart() {
    let of = |expression| {
        let uses = uses(expression).into_iter();
        uses.map(|one| (one.metric, one.labels.into_iter().collect::<Vec<_>>().join(","))).collect()
    };
    let pair = |metric: &str, labels: &str| (metric.to_owned(), labels.to_owned());
    let all: Vec<(String, String)> =
        of(r#"histogram_quantile(0.9, sum by (job, le) (rate(a_bucket{x!="b{", y=~"c"}[5m]))) > 1
            and on (job) min(b offset 5m) == bool 0 or vector(0)"#);
    assert_eq!(all, [pair("a_bucket", "job,le,x,y"), pair("b", "job")]);
    let labels = labels_of_result("time() - max by (job) (a) > b", |_| BTreeSet::new());
    assert_eq!(labels.into_iter().collect::<Vec<_>>(), ["job"]);
    let labels = labels_of_result("a > max by (job) (b)", |metric| [metric.to_owned()].into());
    assert_eq!(labels.into_iter().collect::<Vec<_>>(), ["a"]);
}
