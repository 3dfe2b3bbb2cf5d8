//! Tests the rules: each must detect its planted violation, and accept valid text.

use super::*;

#[track_caller]
fn caught(rule: Rule, path: &str, text: &str, says: &str) {
    let found = rule(path, text);
    assert!(found.iter().any(|what| what.contains(says)), "{path}: {text:?}: {found:?}");
}

#[track_caller]
fn passes(rule: Rule, path: &str, text: &str) {
    assert_eq!(rule(path, text), [""; 0], "{path}: {text:?}");
}

#[test]
fn a_file_without_a_header_is_caught() {
    let rule = opens_with_a_header;
    caught(rule, "src/model/row.rs", "use x;\n//! late\n", "header");
    caught(rule, "tests/tidy.rs", "", "header");
    passes(rule, "src/model/row.rs", "//! Rows.\n");
    passes(rule, "docs/reference/glossary.md", "# Words\n");
}

#[test]
fn a_long_file_is_caught() {
    let rule = is_not_too_long;
    caught(rule, "src/model/row.rs", &"x\n".repeat(501), "501 lines");
    caught(rule, "src/clients/python/tetrarch/op.py", &"x\n".repeat(501), "501 lines");
    caught(rule, "src/clients/typescript/src/op.ts", &"x\n".repeat(501), "501 lines");
    passes(rule, "src/clients/typescript/package-lock.json", &"x\n".repeat(501));
    passes(rule, "src/model/row.rs", &"x\n".repeat(500));
    passes(rule, "docs/reference/benchmarks.md", &"x\n".repeat(501));
}

#[test]
fn a_word_outside_its_package_is_caught() {
    let rule = keeps_words_in_their_packages;
    for (path, text) in [
        ("src/service/mod.rs", "use openraft::Raft;"),
        ("src/storage/state.rs", "let tree: sled::Tree;"),
        ("src/storage/state.rs", "use sled;"),
        ("src/storage/state.rs", "use sled as tree;"),
        ("src/service/mod.rs", "use axum::Router;"),
        ("src/cli/mod.rs", "StatusCode::OK"),
        ("src/client/keys.rs", "use tetrarch_model::Row;"),
        ("src/app/node.rs", "tetrarch_cli::run()"),
        ("src/model/row.rs", "use std::collections::HashMap;"),
        ("src/placement/rebalance.rs", "use std::collections::{BTreeMap, HashSet};"),
        ("src/model/row.rs", "serde_json::to_vec(x)"),
        ("src/placement/rebalance.rs", "serde_json::to_vec(x)"),
        ("src/storage/log.rs", "serde_json::to_vec(x)"),
        ("src/peer/frame.rs", "serde_json::to_vec(x)"),
        ("src/consensus/raft/types.rs", "serde_json::to_vec(x)"),
    ] {
        caught(rule, path, text, "does not belong");
    }
    for (path, text) in [
        ("src/consensus/raft/types.rs", "use openraft::Raft;"),
        ("src/storage/engine/mod.rs", "sled::open(x)"),
        ("src/storage/engine.rs", "sled::open(x)"),
        ("src/http/mod.rs", "use axum::http::StatusCode;"),
        ("src/peer/accept.rs", "use axum::Router;"),
        ("src/app.rs", "use axum::Router;"),
        ("src/service/mod.rs", "use std::collections::HashMap;"),
        ("src/model/row.rs", "// unlike a HashMap"),
        ("src/storage/state.rs", "let name = \"sled\"; bobsled::go(self.sled); on_sled()"),
        ("src/app.rs", "filter(\"openraft=warn\")"),
        ("tests/cluster/main.rs", "serde_json::to_vec(x)"),
    ] {
        passes(rule, path, text);
    }
}

#[test]
fn an_upward_import_in_http_is_caught() {
    let rule = http_imports_go_down;
    caught(rule, "src/http/request/error.rs", "use crate::handlers::keys;", "above it");
    caught(rule, "src/http/handlers/txn.rs", "crate::connection::routes::TABLE", "above it");
    passes(
        rule,
        "src/http/handlers/txn.rs",
        "use crate::request::error; use crate::handlers::keys;",
    );
    passes(rule, "src/cli/kv.rs", "use crate::connection::Connection;");
}

#[test]
fn an_empty_word_in_a_name_is_caught() {
    let rule = names_say_something;
    for (path, text) in [
        ("src/model/utils.rs", ""),
        ("src/model/row_helper.rs", ""),
        ("src/common/mod.rs", ""),
        ("src/model/row.rs", "pub struct RowManager;"),
        ("src/model/row.rs", "mod helpers {"),
        ("src/model/row.rs", "pub(crate) enum Util {"),
        ("src/model/row.rs", "trait CommonRow<T> {"),
    ] {
        caught(rule, path, text, "says nothing");
    }
    for text in ["struct Utility;", "// a struct Manager", "use hyper_util::rt;", "fn uncommon()"] {
        passes(rule, "src/model/row.rs", text);
    }
}

#[test]
fn a_place_that_nobody_else_has_is_caught() {
    let rule = mentions_no_outside_place;
    for place in
        [concat!("see ../", "shared/x"), concat!("/x/.", "library"), concat!("/wo", "rk/m")]
    {
        caught(rule, "docs/a.md", place, "nobody else has");
        caught(rule, "src/lib.rs", &format!("// {place}"), "nobody else has");
    }
    passes(rule, "docs/a.md", "the library does the work; shared/x");
}

#[test]
fn a_retired_word_is_caught() {
    let rule = names_have_no_retired_word;
    for text in [
        "let door = 1;",
        "struct MomentWish;",
        "const LANES_MAX: u8",
        "x.the_draft()",
        "Patience::new()",
    ] {
        caught(rule, "src/model/row.rs", text, "retired word");
    }
    for text in
        ["let background = 1;", "// a draft", "name(\"door\")", "const PLANE: u8", "let patience"]
    {
        passes(rule, "src/model/row.rs", text);
    }
}

#[test]
fn a_long_test_name_is_caught() {
    let rule = test_names_are_short;
    let (longest, too_long) = ("a".repeat(TEST_NAME_MAX), "a".repeat(TEST_NAME_MAX + 1));
    for attribute in ["#[test]\n", "#[tokio::test(start_paused = true)]\n#[should_panic]\nasync "] {
        caught(rule, "src/lib.rs", &format!("{attribute}fn {too_long}() {{}}"), "characters");
        passes(rule, "src/lib.rs", &format!("{attribute}fn {longest}() {{}} fn {too_long}()"));
    }
}

#[test]
fn a_tuple_parameter_is_caught() {
    let rule = parameters_are_not_tuples;
    for text in ["fn f((a, b, c): (A, B, C)) {}", "fn f(\n    &self,\n    (a, (b, c)): Nested,\n);"]
    {
        caught(rule, "src/lib.rs", text, "f takes a tuple");
    }
    for text in
        ["fn f(Path((a, b, c)): P, (from, to): R) {}", "fn f(a: T) { let (b, c, d): T = a; }"]
    {
        passes(rule, "src/lib.rs", text);
    }
}

#[test]
fn a_silent_skip_is_caught() {
    let rule = no_test_is_skipped_in_silence;
    caught(rule, "tests/a.rs", concat!("return print", "ln!(\"skipped: no root\");"), "skips");
    passes(rule, "tests/a.rs", "let skipped = 1;");
}

#[test]
fn a_read_without_a_limit_is_caught() {
    let rule = whole_files_have_a_limit;
    for text in ["std::fs::read(path)", "fs::read_to_string(path)", "stdin().read_to_end(&mut all)"]
    {
        caught(rule, "src/cli/kv.rs", text, "without a limit");
        passes(rule, "src/cli/tests.rs", text);
        passes(rule, "src/cli/kv.rs", &format!("#[cfg(test)]\nmod tests {{ {text} }}"));
    }
    passes(rule, "src/cli/kv.rs", "whole_file::read(path, LIMIT); fs::read_dir(path)");
}
