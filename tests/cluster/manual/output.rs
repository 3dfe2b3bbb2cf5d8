//! Compares what a command prints with what a page shows.
//!
//! Promises: every word and every line break must match, with these exceptions. `…` stands for any
//! text. White space and empty lines do not count. A value that differs from run to run matches any
//! value of its [`Kind`], and a later command that names such an id gets the real one.

use std::collections::BTreeMap;

/// The words that are followed by a number that differs from run to run.
const BEFORE_VARYING: [&str; 5] = ["index", "kv-index", "revision", "epoch", "age-ms"];

const UNITS: [&str; 7] = ["ms", "s", "min", "B", "bytes", "KiB", "MiB"];

/// A kind of value that differs from run to run, or from release to release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Twelve or more hexadecimal digits.
    Id,
    /// A date with a time, or the id of a backup.
    Time,
    /// `GROUP-INDEX`.
    Etag,
    Release,
    /// A number with a unit, or after one of [`BEFORE_VARYING`]; a process id; the groups that a node leads.
    Number,
    Unit,
}

fn is_digits(word: &str) -> bool {
    !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_digit())
}

fn has_numbers(word: &str, separator: char, count: usize) -> bool {
    word.split(separator).count() == count && word.split(separator).all(is_digits)
}

impl Kind {
    fn fits(self, word: &str) -> bool {
        match self {
            Self::Id => word.len() >= 12 && word.bytes().all(|byte| byte.is_ascii_hexdigit()),
            Self::Time => word.split_once('T').is_some_and(|(date, _)| has_numbers(date, '-', 3)),
            Self::Etag => has_numbers(word, '-', 2),
            Self::Release => has_numbers(word, '.', 3),
            Self::Number => is_digits(word) || has_numbers(word, '.', 2),
            Self::Unit => UNITS.contains(&word),
        }
    }

    /// Returns the kind of a word of the page; `None` if it must match as it is.
    fn of(shown: &[&str], at: usize) -> Option<Self> {
        let word = shown[at];
        let before = shown[..at].iter().rev().find(|word| ![":", "="].contains(word));
        let is_varying = (word.len() == 4 && is_digits(word))
            || before.is_some_and(|word| BEFORE_VARYING.contains(word))
            || matches!(shown[at + 1..], ["of", all, ..] if is_digits(all))
            || shown.get(at + 1).is_some_and(|word| Self::Unit.fits(word));
        if is_varying && Self::Number.fits(word) {
            return Some(Self::Number);
        }
        let kinds = [Self::Id, Self::Time, Self::Etag, Self::Release, Self::Unit];
        kinds.into_iter().find(|kind| kind.fits(word))
    }
}

/// Splits a text into words and single other characters, so that they give the text again.
fn split(text: &str) -> Vec<&str> {
    let mut parts = Vec::new();
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let end = rest.find(|it: char| !it.is_alphanumeric() && !"-.:".contains(it));
        let word = rest[..end.unwrap_or(rest.len())].trim_end_matches(['.', ':']);
        let (part, after) = rest.split_at(word.len().max(first.len_utf8()));
        parts.push(part);
        rest = after;
    }
    parts
}

/// Returns the words, with a line break between the lines that have any.
fn words(text: &str) -> Vec<&str> {
    let lines = text.lines().filter(|line| !line.trim().is_empty());
    let of_line = |line| split(line).into_iter().filter(|part| !part.trim().is_empty());
    let mut words = Vec::new();
    for word in lines.flat_map(|line| ["\n"].into_iter().chain(of_line(line))) {
        // A duration such as `2 min 6 s` counts as one number with a unit.
        if is_digits(word) && words.last() == Some(&"min") {
            words.truncate(words.len().saturating_sub(2));
        }
        words.push(word);
    }
    words
}

/// Matches the page from a word on; returns the varying values as the page and the run have them.
fn align<'a>(shown: &[&'a str], at: usize, real: &[&'a str]) -> Option<Vec<(&'a str, &'a str)>> {
    let (mut pairs, mut real) = (Vec::new(), real);
    for at in at..shown.len() {
        let word = shown[at];
        // A line with only `…` may stand for no line at all.
        let gap = match shown[at..] {
            ["\n", "…"] | ["\n", "…", "\n", ..] => Some(2),
            ["…", ..] => Some(1),
            _ => None,
        };
        if let Some(length) = gap {
            let rest =
                (0..=real.len()).find_map(|left_out| align(shown, at + length, &real[left_out..]));
            return Some([pairs, rest?].concat());
        }
        let (found, rest) = real.split_first()?;
        match Kind::of(shown, at) {
            Some(kind) if kind.fits(found) => pairs.push((word, *found)),
            _ if word == *found => {}
            _ => return None,
        }
        real = rest;
    }
    real.is_empty().then_some(pairs)
}

/// The real values of the ids that a page has shown so far.
#[derive(Debug, Default)]
pub(super) struct Values(BTreeMap<String, String>);

impl Values {
    /// Returns whether the output is what the page shows, and then remembers its ids.
    pub(super) fn compare(&mut self, shown: &str, real: &str) -> bool {
        let Some(pairs) = align(&words(shown), 0, &words(real)) else { return false };
        let is_id = |word: &str| word.len() >= 4 || Kind::Etag.fits(word);
        let ids = pairs.into_iter().filter(|(shown, _)| is_id(shown));
        self.0.extend(ids.map(|(shown, real)| (shown.to_owned(), real.to_owned())));
        true
    }

    /// Returns a command with the real ids.
    pub(super) fn fill_in(&self, command: &str) -> String {
        let parts = split(command);
        // The number of the page is that of some other process of this machine.
        let is_pid = |part: &&&str| part.len() >= 4 && is_digits(part);
        let unknown = parts.iter().filter(is_pid).find(|pid| !self.0.contains_key(**pid));
        assert!(
            !command.starts_with("kill") || unknown.is_none(),
            "no output had the pid of `{command}`"
        );
        parts.into_iter().map(|part| self.0.get(part).map_or(part, String::as_str)).collect()
    }
}

#[test]
fn only_varying_values_and_gaps_may_differ() {
    let cases = [
        ("a  b\nc", "a b\n\nc\n", true),
        ("a b\nc", "a\nb c", false),
        ("", "warning", false),
        ("a", "a\nb", false),
        ("…\nb\n…", "b", true),
        ("…\nb\n…", "a\nb\nc", true),
        ("…\nb\n…", "a b", false),
        ("a … d", "a b c d", true),
        ("a … d", "a b c", false),
        ("accounts/a 20", "accounts/a 50", false),
        ("HTTP 412", "HTTP 404", false),
        ("up 12 s, 0.3.0, index 2 of group 6", "up 1 min 5 s, 0.4.1, index 31 of group 6", true),
        ("index 2 of group 6", "index 2 of group 7", false),
        ("cluster 91fa23f60397cd97", "cluster none", false),
    ];
    for (shown, real, is_same) in cases {
        assert_eq!(Values::default().compare(shown, real), is_same, "{shown:?}, {real:?}");
    }
}

#[test]
fn later_commands_get_the_real_ids() {
    let mut values = Values::default();
    assert!(values.compare("pid 8441, etag: \"2-3\", up 9 s", "pid 77, etag: \"2-5\", up 1 s"));
    assert_eq!(values.fill_in("kill -9 8441; put '\"2-3\"' 9"), "kill -9 77; put '\"2-5\"' 9");
}
