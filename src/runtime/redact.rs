//! Redacts secrets in messages: errors of the command line and the client, and log lines.
//!
//! Promises: [`redacted`] replaces the credentials of every URL, every generated token, and the value of every setting
//! or parameter whose name says that it is secret. A JSON document stays valid. A secret without any of these signs is
//! not recognized.

use std::borrow::Cow;
use std::ops::Range;
use std::path::{Path, PathBuf};

use crate::secret::TOKEN_PREFIX;

/// What a message has in place of a secret.
const MASK: &str = "***";

/// The ends of the names whose values are secret. Azure calls the signature in a URL `sig`.
const SECRET_NAMES: [&str; 7] =
    ["token", "secret", "password", "sig", "signature", "token_sha256", "secret_access_key"];

/// The shortest value of such a name that is redacted, in bytes.
const VALUE_BYTES_MIN: usize = 8;

/// The fewest digits of a generated token that are redacted. A token may have lost its end when it was pasted.
const TOKEN_DIGITS_MIN: usize = 16;

/// How far from an `@` or `=` the rest of a URL or name is looked for, in bytes.
const CONTEXT_BYTES_MAX: usize = 1024;

/// The shortest name of a missing file that may be a token, in bytes.
const FILE_TOKEN_BYTES_MIN: usize = 32;

/// The longest backup location that the cluster stores and shows, in bytes.
const LOCATION_BYTES_MAX: usize = 256;

/// Returns a message without its secrets.
pub fn redacted(message: &str) -> Cow<'_, str> {
    let mut secrets: Vec<Range<usize>> = Vec::new();
    secrets.extend(message.match_indices('@').filter_map(|(at, _)| credentials(message, at)));
    let mut value_end = 0;
    for (at, _) in message.match_indices('=') {
        if at >= value_end
            && let Some(value) = secret_value(message, at)
        {
            value_end = value.end;
            secrets.push(value);
        }
    }
    secrets.extend(message.match_indices(TOKEN_PREFIX).filter_map(|(at, _)| token(message, at)));
    if secrets.is_empty() {
        return Cow::Borrowed(message);
    }
    secrets.sort_by_key(|secret| secret.start);
    let mut shown = String::with_capacity(message.len());
    let mut done = 0;
    for secret in secrets {
        if let Some(before) = message.get(done..secret.start) {
            shown.push_str(before);
            shown.push_str(MASK);
        }
        done = done.max(secret.end);
    }
    shown.push_str(message.get(done..).unwrap_or_default());
    Cow::Owned(shown)
}

/// Returns the path of a secret's file as a message may show it. The user may have given the secret in place of the
/// path, so the part that does not exist is redacted if it looks like a secret.
pub fn redacted_path(path: &Path) -> PathBuf {
    let existing = path.ancestors().find(|ancestor| ancestor.exists()).unwrap_or(Path::new(""));
    let missing = path.strip_prefix(existing).unwrap_or(path).to_string_lossy();
    let is_name = missing.contains(['.', ' '])
        || ["token", "secret", "password"].iter().any(|word| missing.contains(word));
    if missing.len() < FILE_TOKEN_BYTES_MIN || is_name {
        return path.to_owned();
    }
    existing.join(MASK)
}

/// Returns a backup location as the cluster may store and show it: without credentials, a query, a fragment and control
/// characters.
pub fn public_location(address: &str) -> String {
    let (scheme, rest) = address.split_at(address.find("://").map_or(0, |at| at + "://".len()));
    let before_host = rest.rsplit_once('@').map(|(before, _)| before);
    let begin = before_host.filter(|text| are_credentials(text)).map_or(0, |text| text.len() + 1);
    let kept = rest.get(begin..rest.find(['?', '#']).unwrap_or(rest.len())).unwrap_or_default();
    let scheme = if scheme.contains(['?', '#', '@']) { "" } else { scheme };
    let mut text: String = scheme.chars().chain(kept.chars()).filter(|c| !c.is_control()).collect();
    text.truncate(text.floor_char_boundary(LOCATION_BYTES_MAX));
    text
}

/// Returns whether the text between `://` and an `@` is a user or a password, which may contain `/`. Otherwise it is a
/// host and a path, which may contain `@`.
fn are_credentials(text: &str) -> bool {
    let Some((authority, _path)) = text.split_once('/') else { return true };
    let has_port = authority.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    authority.contains(':') && !has_port && !authority.ends_with(']')
}

fn ends_word(character: char) -> bool {
    character.is_whitespace() || character == '"'
}

fn context_before(message: &str, at: usize) -> &str {
    let start = message.ceil_char_boundary(at.saturating_sub(CONTEXT_BYTES_MAX));
    message.get(start..at).unwrap_or_default()
}

/// Finds the credentials before an `@`: all of them in a URL, and the password in `USER:PASSWORD@HOST:PORT`.
fn credentials(message: &str, at: usize) -> Option<Range<usize>> {
    let before = context_before(message, at);
    let after = message.get(at..message.floor_char_boundary(at + CONTEXT_BYTES_MAX))?;
    let word = before.rsplit(ends_word).next()?;
    if let Some((_scheme, rest)) = word.rsplit_once("://") {
        return are_credentials(rest).then(|| at - rest.len()..at);
    }
    // Without the port it is more likely a key such as `user:ann@example.com`.
    let (_host, port) = after.split(ends_word).next()?.rsplit_once(':')?;
    let (_user, password) = word.split_once(':')?;
    port.starts_with(|first: char| first.is_ascii_digit()).then(|| at - password.len()..at)
}

/// Finds the value after an `=`, if the name before it is that of a secret.
fn secret_value(message: &str, at: usize) -> Option<Range<usize>> {
    let before = context_before(message, at).trim_end_matches(' ');
    let name =
        before.rsplit(|c: char| !c.is_ascii_alphanumeric() && c != '-' && c != '_').next()?;
    let name = name.to_ascii_lowercase().replace('-', "_");
    if !SECRET_NAMES.iter().any(|secret| name.ends_with(secret)) {
        return None;
    }
    let mut rest = message.get(at + 1..)?;
    // In `token= next`, the value is empty.
    if context_before(message, at).ends_with(' ') {
        rest = rest.trim_start_matches(' ');
    }
    let rest =
        ["\\\"", "\"", "'"].iter().find_map(|quote| rest.strip_prefix(quote)).unwrap_or(rest);
    let value = rest.split(|c: char| ends_word(c) || "'&\\".contains(c)).next()?;
    let is_placeholder = value.starts_with(['$', '<', '(']);
    let is_fencing_token = value.trim_end_matches([',', '}', ')']).parse::<u64>().is_ok();
    let is_hash = name.ends_with("sha256")
        && value.len() == 64
        && value.bytes().all(|byte| byte.is_ascii_hexdigit());
    if value.len() < VALUE_BYTES_MIN || is_placeholder || is_fencing_token || is_hash {
        return None;
    }
    let start = message.len() - rest.len();
    Some(start..start + value.len())
}

/// Finds the digits of a generated token whose prefix begins here.
fn token(message: &str, at: usize) -> Option<Range<usize>> {
    let start = at + TOKEN_PREFIX.len();
    let digits = message.get(start..)?.bytes().take_while(u8::is_ascii_hexdigit).count();
    (digits >= TOKEN_DIGITS_MIN).then_some(start..start + digits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_redacted() {
        let token = crate::random_token().unwrap();
        for (message, shown) in [
            ("http://ann:pw@a:1 is down", "http://***@a:1 is down"),
            ("s3://key:se/c@r?et@bucket/x", "s3://***@bucket/x"),
            ("http://a:1,https://t@b:2,http://u:p@c", "http://a:1,https://***@b:2,http://***@c"),
            ("\"ann:pw@a:1\" is not an endpoint", "\"ann:***@a:1\" is not an endpoint"),
            ("az://box/x?sv=1&sig=abc%2Fdefgh&sp=r", "az://box/x?sv=1&sig=***&sp=r"),
            ("admin_token = \"my-own-words\" (file a)", "admin_token = \"***\" (file a)"),
            ("admin-token-sha256 = 'my-own-words'", "admin-token-sha256 = '***'"),
            ("TETRARCH_ADMIN_TOKEN=my-own-words is", "TETRARCH_ADMIN_TOKEN=*** is"),
            (r#"{"error":"token = \"my-own-words\""}"#, r#"{"error":"token = \"***\""}"#),
            (&format!("'{token}' is no file"), "'tetrarch_***' is no file"),
            (&format!("token={token} http://a:{token}@b"), "token=*** http://***@b"),
        ] {
            assert_eq!(redacted(message), shown);
        }
    }

    #[test]
    fn other_text_stays() {
        for message in [
            "http://a:7101/v1/ns/default/keys/ann@example.com",
            "http://[::1]/ann@example.com s3://bucket/@daily",
            "there is no key user:ann@example.com",
            "admin-token-file = \"/etc/tetrarch/admin.token\"",
            "token=1234567890123 token= following TETRARCH_TOKEN=$(cat admin.token)",
            "tetrarch_backup_age_seconds é=é é@é",
            &format!("admin_token_sha256 = \"{}\"", "5a".repeat(32)),
        ] {
            assert_eq!(redacted(message), message);
        }
    }

    #[test]
    fn secret_in_place_of_a_path_is_redacted() {
        let root = tempfile::tempdir().unwrap();
        let secret = "Zm9vYmFyYmF6cXV4/TIzNDU2Nzg5MGFiY2RlZg==";
        assert_eq!(redacted_path(Path::new(secret)), Path::new(MASK));
        assert_eq!(redacted_path(&root.path().join(secret)), root.path().join(MASK));
        let misspelt = root.path().join("a-long-directory-name/of-the-cluster/admin.tokn");
        assert_eq!(redacted_path(&misspelt), misspelt);
    }

    #[test]
    fn public_location_has_no_secret() {
        for (address, public) in [
            ("/mnt/@backups", "/mnt/@backups"),
            ("s3://bucket/orders", "s3://bucket/orders"),
            ("az://box/orders?sv=1&sig=secret", "az://box/orders"),
            ("s3://key:sec/ret@bucket/orders#secret", "s3://bucket/orders"),
            ("s3://key:sec?ret@bucket", "s3://"),
            ("az://box?user=a@secret", "az://"),
            ("/mnt/\u{1b}[2Jb\n", "/mnt/[2Jb"),
        ] {
            assert_eq!(public_location(address), public);
        }
        assert_eq!(public_location(&"ä".repeat(200)), "ä".repeat(128));
    }
}
