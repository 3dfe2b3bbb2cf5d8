//! The ordinary binary has none of the planted bugs of the harness's self-test.

/// Texts that only a binary with the feature `planted-bugs` contains.
const TRACES: [&str; 4] =
    ["TETRARCH_PLANTED_BUG", "PLANTED BUGS", "lose-last-of-group-commit", "swapped-answers"];

#[test]
fn default_binary_has_no_planted_bugs() {
    let binary = std::fs::read(env!("CARGO_BIN_EXE_tetrarch")).unwrap();
    for trace in TRACES {
        let found = binary.windows(trace.len()).any(|bytes| bytes == trace.as_bytes());
        assert_eq!(found, cfg!(feature = "planted-bugs"), "{trace} in the binary");
    }
}
