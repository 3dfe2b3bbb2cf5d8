//! Refuses a node that strangers could use, or whose protection would change by accident.
//!
//! | without `insecure`, a node that | is refused unless it |
//! |---|---|
//! | listens beyond loopback | requires TLS and tokens |
//! | required TLS when it last ran | still has TLS |
//! | last ran before release 0.7.0, when the cluster secret gave no TLS | sets `tls`: its clients would be locked out |
//!
//! Promises: a refusal shows both ways to continue, in the form in which the operator gives settings.

use std::borrow::Cow;
use std::fmt::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use super::SettingsResolver;
use super::etcd::requires_client_cert;
use super::security::SECRET_FILE;
use crate::settings::Values;
use crate::{Certificates, SecuritySettings, Source, variable};
use tetrarch_recovery::{DirectoryOwner, Protection, last_protection};

/// The part of the manual about a cluster that has clients already.
const MIGRATION: &str = "docs/guides/security.md#secure-an-open-cluster";

/// Returns the setting of a listener beyond loopback that takes clients without a certificate.
pub(super) fn exposed_listener(values: &Values) -> Option<&'static str> {
    let is_exposed = |address: &SocketAddr| !address.ip().to_canonical().is_loopback();
    if is_exposed(&values.listen) {
        return Some("listen");
    }
    let has_exposed = values.etcd_listen.iter().flatten().any(|(_, address)| is_exposed(address));
    (has_exposed && !requires_client_cert(values)).then_some("etcd-listen")
}

impl SettingsResolver {
    pub(super) fn refuse_unprotected(
        &mut self,
        values: &Values,
        security: &SecuritySettings,
        data_dir: &Path,
    ) {
        if values.insecure {
            return;
        }
        let last = match last_protection(data_dir) {
            Ok(last) => last,
            // A node that requires TLS loses nothing. Its start reports the directory, with the remedy.
            Err(_unreadable) if security.requires_tls() => Some(Protection::Tls),
            Err(error) => {
                let remedy =
                    "make the node's user the owner of all its files, with `sudo chown -R`";
                return self.problem("data-dir", tetrarch_runtime::causes(&error), remedy);
            }
        };
        let setting = exposed_listener(values).unwrap_or("data-dir");
        let source = self.given.get(setting).map_or(Source::Flag, |raw| raw.source.clone());
        let mut advice = Advice { source, text: "choose one of two ways:".to_owned() };
        let owner = DirectoryOwner::read(data_dir).ok().flatten();
        let has_cluster = owner.is_some_and(|owner| owner.origin.is_some());
        let is_from_older_release = has_cluster && last.is_none();
        let certificates = security.tls.as_ref().map(|tls| &tls.certificates);
        let problem = match certificates {
            None if last == Some(Protection::Tls) => {
                advice.way(
                    "TLS: give the node its earlier settings and files again, such as its --config",
                );
                "the node required TLS when it last ran, and would now accept plain text"
            }
            Some(Certificates::Issued(_)) if is_from_older_release && values.tls.is_none() => {
                advice
                    .way("TLS and tokens, on all nodes at once; clients then need new credentials");
                advice.setting("tls", "required");
                "the node last ran with an older release, and TLS from the secret would lock out its clients"
            }
            _ if !security.is_exposed => return,
            None => {
                advice.way(
                    "TLS and tokens, from a secret that you create once and copy to all nodes",
                );
                advice.new_secret("cluster-secret-file", SECRET_FILE);
                if is_from_older_release {
                    advice.setting("tls", "required");
                }
                "without TLS and tokens, anybody who reaches this address could read and change all data"
            }
            Some(_) if !security.requires_tls() => {
                advice.way("once all nodes and clients use TLS");
                advice.setting("tls", "required");
                "while TLS is optional, anybody who reaches this address could act as a node"
            }
            Some(_) if !security.requires_tokens() => {
                advice
                    .way("tokens, with an admin token that you create once and copy to all nodes");
                advice.new_secret("admin-token-file", "admin.token");
                "TLS alone keeps nobody out: anybody who reaches this address could read and change all data"
            }
            Some(_) => return,
        };
        advice.way("no such protection, on a network that you trust");
        advice.setting("insecure", "true");
        if has_cluster && last != Some(Protection::Tls) {
            advice.way(&format!("the first way locks out present clients and nodes; to avoid that, take the second, and then see {MIGRATION}"));
        }
        self.problem(setting, problem, advice.text);
    }
}

/// The lines that tell an operator what to do.
struct Advice {
    /// Where the operator gives settings.
    source: Source,
    text: String,
}

impl Advice {
    /// Adds the commands that create a secret, and the setting that names it.
    fn new_secret(&mut self, setting: &str, name: &str) {
        let path = match &self.source {
            Source::File(settings) => settings.with_file_name(name),
            _ => PathBuf::from(name),
        };
        let path = std::path::absolute(&path).unwrap_or(path);
        let path = path.to_string_lossy();
        self.line(&format!("tetrarch secret create {}", quoted(&path)));
        if matches!(self.source, Source::File(_)) {
            // A service has a user of its own.
            self.line(&format!("chown {} {}", rustix::process::getuid().as_raw(), quoted(&path)));
        }
        self.setting(setting, &path);
    }

    fn way(&mut self, text: &str) {
        self.line(&format!("# {text}"));
    }

    fn setting(&mut self, name: &str, value: &str) {
        let line = match &self.source {
            Source::File(_) if value == "true" => format!("{name} = true"),
            Source::File(_) => format!("{} = {}", name.replace('-', "_"), toml::Value::from(value)),
            Source::Environment => format!("{}={}", variable(name), quoted(value)),
            Source::Flag | Source::Absent if value == "true" => format!("--{name}"),
            Source::Flag | Source::Absent => format!("--{name} {}", quoted(value)),
        };
        self.line(&line);
    }

    fn line(&mut self, text: &str) {
        write!(self.text, "\n    {text}").expect("memory takes all");
    }
}

fn quoted(word: &str) -> Cow<'_, str> {
    shlex::Quoter::new().allow_nul(true).quote(word).expect("every byte is allowed")
}
