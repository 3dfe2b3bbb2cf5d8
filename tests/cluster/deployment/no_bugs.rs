//! The ordinary binary has none of the planted bugs of the harness's self-test.
//!
//! This test ignores `TETRARCH_BINARY`: it knows the features only of the binary that Cargo built.

use crate::support::command::tool;

/// Texts that only a binary with the feature `planted-bugs` contains.
const TRACES: [&str; 4] =
    ["TETRARCH_PLANTED_BUG", "PLANTED BUGS", "lose-last-of-group-commit", "swapped-answers"];

#[test]
fn default_binary_has_no_planted_bugs() {
    // grep searches much faster than unoptimized code.
    let contains = |text| tool("grep", &["-qaF", text, env!("CARGO_BIN_EXE_tetrarch")]).is_ok();
    assert!(contains("/openapi.json"), "the search finds a text");
    for trace in TRACES {
        assert_eq!(contains(trace), cfg!(feature = "planted-bugs"), "{trace} in the binary");
    }
}
