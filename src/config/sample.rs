//! The settings file that `tetrarch serve --print-config` prints: every setting with its meaning, and a
//! value to begin with.
//!
//! Promises: the file is valid as it is, and each setting in it is valid too, together with those that
//! it needs. The meanings are those of the flags.

use super::declaration::Declaration;
use super::settings::DECLARATIONS;

/// The longest line of a comment.
const WIDTH: usize = 100;

const HEADER: &str = "\
# The settings of a Tetrarch node. Remove the # before a setting, change its value, and restart the
# node. A value here is the default, or an example if there is none. A flag (--log-level) and an
# environment variable (TETRARCH_LOG_LEVEL) take precedence over this file.
";

/// Returns the settings file.
pub fn sample() -> String {
    let mut text = HEADER.to_owned();
    for setting in DECLARATIONS.iter() {
        text.push('\n');
        for line in wrapped(&flags_as_keys(&setting.help)) {
            text.push_str(&format!("# {line}\n"));
        }
        text.push_str(&format!("#{} = {}\n", setting.key, toml_value(setting)));
    }
    text
}

/// Returns the default or the example of a setting as a value of the file.
fn toml_value(setting: &Declaration) -> toml::Value {
    let text = setting.sample.as_str();
    if setting.is_list() {
        return text.split(',').collect::<Vec<_>>().into();
    }
    if setting.is_switch {
        return (text == "true").into();
    }
    text.parse::<i64>().map_or_else(|_| text.into(), toml::Value::from)
}

/// Replaces the flags in a text by their keys in the file.
fn flags_as_keys(text: &str) -> String {
    let mut settings: Vec<_> = DECLARATIONS.iter().collect();
    // `--tls-cert` before `--tls`.
    settings.sort_by_key(|setting| std::cmp::Reverse(setting.name.len()));
    settings.into_iter().fold(text.to_owned(), |text, setting| {
        text.replace(&format!("--{}", setting.name), setting.key)
    })
}

fn wrapped(text: &str) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.is_empty() => line.push_str(word),
            Some(line) if line.len() + word.len() + 3 <= WIDTH => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Config, ConfigError, Machine, SETTINGS, SettingsFile, resolve};

    /// Reads the file as it is after an operator has removed the `#` before these settings.
    fn with(settings: &[&str]) -> Result<Config, ConfigError> {
        let lines = sample().lines().map(str::to_owned).collect::<Vec<_>>();
        let uncommented = lines.iter().map(|line| {
            let is_chosen =
                |setting: &&str| line.starts_with(&format!("#{} = ", setting.replace('-', "_")));
            if settings.iter().any(is_chosen) { &line[1..] } else { line }
        });
        let text = uncommented.collect::<Vec<_>>().join("\n");
        let machine = Machine { data_home: Ok("/no-such-directory".into()), host_name: None };
        resolve(&[], Some(&SettingsFile { path: "t.toml".into(), text }), machine)
    }

    #[test]
    fn sample_describes_every_setting() {
        let text = sample();
        assert!(!text.contains("# \n"), "a setting has no meaning:\n{text}");
        for flag in SETTINGS.iter() {
            assert!(text.contains(&format!("\n#{} = ", flag.replace('-', "_"))), "{flag}");
            assert!(!text.contains(&format!("--{flag} ")) || *flag == "log-level", "--{flag}");
        }
    }

    #[test]
    fn sample_is_valid_with_no_or_all_settings() {
        assert_eq!(with(&[]).unwrap(), with(&["listen", "log-level", "log-format"]).unwrap());
        // A node takes either of these two settings.
        for left_out in ["admin-token-file", "admin-token-sha256"] {
            let mut settings = SETTINGS.to_vec();
            settings.retain(|setting| *setting != left_out);
            with(&settings).unwrap();
        }
    }

    #[test]
    fn sample_setting_is_valid_with_its_prerequisites() {
        for setting in SETTINGS.iter() {
            let mut given = vec![*setting];
            // Each step adds a setting, so it ends.
            while let Err(error) = with(&given) {
                let needed = SETTINGS.iter().copied().find(|other| {
                    let is_named = |text: &str| text.split([' ', ',']).any(|word| word == *other);
                    let flag = format!("--{other}");
                    let in_remedy = |text: &str| text.split([' ', ',']).any(|word| word == flag);
                    !given.contains(other)
                        && error
                            .problems
                            .iter()
                            .any(|p| is_named(&p.setting) || in_remedy(&p.remedy))
                });
                let Some(needed) = needed else { panic!("{setting} with {given:?}: {error}") };
                given.push(needed);
            }
        }
    }
}
