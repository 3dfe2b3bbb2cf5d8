//! The binary, the command line and the log of a server under test.

use std::env;
use std::ffi::OsStr;
use std::fs::OpenOptions;
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Returns the absolute path of the server that `TETRARCH_BINARY` names.
pub fn given_binary() -> Option<PathBuf> {
    let given = env::var_os("TETRARCH_BINARY").filter(|given| !given.is_empty())?;
    Some(std::path::absolute(given).expect("the current directory exists"))
}

/// Returns `target/PROFILE`, where Cargo puts the programs that it has built with the running test.
pub fn profile_directory() -> PathBuf {
    // The test is `target/PROFILE/build/PACKAGE/HASH/out/NAME-HASH`.
    let test = env::current_exe().expect("the test has a path");
    let build = test.ancestors().find(|directory| directory.ends_with("build"));
    build.and_then(|build| build.parent()).expect("Cargo has built the test").to_owned()
}

/// Returns a command without the settings of the user who runs the tests.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in env::vars_os() {
        if name.to_string_lossy().starts_with("TETRARCH_") {
            command.env_remove(name);
        }
    }
    command
}

/// Adds the subcommand `serve` with the flags that every node has.
pub fn add_serve(command: &mut Command, id: u64, listen: &str, data_dir: &Path) {
    command.args(["serve", "--node", &id.to_string(), "--listen", listen]);
    command.arg("--data-dir").arg(data_dir);
    // A new cluster starts at once. Older releases would refuse a flag.
    command.env("TETRARCH_FOUNDING_WAIT", "0s");
}

/// Makes a command append its output to a log; returns the offset at which the output begins.
pub fn log_to(command: &mut Command, log: &Path) -> io::Result<u64> {
    let log = OpenOptions::new().create(true).append(true).open(log)?;
    let offset = log.metadata()?.len();
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    Ok(offset)
}

/// Returns at most the last `bytes_max` bytes of a log after an offset; nothing if it is unreadable.
pub fn read_log(log: &Path, offset: u64, bytes_max: u64) -> String {
    let read = || -> io::Result<Vec<u8>> {
        let mut file = OpenOptions::new().read(true).open(log)?;
        let end = file.metadata()?.len();
        file.seek(SeekFrom::Start(offset.max(end.saturating_sub(bytes_max))))?;
        let mut bytes = Vec::new();
        file.take(bytes_max).read_to_end(&mut bytes)?;
        Ok(bytes)
    };
    String::from_utf8_lossy(&read().unwrap_or_default()).into_owned()
}

/// Returns the last lines of a text.
pub fn last_lines(text: &str, count: usize) -> String {
    let lines: Vec<&str> = text.lines().collect();
    lines.get(lines.len().saturating_sub(count)..).unwrap_or_default().join("\n")
}
