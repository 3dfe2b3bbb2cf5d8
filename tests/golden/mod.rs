//! Golden traces of the pure packages: scripts of commands with their expected output.
//!
//! Why it exists: a trace shows, in one place and readable without Rust, the effect of a sequence
//! of commands, and any change of behaviour appears as a diff of it. Every file under `model/` and
//! `placement/` beside this one is run. After an intended change, `UPDATE_GOLDENFILES=1 cargo test
//! --test sim golden::` writes the traces again: read the diff.
//!
//! Some scripts are also run with the commands of release 0.1.0, whose logs are still replayed. Those
//! runs never write a trace. If today's trace of such a script must change, first copy the script to
//! `legacy/`, and replay the copy.

mod model;
mod patches;
mod placement;

use std::error::Error;
use std::path::{Path, PathBuf};

use goldenscript::ArgumentConsumer;

type ScriptError = Box<dyn Error>;

/// Runs every script of a directory with a new runner. The diff names those that differ.
fn run_all<R: goldenscript::Runner>(directory: &str, runner: impl Fn() -> R) {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(directory);
    let mut scripts: Vec<PathBuf> = std::fs::read_dir(&directory)
        .expect("the directory of scripts is part of the repository")
        .map(|entry| entry.expect("a listed script can be looked at").path())
        .filter(|path| path.extension().is_none_or(|extension| extension != "new"))
        .collect();
    scripts.sort();
    assert!(!scripts.is_empty(), "no scripts in {}", directory.display());
    for script in scripts {
        if let Err(error) = goldenscript::run(&mut runner(), &script) {
            panic!("{}: {error}", script.display());
        }
    }
}

/// Checks that a runner gives the trace that a script has.
fn check_replay(script: &str, mut runner: impl goldenscript::Runner) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(script);
    let expected = std::fs::read_to_string(path).expect("the script is part of the repository");
    let replayed = goldenscript::generate(&mut runner, &expected)
        .unwrap_or_else(|error| panic!("{script}: {error}"));
    assert!(replayed == expected, "the replay of {script} gives another trace:\n{replayed}");
}

/// Returns the value of `key=` in a command.
fn named<T>(args: &mut ArgumentConsumer<'_>, key: &str) -> Result<T, ScriptError>
where
    T: std::str::FromStr<Err: std::fmt::Display>,
{
    optional(args, key)?.ok_or_else(|| format!("{key}= is missing").into())
}

/// Returns the value of `key=`, if a command has it.
fn optional<T>(args: &mut ArgumentConsumer<'_>, key: &str) -> Result<Option<T>, ScriptError>
where
    T: std::str::FromStr<Err: std::fmt::Display>,
{
    args.take_key(key).map(parse).transpose()
}

/// Returns the next argument without a key.
fn next<T>(args: &mut ArgumentConsumer<'_>, what: &str) -> Result<T, ScriptError>
where
    T: std::str::FromStr<Err: std::fmt::Display>,
{
    parse(args.next_pos().ok_or_else(|| format!("{what} is missing"))?)
}

/// Returns the remaining arguments without a key.
fn positionals<'a>(args: &mut ArgumentConsumer<'a>) -> impl Iterator<Item = &'a str> {
    std::iter::from_fn(|| args.next_pos())
}

fn parse<T>(text: &str) -> Result<T, ScriptError>
where
    T: std::str::FromStr<Err: std::fmt::Display>,
{
    text.parse().map_err(|error| format!("invalid argument '{text}': {error}").into())
}

#[test]
fn model_scripts_match_their_output() {
    run_all("model", model::GroupRunner::default);
}

#[test]
fn placement_scripts_match_their_output() {
    run_all("placement", placement::CatalogRunner::default);
}

#[test]
fn requests_of_version_1_are_replayed_as_they_were_applied() {
    for script in ["model/conditions", "model/leases", "model/own", "model/refuse", "model/write"] {
        check_replay(script, model::GroupRunner::in_version_1());
    }
}

#[test]
fn catalogs_of_format_1_are_replayed_as_they_were_applied() {
    for script in [
        "placement/five",
        "placement/found",
        "placement/refuse",
        "legacy/namespaces",
        "legacy/replace",
        "legacy/replace_lost",
    ] {
        check_replay(script, placement::CatalogRunner::in_format_1());
    }
}
