//! Runs programs of the system, and small C programs that are compiled on demand.
//!
//! Why C: an ioctl and a preloaded library need unsafe code, which is forbidden in the Rust code
//! here. Promises: errors say which program is missing or has failed, and how.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::{fs, io};

use crate::prerequisite;

/// The source of a C program.
#[derive(Clone, Copy, Debug)]
pub struct Source {
    /// The name of the compiled file.
    pub name: &'static str,
    /// The code.
    pub text: &'static str,
    /// Further flags of the compiler.
    pub flags: &'static [&'static str],
}

/// Runs a program until it ends; the error has its arguments and all its output.
pub fn tool(program: &str, args: &[&str]) -> Result<String, String> {
    let output = Command::new(program).args(args).output();
    checked_output(output).map_err(|error| format!("{program} {}: {error}", args.join(" ")))
}

/// Runs a program without blocking the thread; the error is one line, for reports.
pub async fn tool_async(program: &str, args: &[&str]) -> Result<String, String> {
    let output = tokio::process::Command::new(program).args(args).kill_on_drop(true).output().await;
    checked_output(output).map_err(|error| {
        format!("{program}: {}", error.lines().next().unwrap_or("failed without a message"))
    })
}

fn checked_output(output: io::Result<Output>) -> Result<String, String> {
    let Output { status, stdout, stderr } = output.map_err(|error| error.to_string())?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if status.success() { Ok(text(&stdout)) } else { Err(text(&stderr) + &text(&stdout)) }
}

/// Checks that a tool is on `PATH`; returns `None` if the test is left out.
pub fn require_tool(program: &str, debian_package: &str) -> Option<()> {
    let found = tool("sh", &["-c", "command -v \"$0\"", program]).map(drop);
    let advice = format!("it is not on PATH; Debian has it in the package {debian_package}");
    prerequisite(program, found.map_err(|_missing| advice))
}

/// Compiles a source into a directory and returns the path of the result.
pub async fn compiled(source: Source, dir: &Path) -> Result<PathBuf, String> {
    let dir = dir.join("shim");
    fs::create_dir_all(&dir).map_err(|error| format!("{}: {error}", dir.display()))?;
    let (text, made) = (dir.join(format!("{}.c", source.name)), dir.join(source.name));
    fs::write(&text, source.text).map_err(|error| format!("{}: {error}", text.display()))?;
    let (from, to) = (plain(&text)?, plain(&made)?);
    let words = [&["-O2", "-w", "-o", to, from], source.flags].concat();
    let compiled = tool_async("gcc", &words).await;
    compiled.map_err(|error| format!("no C compiler for {}: {error}", source.name))?;
    Ok(std::path::absolute(&made).unwrap_or(made))
}

/// Returns a path as an argument of a command line.
pub fn plain(path: &Path) -> Result<&str, String> {
    path.to_str().ok_or_else(|| format!("{} is not plain text", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn error_quotes_the_failed_tool() {
        let error = tool_async("ls", &["/no/such/place"]).await.unwrap_err();
        assert!(error.starts_with("ls: ") && error.contains("/no/such/place"), "{error}");
        assert!(tool_async("no-such-tool-at-all", &[]).await.is_err());
    }
}
