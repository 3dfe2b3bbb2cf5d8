//! Makes the entropy of a run's process depend on the seed, if there is a C compiler.
//!
//! Why it exists: see `entropy.c`. Without it a run is seeded, but two runs of one seed differ
//! sooner or later. Promises: only a missing compiler is an error; any other failure panics.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use xxhash_rust::xxh3::xxh3_64;

const SOURCE: &str = include_str!("entropy.c");

/// Returns the library that must be preloaded, which the first process that needs it compiles.
///
/// # Errors
///
/// If there is no compiler.
pub fn library() -> Result<&'static Path, &'static str> {
    static LIBRARY: OnceLock<Option<PathBuf>> = OnceLock::new();
    LIBRARY.get_or_init(compile).as_deref().ok_or("`cc` is not installed")
}

fn compile() -> Option<PathBuf> {
    let program = std::env::current_exe().expect("this program has a path");
    let hash = xxh3_64(SOURCE.as_bytes());
    let library = program.with_file_name(format!("libtetrarch_entropy-{hash:016x}.so"));
    if library.exists() {
        return Some(library);
    }
    // Several processes may compile at once: each renames a complete file of its own.
    let compiled = program.with_file_name(format!("libtetrarch_entropy-{}.so", std::process::id()));
    let source = compiled.with_extension("c");
    std::fs::write(&source, SOURCE).expect("the directory of this program is writable");
    let output = Command::new("cc")
        .args(["-shared", "-fPIC", "-O1", "-o"])
        .args([&compiled, &source])
        .output();
    drop(std::fs::remove_file(&source));
    if output.as_ref().is_err_and(|error| error.kind() == ErrorKind::NotFound) {
        return None;
    }
    let output = output.expect("cc can be started");
    assert!(output.status.success(), "cc: {}", String::from_utf8_lossy(&output.stderr));
    std::fs::rename(&compiled, &library).expect("the library can be renamed");
    Some(library)
}
