//! The decoding of a settings file, in the encodings that editors write.
//!
//! Promises: UTF-8, and UTF-16 with a byte-order mark, are decoded with any line ends. Everything else is refused,
//! with the line and the cause.

use std::path::Path;

use super::{ConfigError, SettingError, SettingsFile, Source};
use tetrarch_runtime::text::{self, DecodeError};

const REMEDY: &str = "save the file as UTF-8";

impl SettingsFile {
    /// Decodes the bytes of a settings file.
    ///
    /// # Errors
    ///
    /// When the bytes are no text.
    pub fn decode(path: &Path, bytes: &[u8]) -> Result<Self, ConfigError> {
        match text::decode(bytes) {
            Ok(text) => Ok(Self { path: path.to_owned(), text: with_line_feeds(text) }),
            Err(DecodeError { line, cause }) => Err(ConfigError {
                problems: vec![SettingError {
                    setting: "config".to_owned(),
                    value: None,
                    source: Source::File(path.to_owned()),
                    problem: format!("line {line}: {cause}"),
                    remedy: REMEDY.to_owned(),
                }],
            }),
        }
    }

    /// Returns a warning for each setting that the file has in two spellings.
    pub fn warnings(&self) -> Vec<String> {
        let (mut keys, path) = (std::collections::BTreeMap::new(), self.path.display());
        let repeated = |key: String| {
            let other = keys.insert(super::declaration::name_of_key(&key), key.clone())?;
            Some(format!("{path} has both {other} and {key}, and only {key} counts: remove one"))
        };
        self.text
            .parse::<toml::Table>()
            .into_iter()
            .flatten()
            .map(|(key, _)| key)
            .filter_map(repeated)
            .collect()
    }
}

/// Replaces carriage returns by line feeds if the text has no line feeds. Some editors write such
/// text, and TOML accepts a carriage return only before a line feed.
fn with_line_feeds(text: String) -> String {
    if text.contains('\r') && !text.contains('\n') { text.replace('\r', "\n") } else { text }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::tests::resolved;

    const TEXT: &str =
        "# Grüße\ndata_dir = \"no-such-directory\"\nnode = 2\njoin = \"http://é:1\"\n";

    fn units(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn encodings_give_the_same_settings() {
        let expected = resolved(&[], Some(&read(TEXT.as_bytes()).unwrap())).unwrap();
        let with = |mark: &[u8], bytes: Vec<u8>| [mark, &bytes].concat();
        for (name, bytes) in [
            ("byte-order mark", with(b"\xEF\xBB\xBF", TEXT.into())),
            ("CRLF", TEXT.replace('\n', "\r\n").into()),
            ("CR", TEXT.replace('\n', "\r").into()),
            ("UTF-16, little-endian", with(b"\xFF\xFE", units(TEXT, u16::to_le_bytes))),
            ("UTF-16, big-endian", with(b"\xFE\xFF", units(TEXT, u16::to_be_bytes))),
            ("Windows", with(b"\xFF\xFE", units(&TEXT.replace('\n', "\r\n"), u16::to_le_bytes))),
        ] {
            let config = resolved(&[], Some(&read(&bytes).unwrap()));
            assert_eq!(config.as_ref().ok(), Some(&expected), "{name}: {config:?}");
        }
    }

    #[test]
    fn invalid_encoding_is_refused_with_line_and_cause() {
        let odd_length = [&b"\xFF\xFE"[..], &units("node = 1\n", u16::to_le_bytes), b"x"].concat();
        for (bytes, problem) in [
            (&b"node = 2\n# na\xEFve\n"[..], "line 2: the text is not valid UTF-8"),
            (b"node = 2\rnode\r# \xE9", "line 3"),
            (&odd_length, "line 2: the text is not valid UTF-16"),
            (&units(TEXT, u16::to_le_bytes), "UTF-16 without a byte-order mark"),
            (&units(TEXT, u16::to_be_bytes), "UTF-16 without a byte-order mark"),
            (b"\xFF\xFEa\0\n\0\x00\xD8b\0", "line 2: the text is not valid UTF-16"),
            (b"\xFF\xFE\0\0n\0\0\0", "UTF-32"),
        ] {
            let error = read(bytes).unwrap_err().to_string();
            assert!(error.contains(problem) && error.contains("save the file as UTF-8"), "{error}");
        }
        let error =
            resolved(&[], Some(&read(b"node = 2\njoin = \xE2\x80\x9Cx\xE2\x80\x9D\n").unwrap()));
        assert!(error.unwrap_err().to_string().contains("line 2"), "TOML's own errors have a line");
    }

    fn read(bytes: &[u8]) -> Result<SettingsFile, ConfigError> {
        SettingsFile::decode(Path::new("t.toml"), bytes)
    }

    proptest! {
        #[test]
        fn decoder_reads_any_utf_16_and_never_panics(
            text in "[a-z# ][^\r\0\u{FEFF}]{0,40}",
            bytes in proptest::collection::vec(any::<u8>(), 0..60),
        ) {
            let marked = [&b"\xFF\xFE"[..], &units(&text, u16::to_le_bytes)].concat();
            prop_assert_eq!(read(&marked).unwrap().text, text);
            drop(read(&bytes));
        }
    }

    #[test]
    fn two_spellings_of_a_setting_are_reported() {
        let file = |text: &str| SettingsFile::decode(Path::new("f"), text.as_bytes()).unwrap();
        assert_eq!(file("max_watches = 1\nmax-watches = 2\nnode = 1").warnings().len(), 1);
        assert!(file("max-watches = 2\nnode = 1").warnings().is_empty());
    }
}
