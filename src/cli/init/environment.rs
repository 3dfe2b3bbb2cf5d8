//! Files of environment variables, in a form that a shell and systemd's `EnvironmentFile` read alike.

use std::path::Path;

use super::files;
use crate::CommandError;

/// Returns a text in double quotes, in which both readers know the same escapes.
pub(super) fn quoted(text: &str) -> String {
    let escape = |c: char| "\\\"$`".contains(c).then_some('\\').into_iter().chain([c]);
    format!("\"{}\"", text.chars().flat_map(escape).collect::<String>())
}

/// Reads `NAME=VALUE` lines, and returns them quoted.
pub(super) fn read(path: &Path) -> Result<String, CommandError> {
    // The message has no part of the line, which may be a secret.
    normalize(&files::read(path)?).map_err(|line| {
        CommandError::usage(format!(
            "line {line} of {} is not NAME=VALUE: write one variable on each line, without a comment \
             after it, and quote a value that has spaces",
            path.display()
        ))
    })
}

/// Values are taken literally, without the quotes around them. The error is the number of a line.
pub(super) fn normalize(text: &str) -> Result<String, usize> {
    let text = text.replace("\r\n", "\n");
    let lines = (1..).zip(text.split(['\n', '\r']).map(str::trim));
    let lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    lines.map(|(number, line)| assignment(line).ok_or(number)).collect()
}

fn assignment(line: &str) -> Option<String> {
    let (name, value) = line.trim_prefix("export ").split_once('=')?;
    let (name, value) = (name.trim(), value.trim());
    let is_name = name.starts_with(|c: char| !c.is_ascii_digit())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    let value = match value.chars().next() {
        Some(quote @ ('"' | '\'')) => {
            value.strip_circumfix(quote, quote).filter(|inner| !inner.contains(quote))?
        }
        _ if value.contains(char::is_whitespace) => return None,
        _ => value,
    };
    (is_name && !value.contains(char::is_control)).then(|| format!("{name}={}\n", quoted(value)))
}
