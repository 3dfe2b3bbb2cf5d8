//! The check of all settings, which converts their texts to a [`Config`].
//!
//! Why it exists: each check adds its problem to one list and continues with a default value, so
//! that an operator sees all problems at once.
//!
//! Promises: a `Config` is returned only when there is no problem, so it contains no value that
//! replaces an invalid one. The checks access the disk only to examine the data directory.

mod entry;
mod etcd;
mod exposure;
mod security;

use std::collections::BTreeMap;
use std::fmt::Display;

use super::declaration::{Declaration, name_of_key};
use super::settings::{DECLARATIONS, Values};
use super::{
    BackupSettings, ClusterEntry, Config, ConfigError, LogSettings, Machine, RawSetting, SETTINGS,
    SettingError, SettingsFile, Source,
};
use crate::units::ValueError;
use tetrarch_backup::Schedule;

/// Checks the settings of the command line, the environment and the file. Those in `given` take
/// precedence over the file. `machine` has what some absent settings are taken from.
///
/// # Errors
///
/// When a setting is invalid or missing; the error contains all problems.
pub fn resolve(
    given: &[RawSetting],
    file: Option<&SettingsFile>,
    machine: Machine,
) -> Result<Config, ConfigError> {
    let (given_settings, problems, empty) = (BTreeMap::new(), Vec::new(), Vec::new());
    let mut resolver = SettingsResolver { given: given_settings, problems, machine, empty };
    if let Some(file) = file {
        resolver.read_file(file);
    }
    // An empty text counts as absent, since scripts also pass on variables that are not set.
    for raw in given.iter().filter(|raw| !raw.text.trim().is_empty()) {
        resolver.given.insert(raw.setting.clone(), raw.clone());
    }
    let all = given.iter().chain(resolver.given.values());
    resolver.empty = all.filter(|raw| raw.text.trim().is_empty()).cloned().collect();
    resolver.given.retain(|_, raw| !raw.text.trim().is_empty());
    let config = resolver.config();
    if resolver.problems.is_empty() {
        return Ok(config);
    }
    let position = |p: &SettingError| SETTINGS.iter().position(|s| *s == p.setting);
    resolver.problems.sort_by_key(|p| position(p).unwrap_or(usize::MAX));
    Err(ConfigError { problems: resolver.problems })
}

/// The texts of the settings, and the problems found so far.
pub(super) struct SettingsResolver {
    given: BTreeMap<String, RawSetting>,
    problems: Vec<SettingError>,
    machine: Machine,
    /// The settings that were given without a value.
    empty: Vec<RawSetting>,
}

impl SettingsResolver {
    fn read_file(&mut self, file: &SettingsFile) {
        let source = Source::File(file.path.clone());
        let table = match file.text.parse::<toml::Table>() {
            Ok(table) => table,
            Err(error) => {
                self.problems.push(SettingError {
                    setting: "config".to_owned(),
                    value: None,
                    source,
                    problem: format!(
                        "{} is not TOML: {}",
                        position_of_error(&file.text, &error),
                        error.message()
                    ),
                    remedy: "write one `setting = value` on each line".to_owned(),
                });
                return;
            }
        };
        for (key, value) in table {
            let setting = name_of_key(&key);
            let declaration = Declaration::find(&setting);
            let known = declaration.is_some();
            let text = match &value {
                toml::Value::Boolean(is_on) if declaration.is_some_and(|d| d.is_switch) => {
                    Some(is_on.to_string())
                }
                value => setting_text(value),
            };
            if let (true, Some(text)) = (known, &text) {
                let given = RawSetting { setting, text: text.clone(), source: source.clone() };
                self.given.insert(given.setting.clone(), given);
                continue;
            }
            let names: Vec<_> = DECLARATIONS.iter().map(|setting| setting.key).collect();
            let (problem, remedy) = if known {
                ("it has the wrong type", "write a string, a number or a list of strings".into())
            } else {
                ("there is no such setting", format!("use one of {}", names.join(", ")))
            };
            self.problems.push(SettingError {
                setting: key,
                // It may be a secret.
                value: None,
                source: source.clone(),
                problem: problem.to_owned(),
                remedy,
            });
        }
    }

    fn problem(&mut self, setting: &str, problem: impl Display, remedy: impl Display) {
        debug_assert!(Declaration::find(setting).is_some(), "{setting} is no setting");
        let given = self.given.get(setting);
        self.problems.push(SettingError {
            setting: setting.to_owned(),
            value: given.map(|g| g.text.clone()),
            source: given.map_or(Source::Absent, |g| g.source.clone()),
            problem: problem.to_string(),
            remedy: remedy.to_string(),
        });
    }

    fn is_given(&self, setting: &str) -> bool {
        debug_assert!(Declaration::find(setting).is_some(), "{setting} is no setting");
        self.given.contains_key(setting)
    }

    /// Returns the value, or records the problem of the setting.
    fn accept<T>(&mut self, setting: &str, parsed: Result<T, ValueError>) -> Option<T> {
        parsed.map_err(|error| self.problem(setting, error.problem, error.remedy)).ok()
    }

    /// Parses a setting; returns `None` if it is absent or invalid.
    pub(super) fn parse<T>(
        &mut self,
        setting: &str,
        parser: impl Fn(&str) -> Result<T, ValueError>,
    ) -> Option<T> {
        let parsed = parser(self.given.get(setting)?.text.trim());
        self.accept(setting, parsed)
    }

    /// Parses a setting, or its default if it is absent or invalid.
    pub(super) fn parse_or<T>(
        &mut self,
        setting: &str,
        parser: impl Fn(&str) -> Result<T, ValueError>,
        default: &str,
    ) -> T {
        let value = self.parse(setting, &parser);
        value.unwrap_or_else(|| parser(default).expect("a declared default is valid"))
    }

    fn config(&mut self) -> Config {
        let values = Values::parse(self);
        let identity = self.identity(&values);
        if values.reader && matches!(identity.entry, ClusterEntry::Found(_)) {
            let remedy = "let the reader join the cluster with --join";
            self.problem("reader", "founding members vote", remedy);
        }
        let security = self.security(&values, &identity.data_dir);
        let backup = self.backup(&values, security.tls.is_some());
        let etcd = self.etcd(&values, security.tls.is_some());
        if self.problems.is_empty() {
            self.refuse_empty(&identity);
            self.refuse_unprotected(&values, &security, &identity.data_dir);
        }
        Config {
            data_dir: identity.data_dir,
            listen: values.listen,
            advertise: identity.advertise,
            peer_source: values.peer_source,
            security,
            backup,
            etcd,
            node: identity.node,
            node_offset: identity.node_offset,
            entry: identity.entry,
            zone: values.zone.unwrap_or_default(),
            is_reader: values.reader,
            finalize_after: values.finalize_after,
            verify_every: values.verify_every,
            heartbeat: values.heartbeat_ms,
            quiesce: values.quiesce,
            log: LogSettings {
                segment_bytes: values.segment_mib,
                checkpoint_after_bytes: values.checkpoint_after_mib,
                keep_entries: values.log_keep_entries,
                eventual_bytes: values.eventual_log_kib,
            },
            memory_budget_bytes: values.memory_budget_mib,
            watches_max: values.max_watches,
            worker_threads: values.worker_threads,
            log_format: values.log_format,
            log_level: values.log_level,
            fault_injection: None,
        }
    }

    fn backup(&mut self, values: &Values, has_tls: bool) -> Option<BackupSettings> {
        for setting in ["backup-every", "backup-keep", "backup-token-file"] {
            if self.is_given(setting) && !self.is_given("backup-to") {
                let remedy = "give --backup-to LOCATION too, or remove the setting";
                self.problem(setting, "there are no scheduled backups", remedy);
            }
        }
        let place = values.backup_to.clone()?;
        let has_credentials = values.backup_token_file.is_some() || has_tls;
        if values.admin_token_sha256.is_some() && !has_credentials {
            let remedy =
                "give --backup-token-file FILE, with the token of a user with the role backup";
            self.problem("backup-to", "scheduled backups have no token", remedy);
        }
        Some(BackupSettings {
            schedule: Schedule { place, every: values.backup_every, keep: values.backup_keep },
            token_file: values.backup_token_file.clone(),
        })
    }
}

/// Returns the line of an error in the settings file, as the subject of a sentence.
fn position_of_error(text: &str, error: &toml::de::Error) -> String {
    let before = error.span().and_then(|span| text.get(..span.start));
    before.map_or("it".to_owned(), |before| format!("line {}", 1 + before.matches('\n').count()))
}

/// Converts a TOML value to the text of the equivalent flag; lists are joined by commas.
fn setting_text(value: &toml::Value) -> Option<String> {
    match value {
        toml::Value::String(text) => Some(text.clone()),
        toml::Value::Integer(number) => Some(number.to_string()),
        toml::Value::Array(items) => {
            items.iter().map(setting_text).collect::<Option<Vec<_>>>().map(|texts| texts.join(","))
        }
        _ => None,
    }
}

/// Checks that a text is `HOST:PORT`. The error is a predicate, for a sentence about the text.
fn check_host_port(text: &str) -> Result<(), &'static str> {
    let (host, port) = text.rsplit_once(':').ok_or("has no port")?;
    if host.is_empty() || host.contains(['/', ' ', '@']) {
        return Err("has an invalid host");
    }
    if host.contains(':') && !(host.starts_with('[') && host.ends_with(']')) {
        return Err("needs [ ] around its IPv6 address");
    }
    match port.parse::<u16>() {
        Ok(0) => Err("has port 0, to which no node can connect"),
        Ok(_) => Ok(()),
        Err(_) => Err("has an invalid port"),
    }
}

/// What `--check` has found.
#[derive(Debug)]
pub struct Findings {
    /// Why the node could not start.
    pub errors: Vec<String>,
    /// What would fail while it runs.
    pub warnings: Vec<String>,
}
