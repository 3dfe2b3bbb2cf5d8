//! The declaration of a setting, and what derives from it: its names, its flag and its help.
//!
//! Promises: the flag, the variable and the key in the file have the same name, each in its own
//! spelling. clap accepts every text, so that [`super::resolve`] can report all problems at once.

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};

use super::security_names::{SECURITY_SETTINGS, resembled_setting};
use super::settings::DECLARATIONS;
use super::{RawSetting, Source, variable};

/// A setting, without its parser.
#[derive(Debug)]
pub(super) struct Declaration {
    /// The name of the flag, such as `data-dir`.
    pub(super) name: String,
    /// The key in the file, such as `data_dir`.
    pub(super) key: &'static str,
    variable: String,
    /// The placeholder of the value in the help.
    value_name: &'static str,
    /// The meaning, as one line without a final period.
    pub(super) help: String,
    /// The default, or an example if there is no fixed default, as the text of a flag.
    pub(super) sample: String,
    /// Whether the setting is on or off. Its flag then needs no value.
    pub(super) is_switch: bool,
}

impl Declaration {
    pub(super) fn new(
        key: &'static str,
        doc_lines: &[&str],
        value_name: &'static str,
        sample: String,
        is_switch: bool,
    ) -> Self {
        let doc = doc_lines.iter().map(|line| line.trim()).collect::<Vec<_>>().join(" ");
        let doc = doc.trim_suffix('.');
        let help = doc.replace("[default]", &format!("[default: {sample}]"));
        let name = name_of_key(key);
        Self { variable: variable(&name), name, key, value_name, help, sample, is_switch }
    }

    /// Returns the declaration of the setting with this name.
    pub(super) fn find(name: &str) -> Option<&'static Self> {
        DECLARATIONS.iter().find(|setting| setting.name == name)
    }

    /// Returns whether the value is a list, separated by commas.
    pub(super) fn is_list(&self) -> bool {
        self.value_name.ends_with(",...")
    }

    fn flag(&'static self) -> Arg {
        let flag = Arg::new(self.name.as_str())
            .long(self.name.as_str())
            .env(self.variable.as_str())
            .value_name(self.value_name)
            .help(&self.help);
        if self.is_switch {
            return flag.num_args(0..=1).default_missing_value("true").require_equals(true);
        }
        if self.is_list() { flag.action(clap::ArgAction::Append) } else { flag }
    }

    /// Returns the text that the flag or the variable gives.
    fn given(&self, matches: &ArgMatches) -> Option<RawSetting> {
        let text = matches.get_many::<String>(&self.name)?.cloned().collect::<Vec<_>>().join(",");
        let (source, text) = match matches.value_source(&self.name)? {
            ValueSource::EnvVariable => (Source::Environment, text),
            // An empty flag counts as absent, so that the variable applies.
            _ if text.trim().is_empty() => match std::env::var(&self.variable) {
                Ok(text) => (Source::Environment, text),
                Err(_absent) => (Source::Flag, text),
            },
            _ => (Source::Flag, text),
        };
        Some(RawSetting { setting: self.name.clone(), text, source })
    }
}

/// Returns the variables about security that clap does not pass on: misspelt ones, and empty ones. Their values are left
/// out, since they may be secrets.
fn unread_variables() -> impl Iterator<Item = RawSetting> {
    std::env::vars_os().filter_map(|(name, value)| {
        let name = name.into_string().ok()?;
        let setting = match SECURITY_SETTINGS.into_iter().find(|known| variable(known) == name) {
            Some(known) => value.is_empty().then(|| known.to_owned())?,
            None => resembled_setting(&name).map(|_| name)?,
        };
        Some(RawSetting { setting, text: String::new(), source: Source::Environment })
    })
}

/// Returns the name of the setting that has this key in the file.
pub(super) fn name_of_key(key: &str) -> String {
    key.replace('_', "-")
}

/// The settings that flags and variables give, as text.
#[derive(Debug)]
pub struct SettingArgs(pub Vec<RawSetting>);

impl Args for SettingArgs {
    fn augment_args(command: Command) -> Command {
        command.args(DECLARATIONS.iter().map(Declaration::flag))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for SettingArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let settings = DECLARATIONS.iter().filter_map(|setting| setting.given(matches));
        Ok(Self(settings.chain(unread_variables()).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        // Of two texts for one setting, the later one applies.
        self.0.extend(Self::from_arg_matches(matches)?.0);
        Ok(())
    }
}

/// Declares all settings: creates `DECLARATIONS`, and `Values` with a field for each setting.
/// [`super::settings`] describes the syntax.
macro_rules! declare_settings {
    ($(
        $(#[doc = $doc:literal])+
        $key:ident: $type:ty = $parser:expr, $value_name:literal, $kind:ident $sample:expr;
    )+) => {
        /// All settings, in the order of the help.
        pub(super) static DECLARATIONS: LazyLock<Vec<Declaration>> = LazyLock::new(|| {
            vec![$(Declaration::new(
                stringify!($key),
                &[$($doc),+],
                $value_name,
                $sample.to_string(),
                stringify!($type) == "bool",
            )),+]
        });

        /// The value of each setting. An invalid setting has the value of an absent one.
        pub(super) struct Values {
            $(pub(super) $key: $type,)+
        }

        impl Values {
            /// Parses each setting by itself, and adds the problems to `resolver`.
            pub(super) fn parse(resolver: &mut SettingsResolver) -> Self {
                Self { $($key: declare_settings!(@$kind resolver, $key, $parser, $sample),)+ }
            }
        }
    };
    (@example $resolver:ident, $key:ident, $parser:expr, $example:expr) => {
        $resolver.parse(&name_of_key(stringify!($key)), $parser)
    };
    (@default $resolver:ident, $key:ident, $parser:expr, $default:expr) => {
        $resolver.parse_or(&name_of_key(stringify!($key)), $parser, &$default.to_string())
    };
}

pub(super) use declare_settings;
