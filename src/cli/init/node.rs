//! The directory of one node, and what the nodes of a cluster have in common.
//!
//! The node directories are the only record of a cluster, so an added node gets the operator's later changes too.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use toml::{Table, Value};

use super::address::Address;
use super::environment::quoted;
use super::files;
use crate::connection::print_warning;
use crate::{CommandError, cert};
use tetrarch_config::{Machine, SETTINGS, SettingsFile, Source, resolve};
use tetrarch_model::NodeId;
use tetrarch_placement::token_hash;
use tetrarch_runtime::CollectBTree;
use tetrarch_tls::CertificateDirectory;

pub(crate) const ADMIN_ENV: &str = "admin.env";
pub(crate) const ADMIN_TOKEN: &str = "admin.token";
pub(super) const CA_DIR: &str = "ca";
pub(super) const ENVIRONMENT: &str = "environment";
pub(super) const SECRET: &str = "cluster.secret";
pub(crate) const CA: &str = "ca.pem";
const INSTALL: &str = "install.sh";
const SETTINGS_FILE: &str = "tetrarch.toml";

/// The settings of one machine, which an added node does not get from another.
const MACHINE_SETTINGS: [&str; 4] = ["zone", "reader", "peer_source", "etcd_listen"];

/// The settings that only founding members have.
const FOUNDING_SETTINGS: [&str; 3] = ["founders", "groups", "replicas"];

/// A node that gets a directory.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) id: u64,
    pub(super) address: Address,
}

impl Node {
    /// Returns the name of its directory and of its certificate.
    pub(super) fn name(&self) -> String {
        format!("node-{}", self.id)
    }
}

/// What the nodes have in common.
pub(super) struct Cluster {
    /// The absolute path of the cluster's directory.
    pub(super) dir: PathBuf,
    /// Whether the nodes run from their directories.
    pub(super) is_local: bool,
    pub(super) settings: Table,
    /// The names and texts of the files that every node gets.
    pub(super) shared: Vec<(&'static str, String)>,
    /// The URLs of the nodes.
    pub(super) endpoints: Vec<String>,
}

impl Cluster {
    /// Reads an existing directory; also returns the highest node id in it.
    pub(super) fn read(dir: PathBuf) -> Result<(Self, u64), CommandError> {
        let entries = std::fs::read_dir(&dir).and_then(Iterator::collect::<Result<Vec<_>, _>>);
        let entries = entries.map_err(|error| CommandError::file("read", &dir, &error))?;
        let names = entries.iter().map(std::fs::DirEntry::file_name);
        let ids: BTreeSet<u32> = names
            .filter_map(|name| name.to_str()?.strip_prefix("node-")?.parse().ok())
            .collect_btree();
        let Some(&highest) = ids.last() else {
            return Err(CommandError::usage(format!(
                "{} has no node directories: give --dir the directory that `tetrarch init` wrote",
                dir.display()
            )));
        };
        let dir_of = |id: u32| dir.join(format!("node-{id}"));
        let mut endpoints = Vec::new();
        // The newest nodes first: they are the least likely to have been removed.
        for id in ids.iter().rev() {
            let settings = read_settings(&dir_of(*id))?;
            let address = settings.get("advertise").and_then(Value::as_str);
            let url = address.map(|address| format!("https://{address}"));
            endpoints.extend(url.filter(|url| !endpoints.contains(url)));
        }
        let newest = dir_of(highest);
        let mut settings = read_settings(&newest)?;
        settings.retain(|key, _| !FOUNDING_SETTINGS.contains(&key));
        for key in MACHINE_SETTINGS.into_iter().filter(|key| settings.remove(*key).is_some()) {
            print_warning(&format!(
                "`{key}` of node {highest} is not copied: set it if you need it"
            ));
        }
        let environment = newest.join(ENVIRONMENT).exists().then_some(ENVIRONMENT);
        // An added node gets only the hash, also if the others have the token.
        if settings.remove("admin_token_file").is_some() {
            let hash = hash_of(files::read(&newest.join(ADMIN_TOKEN))?.trim());
            settings.insert("admin_token_sha256".to_owned(), hash.into());
        }
        let names = [SECRET].into_iter().chain(environment);
        let shared = names.map(|name| files::read(&newest.join(name)).map(|text| (name, text)));
        let shared = shared.collect::<Result<_, _>>()?;
        let is_local = !newest.join(INSTALL).exists();
        Ok((Self { dir, is_local, settings, shared, endpoints }, highest.into()))
    }

    /// Adds names by which clients reach every node.
    pub(super) fn add_hosts(&mut self, hosts: &[String]) {
        let mut all = self.hosts();
        all.extend(hosts.iter().cloned());
        if !all.is_empty() {
            self.settings.insert("host_names".to_owned(), Vec::from_iter(all).into());
        }
    }

    fn hosts(&self) -> BTreeSet<String> {
        let names = self.settings.get("host_names").and_then(Value::as_array);
        names.into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect_btree()
    }

    /// Returns the administrator's environment variables, with those for the backups.
    pub(super) fn admin_env(&self) -> String {
        let ca = self.dir.join(CA_DIR).join(CA);
        let connection = admin_env(&self.endpoints, &ca, &self.dir.join(ADMIN_TOKEN));
        let location = self.settings.get("backup_to").and_then(Value::as_str).unwrap_or_default();
        format!(
            "{connection}export BACKUP_LOCATION={}\n\
             if [ -r {environment} ]; then set -a; . {environment}; set +a; fi\n",
            quoted(location),
            environment = quoted(&self.dir.join(ENVIRONMENT).to_string_lossy()),
        )
    }

    /// Writes the directory of a node below `staged`.
    pub(super) fn write_node(
        &self,
        node: &Node,
        ca: &CertificateDirectory,
        staged: &Path,
    ) -> Result<(), CommandError> {
        let dir = staged.join(node.name());
        let etc = if self.is_local { self.dir.join(node.name()) } else { "/etc/tetrarch".into() };
        let mut contents = self.shared.clone();
        contents.extend([
            (SETTINGS_FILE, checked(self.settings_of(node, &etc))?),
            (CA, files::read(&ca.authority())?),
        ]);
        if !self.is_local {
            contents.push((INSTALL, include_str!("../../packaging/install.sh").to_owned()));
        }
        files::write_all(&dir, &contents)?;
        let hosts: Vec<_> = [node.address.host.clone()].into_iter().chain(self.hosts()).collect();
        let created = ca.writing_to(dir).create_node(NodeId(node.id), &hosts, cert::VALIDITY);
        created.map(drop).map_err(cert::failed)
    }

    /// Returns the settings file of a node whose files will be in `etc`.
    fn settings_of(&self, node: &Node, etc: &Path) -> String {
        let file = |name: &str| etc.join(name).to_string_lossy().into_owned();
        let mut settings = self.settings.clone();
        for (key, local, installed) in [
            ("data_dir", "data", "/var/lib/tetrarch"),
            ("audit_log", "audit.log", "/var/log/tetrarch/audit.log"),
        ] {
            let value = settings.entry(key).or_insert_with(|| installed.into());
            if self.is_local {
                *value = file(local).into();
            }
        }
        let own = [
            ("listen", node.address.listen().to_string()),
            ("advertise", node.address.to_string()),
            ("tls_cert", file(&format!("{}.pem", node.name()))),
            ("tls_key", file(&format!("{}-key.pem", node.name()))),
            ("tls_ca", file(CA)),
            ("cluster_secret_file", file(SECRET)),
        ];
        settings.extend(own.map(|(key, value)| (key.to_owned(), Value::from(value))));
        let mut entries: Vec<_> = settings.into_iter().filter(|(key, _)| key != "node").collect();
        let position = |key: &str| SETTINGS.iter().position(|it| *it == key.replace('_', "-"));
        entries.sort_unstable_by_key(|(key, _)| position(key));
        let lines: String =
            entries.iter().map(|(key, value)| format!("{key} = {value}\n")).collect();
        format!(
            "# `tetrarch serve --print-config` explains all settings.\nnode = {}\n{lines}",
            node.id
        )
    }
}

/// Returns the variables that connect the command line as the administrator.
pub(crate) fn admin_env(endpoints: &[String], ca: &Path, token: &Path) -> String {
    format!(
        "# Connects the command line as the user admin: `. ./{ADMIN_ENV}`\n\
         export TETRARCH_ENDPOINTS={}\n\
         export TETRARCH_CA_FILE={}\n\
         export TETRARCH_TOKEN_FILE={}\n",
        quoted(&endpoints.join(",")),
        quoted(&ca.to_string_lossy()),
        quoted(&token.to_string_lossy()),
    )
}

/// Returns the value of `admin_token_sha256` for a token.
pub(super) fn hash_of(token: &str) -> String {
    HEXLOWER.encode(&token_hash(token.as_bytes()).0)
}

fn read_settings(dir: &Path) -> Result<Table, CommandError> {
    let path = dir.join(SETTINGS_FILE);
    let table: Table = files::read(&path)?.parse().map_err(|error: toml::de::Error| {
        CommandError::usage(format!("{} is not TOML: {}", path.display(), error.message()))
    })?;
    Ok(table.into_iter().map(|(key, value)| (key.replace('-', "_"), value)).collect())
}

/// Returns the text of a settings file, unless `serve` would refuse it.
fn checked(text: String) -> Result<String, CommandError> {
    let file = SettingsFile { path: SETTINGS_FILE.into(), text };
    let Err(error) = resolve(&[], Some(&file), Machine::read()) else { return Ok(file.text) };
    let lines = error.problems.into_iter().map(|mut problem| {
        problem.source = Source::Absent;
        format!("\n  {problem}")
    });
    let lines: String = lines.collect();
    Err(CommandError::usage(format!("the settings would be wrong; nothing was written{lines}")))
}
