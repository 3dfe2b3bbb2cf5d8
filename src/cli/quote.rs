//! Quoting of keys, values and paths for the terminal, on one line.
//!
//! Promises: a key or value without control characters is unchanged. Anything else is quoted as `$'…'`, in
//! which bash, zsh and ksh accept any byte but NUL. A key with NUL, which no argument can hold, is
//! written for the flag `--key-hex`. No two keys have the same output.

use std::fmt::{Display, Write};

use data_encoding::HEXLOWER;

use tetrarch_runtime::text::is_unseen;

/// Formats a key as an argument for a command.
pub(super) fn key(bytes: &[u8]) -> String {
    if bytes.contains(&0) || bytes.starts_with(HEX.as_bytes()) {
        return format!("{HEX}{}", HEXLOWER.encode(bytes));
    }
    quoted(bytes, is_unseen)
}

/// Formats a value. Its tabs stay, since only the first tab on a line ends the key.
pub(super) fn value(bytes: &[u8]) -> String {
    quoted(bytes, |c| is_unseen(c) && c != '\t')
}

/// Formats a path or a location as one argument of a command that the user pastes into a shell.
pub(super) fn argument(path: impl Display) -> String {
    let text = path.to_string();
    shlex::Quoter::new().allow_nul(true).quote(&text).expect("every byte is allowed").into_owned()
}

const HEX: &str = "--key-hex ";

fn quoted(bytes: &[u8], is_escaped: impl Fn(char) -> bool) -> String {
    if let Ok(text) = std::str::from_utf8(bytes)
        && !text.starts_with("$'")
        && !text.contains(&is_escaped)
    {
        return text.to_owned();
    }
    let mut text = "$'".to_owned();
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\n' => text.push_str("\\n"),
                '\r' => text.push_str("\\r"),
                '\t' if is_escaped(c) => text.push_str("\\t"),
                '\\' | '\'' => text.extend(['\\', c]),
                _ if is_escaped(c) => octal(&mut text, c.encode_utf8(&mut [0; 4]).as_bytes()),
                _ => text.push(c),
            }
        }
        octal(&mut text, chunk.invalid());
    }
    text.push('\'');
    text
}

/// Formats bytes as three octal digits each: of hexadecimal digits some shells read more than two.
fn octal(text: &mut String, bytes: &[u8]) {
    for byte in bytes {
        write!(text, "\\{byte:03o}").expect("memory takes all");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn invisible_characters_are_escaped() {
        for (bytes, shown) in [
            (&b"users/ada"[..], "users/ada"),
            (b"a'b \\n", "a'b \\n"),
            (b"a\x7fb", "$'a\\177b'"),
            (b"it's\r", "$'it\\'s\\r'"),
            (b"a\tb\n", "$'a\\tb\\n'"),
            ("\u{feff}é".as_bytes(), "$'\\357\\273\\277é'"),
            (b"caf\xe9", "$'caf\\351'"),
            (b"$'a'", "$'$\\'a\\''"),
            (b"\x00\x01", "--key-hex 0001"),
        ] {
            assert_eq!(key(bytes), shown);
        }
        assert_eq!(value(b"a\tb"), "a\tb");
        assert_eq!(value(b"{\n}"), "$'{\\n}'");
    }

    #[test]
    fn a_path_is_one_argument_for_a_shell() {
        for path in ["/home/a/dev-data/ca.pem", "/tmp/my data/it's $HOME/ca.pem", "/tmp/a;b*"] {
            let script = format!("printf %s {}", argument(path));
            let output = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
            assert_eq!(String::from_utf8_lossy(&output.stdout), path);
        }
    }

    proptest! {
        #[test]
        fn a_shell_reads_a_key_back(bytes in prop::collection::vec(1_u8.., 1..40)) {
            let shown = key(&bytes);
            prop_assert!(!shown.contains(|c: char| c.is_control()));
            if shown.starts_with("$'") {
                let script = format!("printf %s {shown}");
                let printed = std::process::Command::new("bash")
                    .env("LC_ALL", "C.UTF-8").args(["-c", &script]).output().unwrap();
                prop_assert_eq!(printed.stdout, bytes);
            } else {
                prop_assert_eq!(shown.as_bytes(), bytes);
            }
        }
    }
}
