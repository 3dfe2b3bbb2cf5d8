//! Checks rules of the repository that no compiler and no lint can check: headers, sizes, and
//! names.
//!
//! Why it exists: a rule that nothing checks is soon violated. Each rule is a function over a
//! file's path and text, and each is first tested with a planted violation, so that a rule that
//! detects nothing is noticed as well. A plain scan of the text is sufficient; comments and string
//! literals are ignored. Code that a macro generates is not checked. The manifests determine which
//! package may import which.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

const LINES_MAX: usize = 500;

/// The directories that the tools of Python and Node.js create.
const GENERATED: &[&str] = &["node_modules", "dist", "build", ".venv", ".mypy_cache"];

/// A name that only some files may use: the name, and the prefixes of their paths. A name in lower
/// case is that of a crate, and counts only where it is used as one.
const BANNED: &[(&str, &[&str])] = &[
    ("openraft", &["src/consensus"]),
    ("sled", &["src/storage/engine"]),
    // The tests of the client use a server with scripted responses.
    ("axum", &["src/http", "src/etcd/", "src/peer", "src/app", "src/client/tests.rs"]),
    // The clients of the cluster and of object stores interpret status codes.
    (
        "StatusCode",
        &["src/http", "src/etcd/", "src/peer", "src/app", "src/client", "src/backup/http"],
    ),
];

/// Words that are forbidden in some layers and allowed elsewhere.
const BANNED_FROM: &[(&str, &[&str])] = &[
    ("HashMap", &["model", "placement", "types"]),
    ("HashSet", &["model", "placement", "types"]),
    ("tetrarch_model", &["client"]),
    ("tetrarch_placement", &["client"]),
    ("tetrarch_cli", &["app"]),
    ("serde_json", &["model", "placement", "storage", "peer", "consensus"]),
];

/// Names that say nothing about the item.
const EMPTY_WORDS: &[&str] =
    &["manager", "managers", "util", "utils", "helper", "helpers", "common", "commons"];

/// Words that no name may contain, each with the standard term: metaphors, and former names of types.
const RETIRED_WORDS: &[(&str, &str)] = &[
    ("charter", "bootstrap record"),
    ("door", "peer verifier"),
    ("draft", "batch"),
    ("ground", "context"),
    ("lanes", "connections"),
    ("manner", "behaviour"),
    ("room", "space, capacity or write stall"),
    ("scene", "view"),
    ("shop", "runner"),
    ("tally", "stats"),
    ("wish", "request"),
];

/// Former names whose words have other, valid meanings, each with the current name.
const RETIRED_NAMES: &[(&str, &str)] = &[
    ("LeaseMarks", "LeaseCheckpoints"),
    ("Patience", "RetryBudget"),
    ("SharedPlaces", "SharedPermits"),
    ("may_pass", "is_retryable"),
];

/// The folders of `src/http`, from the top. None imports from one above it.
const HTTP_FOLDERS: &[&str] = &["connection", "handlers", "request"];

/// The maximum length of the name of a test. About 50 characters say the subject and what it does.
const TEST_NAME_MAX: usize = 70;

/// The keywords that precede the name of a declared item.
const DECLARING: &[&str] = &["mod", "struct", "enum", "trait", "type", "union"];

type Rule = fn(&str, &str) -> Vec<String>;

const RULES: &[Rule] = &[
    opens_with_a_header,
    is_not_too_long,
    keeps_words_in_their_packages,
    http_imports_go_down,
    names_say_something,
    names_have_no_retired_word,
    test_names_are_short,
    parameters_are_not_tuples,
    no_test_is_skipped_in_silence,
    mentions_no_outside_place,
    whole_files_have_a_limit,
];

// --- the rules ------------------------------------------------------------------------------

fn opens_with_a_header(path: &str, text: &str) -> Vec<String> {
    if is_rust(path) && !text.starts_with("//!") {
        return vec!["does not open with a //! header".to_owned()];
    }
    Vec::new()
}

fn is_not_too_long(path: &str, text: &str) -> Vec<String> {
    let lines = text.lines().count();
    let is_client = Path::new(path).extension().is_some_and(|it| it == "py" || it == "ts")
        && path.starts_with("src/clients/");
    if (is_rust(path) || is_client) && lines > LINES_MAX {
        return vec![format!("has {lines} lines, more than {LINES_MAX}: split it by topic")];
    }
    Vec::new()
}

fn keeps_words_in_their_packages(path: &str, text: &str) -> Vec<String> {
    let Some(layer) = layer_of(path) else { return Vec::new() };
    let code = code_of(text);
    let everywhere = BANNED
        .iter()
        .filter(|(_, homes)| !homes.iter().any(|home| path.starts_with(home)))
        .map(|(word, _)| word);
    let here =
        BANNED_FROM.iter().filter(|(_, layers)| layers.contains(&layer)).map(|(word, _)| word);
    everywhere
        .chain(here)
        .filter(|word| uses(&code, word))
        .map(|word| format!("`{word}` does not belong into layer {layer}"))
        .collect()
}

fn http_imports_go_down(path: &str, text: &str) -> Vec<String> {
    let is_inside = |folder: &&str| path.starts_with(&format!("src/http/{folder}/"));
    let own = HTTP_FOLDERS.iter().position(is_inside).filter(|_| !path.ends_with("/tests.rs"));
    let code = code_of(text);
    let is_used = |folder: &&&str| {
        ["crate::", "crate::{", "super::super::"]
            .iter()
            .any(|root| uses(&code, &format!("{root}{folder}")))
    };
    let above = HTTP_FOLDERS.iter().take(own.unwrap_or(0));
    above
        .filter(is_used)
        .map(|folder| format!("imports from {folder}, which is above it"))
        .collect()
}

fn names_say_something(path: &str, text: &str) -> Vec<String> {
    if !is_rust(path) {
        return Vec::new();
    }
    let in_path = path.trim_end_matches(".rs").split('/').map(str::to_owned);
    let code = code_of(text);
    let words: Vec<&str> = code.split(|c: char| !is_name(c)).filter(|w| !w.is_empty()).collect();
    let declared = words
        .iter()
        .zip(words.iter().skip(1))
        .filter(|(what, _)| DECLARING.contains(what))
        .map(|(_, name)| (*name).to_owned());
    in_path
        .chain(declared)
        .filter(|name| words_of(name).iter().any(|word| EMPTY_WORDS.contains(&word.as_str())))
        .map(|name| format!("the name {name} says nothing about what it names"))
        .collect()
}

fn names_have_no_retired_word(path: &str, text: &str) -> Vec<String> {
    if !is_rust(path) {
        return Vec::new();
    }
    let code = code_of(text);
    let names: BTreeSet<&str> = code.split(|c: char| !is_name(c)).collect();
    let violation = |name: &str| {
        let is_constant = !name.contains(char::is_lowercase);
        let words = if is_constant { words_of(&name.to_lowercase()) } else { words_of(name) };
        let is_used = |retired: &str| words.iter().any(|word| word == retired);
        let (word, standard) = RETIRED_WORDS
            .iter()
            .find(|(word, _)| is_used(word))
            .or_else(|| RETIRED_NAMES.iter().find(|(old, _)| *old == name))?;
        Some(format!("the name {name} has the retired word \"{word}\": say \"{standard}\""))
    };
    names.into_iter().filter_map(violation).collect()
}

fn test_names_are_short(path: &str, text: &str) -> Vec<String> {
    if !is_rust(path) {
        return Vec::new();
    }
    let code = code_of(text);
    let after_attributes = code.split("#[test]").skip(1).chain(code.split("#[tokio::test").skip(1));
    after_attributes
        .filter_map(|rest| rest.split_once("fn ")?.1.split(|c: char| !is_name(c)).next())
        .filter(|name| name.len() > TEST_NAME_MAX)
        .map(|name| format!("the name of the test {name} has over {TEST_NAME_MAX} characters"))
        .collect()
}

fn parameters_are_not_tuples(path: &str, text: &str) -> Vec<String> {
    if !is_rust(path) {
        return Vec::new();
    }
    let code: String = code_of(text).split_whitespace().collect::<Vec<_>>().join(" ");
    // A signature ends before its body; in it, only the pattern of a tuple is followed by a colon.
    let signatures = code.split("fn ").skip(1).filter_map(|rest| rest.split(['{', ';']).next());
    signatures
        .filter(|signature| {
            signature.match_indices("): ").any(|(end, _)| is_tuple_pattern(&signature[..end]))
        })
        .filter_map(|signature| signature.split(|c: char| !is_name(c)).next())
        .map(|name| format!("{name} takes a tuple apart: give it parameters or a struct"))
        .collect()
}

/// Returns whether the last parenthesis that is open in this text begins a tuple of more than two
/// values, and not the fields of a type such as `Path(key)`. A pair such as `(from, to)` is one value.
fn is_tuple_pattern(text: &str) -> bool {
    let mut depth = 0;
    let open = text.rfind(|c| {
        depth += i32::from(c == ')') - i32::from(c == '(');
        depth < 0
    });
    open.is_some_and(|open| {
        !text[..open].ends_with(is_name) && text[open..].matches(',').count() > 1
    })
}

fn no_test_is_skipped_in_silence(path: &str, text: &str) -> Vec<String> {
    // In parts, since this file is checked too.
    let skips = |line: &&str| line.contains(concat!("print", "ln!(")) && line.contains("skipped");
    let lines = text.lines().filter(|_| is_rust(path)).filter(skips);
    lines
        .map(|_| "cargo hides that a test skips: call tetrarch_testkit::prerequisite".into())
        .collect()
}

fn mentions_no_outside_place(_path: &str, text: &str) -> Vec<String> {
    // In parts, since this file is checked too.
    [concat!("..", "/shared"), concat!(".", "library"), concat!("/work", "/")]
        .iter()
        .filter(|place| text.contains(*place))
        .map(|place| format!("mentions {place}, which nobody else has"))
        .collect()
}

/// Clippy could ban these functions only together with their use in tests.
fn whole_files_have_a_limit(path: &str, text: &str) -> Vec<String> {
    let is_test = path.split(['/', '.']).any(|part| part.ends_with("tests") || part == "testing");
    // The first has the limits, and the second reads only the start of a file.
    let is_exempt = ["src/runtime/whole_file.rs", "src/runtime/own_files.rs"].contains(&path);
    if layer_of(path).is_none() || is_test || is_exempt {
        return Vec::new();
    }
    let code = code_of(text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default());
    ["fs::read(", "fs::read)", "read_to_string(", "read_to_string)", "read_to_end("]
        .iter()
        .filter(|call| code.contains(*call))
        .map(|call| format!("`{call}` reads without a limit: use runtime::whole_file"))
        .collect()
}

// --- reading text ---------------------------------------------------------------------------

fn is_rust(path: &str) -> bool {
    Path::new(path).extension().is_some_and(|extension| extension == "rs")
}

/// Returns the layer of a file under `src/`: `src/model/row.rs` and `src/model.rs` both belong to
/// `model`.
fn layer_of(path: &str) -> Option<&str> {
    let inside = path.strip_prefix("src/")?;
    let first = inside.split('/').next()?;
    is_rust(path).then(|| first.trim_end_matches(".rs"))
}

/// Returns the text without comments and without string literals of one line.
fn code_of(text: &str) -> String {
    text.lines().map(code_of_line).collect::<Vec<_>>().join("\n")
}

fn code_of_line(line: &str) -> String {
    if !line.contains('"') && !line.contains('/') {
        return line.to_owned();
    }
    let mut code = String::new();
    let mut chars = line.chars().peekable();
    let mut in_string = false;
    while let Some(c) = chars.next() {
        match c {
            '\\' if in_string => drop(chars.next()),
            // The character literal of a quote begins no string.
            '"' if !in_string && code.ends_with('\'') => code.push(c),
            '"' => {
                in_string = !in_string;
                code.push(c);
            }
            '/' if !in_string && chars.peek() == Some(&'/') => break,
            _ if in_string => {}
            _ => code.push(c),
        }
    }
    code
}

fn is_name(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Returns whether a name occurs as a whole word; the name of a crate only before `::`, or where it
/// is imported.
fn uses(code: &str, name: &str) -> bool {
    let is_crate = name.starts_with(char::is_lowercase);
    code.match_indices(name).any(|(at, _)| {
        let (before, after) = (&code[..at], &code[at + name.len()..]);
        let whole = !before.ends_with(is_name) && !after.starts_with(is_name);
        let imported = before.ends_with("use ") || before.ends_with("crate ");
        whole && (!is_crate || imported || after.starts_with("::"))
    })
}

/// Splits `RowHelper` and `row_helper` into `row` and `helper`.
fn words_of(name: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    for c in name.chars() {
        if c == '_' || c.is_uppercase() {
            words.push(String::new());
        }
        if c != '_' {
            words.last_mut().expect("there is always a last word").extend(c.to_lowercase());
        }
    }
    words
}

// --- the repository ------------------------------------------------------------------------------

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Returns every text file of the repository, by its path from the root.
fn files() -> Vec<(String, String)> {
    let mut files = Vec::new();
    let mut open: Vec<PathBuf> =
        ["src", "tests", "docs", "jepsen", ".ci"].iter().map(|dir| root().join(dir)).collect();
    open.extend(
        ["README.md", "CONTRIBUTING.md", "Cargo.toml"].iter().map(|file| root().join(file)),
    );
    while let Some(path) = open.pop() {
        if GENERATED.iter().any(|name| path.ends_with(name)) {
            continue;
        }
        if path.is_dir() {
            let listed = fs::read_dir(&path).expect("a directory of the repository can be listed");
            open.extend(listed.map(|entry| entry.expect("and so can its entries").path()));
        } else if let Ok(text) = fs::read_to_string(&path) {
            let name = path.strip_prefix(root()).expect("it was found under the root");
            files.push((name.display().to_string(), text));
        }
    }
    files.sort();
    files
}

#[test]
fn the_repository_is_tidy() {
    let files = files();
    assert!(files.iter().any(|(path, _)| path == "src/lib.rs"), "the walk finds the sources");
    let violations: Vec<String> = files
        .iter()
        .flat_map(|(path, text)| {
            RULES
                .iter()
                .flat_map(|rule| rule(path, text))
                .map(move |what| format!("{path}: {what}"))
        })
        .collect();
    assert!(violations.is_empty(), "{} violations:\n{}", violations.len(), violations.join("\n"));
}

#[path = "tidy/borders.rs"]
mod borders;
#[path = "tidy/links.rs"]
mod links;
#[path = "tidy/manual.rs"]
mod manual;
#[path = "tidy/planted.rs"]
mod planted;

#[test]
fn the_tests_of_the_guarantees_exist() {
    let files = files();
    let (_, page) = files.iter().find(|(path, _)| path == "docs/internals/testing.md").unwrap();
    let (_, section) = page.split_once("# Tests of the guarantees").unwrap();
    let rows = section
        .lines()
        .take_while(|line| !line.starts_with("## "))
        .filter(|line| line.starts_with('|'));
    let names: Vec<&str> = rows.flat_map(|row| row.split('`').skip(1).step_by(2)).collect();
    assert!(!names.is_empty());
    for name in names {
        let declared = format!("fn {name}()");
        assert!(files.iter().any(|(_, text)| text.contains(&declared)), "no test is called {name}");
    }
}

#[test]
fn clients_agree_on_the_stored_refusals() {
    let read = |path: &str| fs::read_to_string(root().join(path)).unwrap();
    let codes = |path: &str, declaration: &str| -> Vec<String> {
        let text = read(path);
        let lines = text.lines().skip_while(|line| !line.contains(declaration)).skip(1);
        let list: String = lines.take_while(|line| line.starts_with(' ')).collect();
        list.split('"').skip(1).step_by(2).map(str::to_owned).collect()
    };
    let rust = codes("src/client/error.rs", "const STORED_REFUSALS");
    assert!(!rust.is_empty());
    assert_eq!(codes("src/clients/python/tetrarch/_errors.py", "STORED_REFUSALS ="), rust);
    assert_eq!(codes("src/clients/typescript/src/errors.ts", "STORED_REFUSALS ="), rust);
    let declared = read("src/service/error/code.rs");
    for code in rust {
        assert!(declared.contains(&format!("\"{code}\", 4")), "{code} is no code of a 4xx");
    }
}
