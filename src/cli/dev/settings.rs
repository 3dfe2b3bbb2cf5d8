//! The settings of a local cluster: nodes, regions, groups, ports, TLS and tokens. All but the
//! distance between the regions are fixed when its data directory is created.

use std::fs::OpenOptions;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::super::CommandError;
use crate::limits;
use tetrarch_local_cluster::{NodeCommand, Protection, Regions, SecureFiles};
use tetrarch_runtime::durable_files::{DEFAULT_MODE, create_dir_all_synced};
use tetrarch_runtime::limits::GROUPS_MAX;
use tetrarch_runtime::own_files::check_unused;
use tetrarch_runtime::whole_file::{self, SMALL_FILE_BYTES_MAX};

const FILE: &str = "dev.toml";

/// The content of `dev.toml`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DevSettings {
    pub(super) nodes: u64,
    pub(super) groups: Option<u64>,
    base_port: u16,
    /// Whether the cluster uses TLS and requires tokens.
    #[serde(default)]
    pub(super) secure: bool,
    /// The names of the regions.
    #[serde(default)]
    regions: Vec<String>,
    /// The round trip time between them.
    rtt_ms: Option<u64>,
}

/// The values that the flags give; a value that no flag gives comes from the directory.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct GivenSettings<'a> {
    pub(super) nodes: Option<u64>,
    pub(super) regions: Option<&'a [String]>,
    pub(super) rtt_ms: Option<u64>,
    pub(super) groups: Option<u64>,
    pub(super) base_port: Option<u16>,
    pub(super) secure: bool,
}

impl DevSettings {
    /// Reads the settings from the data directory, or creates them from the flags. A flag that
    /// contradicts the directory is an error.
    pub(super) fn resolve(dir: &Path, given: GivenSettings<'_>) -> Result<Self, CommandError> {
        let mut settings = match Self::read(dir)? {
            None => Self {
                nodes: given.nodes.unwrap_or(3),
                groups: given.groups,
                base_port: given.base_port.unwrap_or(7101),
                secure: given.secure,
                regions: given.regions.unwrap_or_default().to_vec(),
                rtt_ms: None,
            },
            Some(stored) => {
                stored.check_agrees_with(given, dir)?;
                stored
            }
        };
        settings.rtt_ms = given.rtt_ms.or(settings.rtt_ms);
        if let Some(regions) = settings.regions()? {
            settings.nodes = regions.node_count();
        } else if settings.rtt_ms.is_some() {
            return Err(CommandError::usage(
                "--rtt-ms is the distance between regions, and this cluster has none; start one with \
                 --regions eu,us,ap in a new --data-dir",
            ));
        }
        let max = GROUPS_MAX;
        if let Some(groups) = settings.groups.filter(|groups| !(1..=max).contains(groups)) {
            return Err(CommandError::usage(format!("--groups {groups}: give 1 to {max}")));
        }
        if !(1..=limits::DEV_NODES_MAX).contains(&settings.nodes) {
            let max = limits::DEV_NODES_MAX;
            return Err(CommandError::usage(format!("--nodes must be from 1 to {max}")));
        }
        let last = u64::from(settings.base_port) + settings.nodes - 1;
        if settings.base_port == 0 || last > u64::from(u16::MAX) {
            return Err(CommandError::usage(
                "--base-port must be above 0 and leave a port for each node",
            ));
        }
        Ok(settings)
    }

    /// Reads the settings from the data directory, if it has any.
    pub(super) fn read(dir: &Path) -> Result<Option<Self>, CommandError> {
        let path = dir.join(FILE);
        match whole_file::read_text(&path, SMALL_FILE_BYTES_MAX) {
            Ok(text) => toml::from_str(&text).map(Some).map_err(|error| {
                CommandError::usage(format!("{}: {}", path.display(), error.message()))
            }),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(CommandError::file("read", &path, &error)),
        }
    }

    fn check_agrees_with(&self, given: GivenSettings<'_>, dir: &Path) -> Result<(), CommandError> {
        let refuse = |given: String, has: String| {
            Err(CommandError::usage(format!(
                "{given}, but the cluster in {} has {has}; leave the flag out, \
                 or start another cluster with another --data-dir",
                dir.display()
            )))
        };
        if let Some(nodes) = given.nodes.filter(|nodes| *nodes != self.nodes) {
            return refuse(format!("--nodes {nodes}"), self.nodes.to_string());
        }
        if let Some(regions) = given.regions.filter(|regions| *regions != self.regions) {
            let has =
                if self.regions.is_empty() { "none".to_owned() } else { self.regions.join(",") };
            return refuse(format!("--regions {}", regions.join(",")), has);
        }
        if let Some(groups) = given.groups.filter(|groups| Some(*groups) != self.groups) {
            let has = self.groups.map_or("the default".to_owned(), |g| g.to_string());
            return refuse(format!("--groups {groups}"), has);
        }
        if let Some(port) = given.base_port.filter(|port| *port != self.base_port) {
            return refuse(format!("--base-port {port}"), self.base_port.to_string());
        }
        if given.secure && !self.secure {
            return refuse("--secure".to_owned(), "neither TLS nor tokens".to_owned());
        }
        Ok(())
    }

    /// Returns the regions, if the cluster has any.
    pub(super) fn regions(&self) -> Result<Option<Regions>, CommandError> {
        if self.regions.is_empty() {
            return Ok(None);
        }
        let rtt = Duration::from_millis(self.rtt_ms.unwrap_or(0));
        let regions = Regions::new(self.regions.clone(), rtt);
        regions.map(Some).map_err(|error| CommandError::usage(error.to_string()))
    }

    pub(super) fn protection(&self) -> Protection {
        if self.secure { Protection::FULL } else { Protection::default() }
    }

    /// Refuses a directory without `dev.toml` in which a name that `dev` needs is in use.
    pub(super) fn check_names(&self, dir: &Path) -> Result<(), CommandError> {
        if dir.join(FILE).exists() {
            return Ok(());
        }
        let mut names = vec!["secure".to_owned()];
        for node in 1..=self.nodes {
            names.extend([format!("node-{node}"), format!("node-{node}.log")]);
        }
        check_unused(dir, names).map_err(|error| CommandError::usage(error.to_string()))
    }

    pub(super) fn save(&self, dir: &Path) -> Result<(), CommandError> {
        let text = toml::to_string(self).expect("the settings are plain TOML");
        let path = dir.join(FILE);
        std::fs::write(&path, text).map_err(|error| CommandError::file("written", &path, &error))
    }

    pub(super) fn address(&self, node: u64) -> String {
        format!("127.0.0.1:{}", u64::from(self.base_port) + node - 1)
    }

    pub(super) fn check_ports(&self) -> Result<(), CommandError> {
        for node in 1..=self.nodes {
            let address = self.address(node);
            TcpListener::bind(&address).map_err(|error| {
                CommandError::failed(format!(
                    "node {node} cannot listen on {address}: {error}; stop what uses the port, or \
                     give another --base-port with another --data-dir"
                ))
            })?;
        }
        Ok(())
    }

    /// The command that starts a node with the files that protect it.
    pub(super) fn node_command(&self, node: u64, root: &Path, files: &SecureFiles) -> NodeCommand {
        let dir = root.join(format!("node-{node}"));
        // Environment variables must not override the settings of `dev`; log settings may differ.
        let mut unset = vec!["JOIN", "ADVERTISE", "CONFIG", "REPLICAS", "ETCD_LISTEN"];
        if self.groups.is_none() {
            unset.push("GROUPS");
        }
        let args = [self.serve_args(node, &dir), files.serve_args(node)].concat();
        NodeCommand {
            program: None,
            node,
            nodes: self.nodes,
            args,
            unset,
            log: root.join(format!("node-{node}.log")),
            dir,
        }
    }

    /// The arguments of a node's `serve`.
    fn serve_args(&self, node: u64, dir: &Path) -> Vec<String> {
        let founders: Vec<_> =
            (1..=self.nodes).map(|node| format!("{node}={}", self.address(node))).collect();
        let mut args = vec!["serve".to_owned()];
        let mut add = |flag: &str, value: String| args.extend([format!("--{flag}"), value]);
        add("node", node.to_string());
        add("data-dir", dir.display().to_string());
        add("listen", self.address(node));
        add("founders", founders.join(","));
        if let Some(groups) = self.groups {
            add("groups", groups.to_string());
        }
        args
    }
}

/// Returns the directory with the certificates and the token of a secure cluster.
pub(super) fn secure_dir(root: &Path) -> PathBuf {
    root.join("secure")
}

/// Locks the directory for this process, so that another `dev` cannot use it.
pub(super) fn lock(dir: &Path) -> Result<std::fs::File, CommandError> {
    create_dir_all_synced(dir, DEFAULT_MODE)
        .map_err(|error| CommandError::file("created", dir, &error))?;
    let path = dir.join("dev.lock");
    let mut options = OpenOptions::new();
    let file = options.create(true).truncate(false).write(true).open(&path);
    let file = file.map_err(|error| CommandError::file("written", &path, &error))?;
    let exclusive = rustix::fs::FlockOperation::NonBlockingLockExclusive;
    rustix::fs::flock(&file, exclusive).map_err(|error| {
        CommandError::failed(format!(
            "{} is in use by another `tetrarch dev` ({error}); stop that one, or give another \
             --data-dir and --base-port",
            dir.display()
        ))
    })?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_keeps_its_settings() {
        let dir = tempfile::tempdir().unwrap();
        let resolve = |given| DevSettings::resolve(dir.path(), given);
        let none = GivenSettings::default();
        let five = GivenSettings { nodes: Some(5), ..none };
        let settings = resolve(GivenSettings { base_port: Some(9000), ..five }).unwrap();
        settings.save(dir.path()).unwrap();
        assert_eq!(resolve(none).unwrap(), settings);
        assert_eq!(resolve(five).unwrap(), settings);
        for given in [
            GivenSettings { nodes: Some(3), ..none },
            GivenSettings { groups: Some(7), ..none },
            GivenSettings { base_port: Some(1), ..none },
            GivenSettings { secure: true, ..none },
        ] {
            let error = resolve(given).unwrap_err();
            assert!(error.text.contains("another --data-dir"), "{}", error.text);
        }
    }

    #[test]
    fn regions_are_fixed_and_their_distance_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let resolve = |given| DevSettings::resolve(dir.path(), given);
        let names = ["eu", "us", "ap"].map(str::to_owned);
        let none = GivenSettings::default();
        let distant = GivenSettings { rtt_ms: Some(80), ..none };
        assert!(resolve(distant).unwrap_err().text.contains("--regions"));
        let settings = resolve(GivenSettings { regions: Some(&names), ..distant }).unwrap();
        assert_eq!(settings.nodes, 9);
        settings.save(dir.path()).unwrap();
        assert_eq!(resolve(none).unwrap(), settings);
        assert_eq!(resolve(GivenSettings { rtt_ms: Some(0), ..none }).unwrap().rtt_ms, Some(0));
        let fewer = resolve(GivenSettings { regions: Some(&names[..2]), ..none }).unwrap_err();
        assert!(fewer.text.contains("has eu,us,ap;"), "{}", fewer.text);
    }

    #[test]
    fn secure_flag_is_stored_and_off_by_default() {
        let [dir, secure_dir] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let resolve = |dir: &tempfile::TempDir, secure| {
            DevSettings::resolve(dir.path(), GivenSettings { secure, ..Default::default() })
                .unwrap()
        };
        std::fs::write(dir.path().join(FILE), "nodes = 3\nbase_port = 7101\n").unwrap();
        let plain = resolve(&dir, false);
        assert!(!plain.secure);
        plain.save(dir.path()).unwrap();
        assert_eq!(resolve(&dir, false), plain);

        resolve(&secure_dir, true).save(secure_dir.path()).unwrap();
        assert!(resolve(&secure_dir, false).secure && resolve(&secure_dir, true).secure);
    }

    #[test]
    fn directory_or_port_in_use_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let held = lock(dir.path()).unwrap();
        assert!(lock(dir.path()).unwrap_err().text.contains("in use"));
        // Closing is not enough: a process that a parallel test is starting has a copy of the file.
        held.unlock().unwrap();
        lock(dir.path()).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let given = GivenSettings { nodes: Some(1), base_port: Some(port), ..Default::default() };
        let settings = DevSettings::resolve(dir.path(), given).unwrap();
        assert!(settings.check_ports().unwrap_err().text.contains("--base-port"));
    }
}
