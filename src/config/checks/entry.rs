//! The check of the settings that say which node this is and how it enters its cluster.
//!
//! A node without `node`, `founders` and `join` is one of its own: it continues in the cluster of its
//! data directory, or creates a cluster without other nodes. With one of the three settings, nothing
//! is ever created that the settings do not ask for: an empty directory may be a disk that is not mounted.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::{SettingsResolver, check_host_port};
use crate::limits::{FOUNDING_WAIT, FOUNDING_WAIT_LOOPBACK};
use crate::settings::Values;
use crate::units::number;
use crate::{BootstrapSettings, ClusterEntry};
use tetrarch_model::limits::{REPLICAS_DEFAULT, REPLICAS_MAX};
use tetrarch_model::{NodeId, Slot};
use tetrarch_recovery::{DirectoryOwner, Origin};
use tetrarch_runtime::causes;

/// The text of `node` that takes the id from the host name.
const FROM_HOST_NAME: &str = "from-hostname";

const FOUNDERS_FORMAT: &str = "write ID=HOST:PORT,ID=HOST:PORT,...";

/// What the settings say about the node and its cluster.
pub(super) struct Identity {
    pub(super) data_dir: PathBuf,
    pub(super) node: NodeId,
    pub(super) node_offset: u64,
    pub(super) entry: ClusterEntry,
    pub(super) advertise: Option<String>,
}

impl SettingsResolver {
    pub(super) fn identity(&mut self, values: &Values) -> Identity {
        let node_settings = ["node", "founders", "join"];
        let is_alone = node_settings.iter().all(|name| !self.is_given(name));
        let data_dir = self.data_dir(values, is_alone);
        let has_number = values.node.as_ref().is_some_and(|text| !text.starts_with(FROM_HOST_NAME));
        let owner = if has_number { None } else { self.owner(&data_dir) };
        // A script whose variables are not set wants to enter a cluster, not to create another one.
        let empty =
            node_settings.iter().find(|name| self.empty.iter().any(|raw| raw.setting == **name));
        if let (true, None, Some(name)) = (is_alone, owner, empty) {
            let problem = "it has no value, and the node would create a cluster of its own";
            self.problem(
                name,
                problem,
                "give it a value, or leave it out to create such a cluster",
            );
        }
        let node = self.node(values, owner, is_alone);
        let entry =
            if is_alone { self.entry_alone(values, owner) } else { self.entry(values, node) };
        let advertise = self.advertise(values, node, &entry, &data_dir);
        let offset = values.node.as_ref().and_then(|text| text.strip_prefix(FROM_HOST_NAME));
        let node_offset = offset.and_then(parse_offset).unwrap_or(0);
        Identity { data_dir, node, node_offset, entry, advertise }
    }

    /// Reports a node that shall continue in its cluster, and has none.
    pub(super) fn refuse_empty(&mut self, identity: &Identity) {
        if matches!(identity.entry, ClusterEntry::Recover) && is_empty(&identity.data_dir) {
            self.problem(
                "founders",
                format!("the data directory {} holds no cluster yet", identity.data_dir.display()),
                "give --founders 1=HOST:PORT,2=... to bootstrap one, or --join URL to join one; \
                 without --node, the node creates a cluster of its own",
            );
        }
    }

    fn data_dir(&mut self, values: &Values, is_alone: bool) -> PathBuf {
        let path = match (&values.data_dir, &self.machine.data_home) {
            (Some(path), _) => path.clone(),
            (None, Ok(data)) if is_alone => data.join("tetrarch"),
            (None, Err(reason)) if is_alone => {
                let problem = format!("it is required, since {reason}");
                self.problem("data-dir", problem, "give --data-dir DIR");
                return PathBuf::new();
            }
            (None, _) => {
                self.problem("data-dir", "it is required", "give --data-dir DIR");
                return PathBuf::new();
            }
        };
        if path.exists() && !path.is_dir() {
            self.problem(
                "data-dir",
                "it is not a directory",
                "give a directory that only this node uses",
            );
        }
        path
    }

    fn owner(&mut self, data_dir: &Path) -> Option<DirectoryOwner> {
        if !data_dir.is_dir() {
            return None;
        }
        DirectoryOwner::read(data_dir).unwrap_or_else(|error| {
            let remedy = "give --node N to start it as the node that it belongs to";
            self.problem("data-dir", causes(&error), remedy);
            None
        })
    }

    fn node(&mut self, values: &Values, owner: Option<DirectoryOwner>, is_alone: bool) -> NodeId {
        let range = 1..=u64::from(u32::MAX);
        let Some(text) = &values.node else {
            if owner.is_none() && !is_alone {
                let remedy = "give --node N, a number that no node ever had";
                self.problem("node", "it is required", remedy);
                return NodeId(0);
            }
            return owner.map_or(NodeId(1), |owner| owner.node);
        };
        let Some(more) = text.strip_prefix(FROM_HOST_NAME) else {
            return NodeId(self.accept("node", number(text, &range)).unwrap_or(0));
        };
        // A directory that has never been in a cluster takes the id of the present settings.
        if let Some(DirectoryOwner { node, origin: Some(_) }) = owner {
            return node;
        }
        let more = if more.is_empty() { Some(0) } else { parse_offset(more) };
        let Some(more) = more else {
            let remedy = format!("give a number, {FROM_HOST_NAME} or {FROM_HOST_NAME}+N");
            self.problem("node", "it is neither a number nor taken from the host name", remedy);
            return NodeId(0);
        };
        let id = self.machine.node().map(|id| id.saturating_add(more));
        let Some(id) = id.filter(|id| range.contains(id)) else {
            let name = self.machine.host_name.clone().unwrap_or_default();
            let problem =
                format!("the host name \"{name}\" does not end with a number as in name-0");
            self.problem("node", problem, "give the id as a number");
            return NodeId(0);
        };
        NodeId(id)
    }

    /// Returns the entry of a node whose settings name neither the node nor other nodes.
    fn entry_alone(&mut self, values: &Values, owner: Option<DirectoryOwner>) -> ClusterEntry {
        let listen = values.listen;
        let node = match owner {
            None => NodeId(1),
            Some(DirectoryOwner { node, origin: Some(Origin::Alone) }) => node,
            // A first start that was interrupted.
            Some(DirectoryOwner { node: NodeId(1), origin: None }) => NodeId(1),
            Some(DirectoryOwner { node, origin: None }) => {
                let problem = format!(
                    "the data directory belongs to node {node}, which is in no cluster yet"
                );
                let remedy = "give --join URL or --founders, as at the first start";
                self.problem("founders", problem, remedy);
                return ClusterEntry::Recover;
            }
            Some(DirectoryOwner { origin: Some(Origin::WithOthers), .. }) => {
                self.refuse_bootstrap_settings();
                return ClusterEntry::Recover;
            }
        };
        let host = self.machine.host_name.clone();
        let address = match (values.advertise.clone(), host) {
            (Some(address), _) => address,
            (None, Some(host)) if listen.ip().is_unspecified() => {
                format!("{host}:{}", listen.port())
            }
            (None, _) => listen.to_string(),
        };
        ClusterEntry::Found(self.bootstrap(values, BTreeMap::from([(node, address)])))
    }

    fn entry(&mut self, values: &Values, node: NodeId) -> ClusterEntry {
        match (values.founders.as_deref(), values.join.as_deref()) {
            (Some(founders), Some(join)) => self.found_or_join(values, node, founders, join),
            (Some(text), None) => {
                let members = self.founders(text);
                if !members.is_empty() && node != NodeId(0) && !members.contains_key(&node) {
                    self.problem(
                        "founders",
                        format!("it does not contain this node, {node}"),
                        format!("add {node}=HOST:PORT, or use --join to join a running cluster"),
                    );
                }
                ClusterEntry::Found(self.bootstrap(values, members))
            }
            (None, join) => {
                self.refuse_bootstrap_settings();
                join.map_or(ClusterEntry::Recover, |text| {
                    ClusterEntry::Join(self.urls("join", text))
                })
            }
        }
    }

    /// Returns the entry of a node whose settings are those of all nodes: the founding members create
    /// the cluster, and all others join it. `join` must name founding members, since otherwise there
    /// would be two clusters.
    fn found_or_join(
        &mut self,
        values: &Values,
        node: NodeId,
        founders: &str,
        join: &str,
    ) -> ClusterEntry {
        let members = self.founders(founders);
        let urls = self.urls("join", join);
        let is_founder = |url: &String| {
            let address = url.split_once("://").map_or(url.as_str(), |(_, address)| address);
            members.values().any(|member| member == address)
        };
        if let Some(other) = urls.iter().find(|url| !is_founder(url)) {
            self.problem(
                "join",
                format!("founders is given too, without {other}: a node either founds or joins"),
                "remove one of the two settings, or let join name only founding members",
            );
        }
        let bootstrap = self.bootstrap(values, members);
        if bootstrap.members.iter().any(|(id, _)| *id == node) {
            ClusterEntry::Found(bootstrap)
        } else {
            ClusterEntry::Join(urls)
        }
    }

    /// Reports the settings that only a new cluster has.
    fn refuse_bootstrap_settings(&mut self) {
        for setting in ["groups", "replicas"] {
            if self.is_given(setting) {
                self.problem(
                    setting,
                    "it is fixed when the cluster is founded",
                    "remove it, or bootstrap a cluster with --founders",
                );
            }
        }
    }

    fn founders(&mut self, text: &str) -> BTreeMap<NodeId, String> {
        let mut members: BTreeMap<NodeId, String> = BTreeMap::new();
        let mut addresses = BTreeSet::new();
        let format = FOUNDERS_FORMAT;
        for part in text.split(',').map(str::trim).filter(|p| !p.is_empty()) {
            let Some((id, address)) = part.split_once('=') else {
                self.problem("founders", format!("\"{part}\" is not ID=HOST:PORT"), format);
                continue;
            };
            let Some(id) = id.trim().parse().ok().filter(|id| *id >= 1) else {
                self.problem("founders", format!("\"{id}\" is not an id of at least 1"), format);
                continue;
            };
            if let Err(problem) = check_host_port(address.trim()) {
                self.problem("founders", format!("\"{address}\" of node {id} {problem}"), format);
            }
            if !addresses.insert(address.trim().to_owned()) {
                let problem = format!("{address} is there twice");
                self.problem("founders", problem, "give each node its own address");
            }
            if members.insert(NodeId(id), address.trim().to_owned()).is_some() {
                let problem = format!("node {id} is there twice");
                self.problem("founders", problem, "give each node once");
            }
        }
        if members.is_empty() {
            self.problem("founders", "it names no node", format);
        }
        members
    }

    /// Returns the settings of a new cluster of these members.
    fn bootstrap(
        &mut self,
        values: &Values,
        members: BTreeMap<NodeId, String>,
    ) -> BootstrapSettings {
        let nodes = u64::try_from(members.len()).unwrap_or(u64::MAX).max(1);
        let groups_max = u64::from(Slot::COUNT);
        let groups = values.groups;
        let range = 1..=REPLICAS_MAX.max(nodes);
        let replicas =
            values.replicas.as_ref().and_then(|text| self.accept("replicas", number(text, &range)));
        let probe_urls =
            values.founding_probe.as_ref().map(|text| self.urls("founding-probe", text));
        BootstrapSettings {
            wait: values.founding_wait.unwrap_or_else(|| default_founding_wait(&members)),
            probe_urls: probe_urls.unwrap_or_default(),
            members: members.into_iter().collect(),
            groups: groups.unwrap_or_else(|| nodes.min(groups_max)),
            replicas: replicas.unwrap_or(REPLICAS_DEFAULT),
            is_groups_given: groups.is_some(),
            is_replicas_given: replicas.is_some(),
        }
    }

    fn urls(&mut self, setting: &str, text: &str) -> Vec<String> {
        let remedy = "give http://HOST:PORT of a member, or https://HOST:PORT";
        let mut urls = Vec::new();
        for url in text.split(',').map(|u| u.trim().trim_end_matches('/')) {
            let address = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://"));
            match address.map(check_host_port) {
                Some(Ok(())) => urls.push(url.to_owned()),
                Some(Err(problem)) => self.problem(setting, format!("\"{url}\" {problem}"), remedy),
                None => {
                    let problem = format!("\"{url}\" has no http:// or https://");
                    self.problem(setting, problem, remedy);
                }
            }
        }
        urls
    }

    fn advertise(
        &mut self,
        values: &Values,
        node: NodeId,
        entry: &ClusterEntry,
        data_dir: &Path,
    ) -> Option<String> {
        let listen = values.listen;
        let founder = match entry {
            ClusterEntry::Found(f) => {
                let member = f.members.iter().find(|(id, _)| *id == node);
                // Port 0 stands for one that is known only when the node listens.
                member.map(|(_, address)| address.clone()).filter(|a| !a.ends_with(":0"))
            }
            ClusterEntry::Join(_) | ClusterEntry::Recover => None,
        };
        let Some(text) = values.advertise.clone() else {
            if founder.is_none() && listen.ip().is_unspecified() {
                if listen.port() != 0 && stays_in_its_cluster(data_dir, entry) {
                    return None;
                }
                self.problem(
                    "advertise",
                    format!("it is required, since other nodes cannot connect to {listen}"),
                    "give --advertise HOST:PORT with an address that other nodes can reach",
                );
            }
            return founder.or_else(|| (listen.port() != 0).then(|| listen.to_string()));
        };
        if let Err(problem) = check_host_port(&text) {
            let problem = format!("it {problem}");
            self.problem("advertise", problem, "give a HOST:PORT that other nodes can reach");
        } else if text.parse::<SocketAddr>().is_ok_and(|a| a.ip().is_unspecified()) {
            self.problem(
                "advertise",
                "nobody can dial an unspecified address",
                "give a HOST:PORT that other nodes can reach",
            );
        }
        // A member uses `founders` only to find other nodes. After a recovery it may run at another one's address.
        if let Some(founder) = founder.filter(|f| *f != text)
            && !stays_in_its_cluster(data_dir, entry)
        {
            self.problem(
                "advertise",
                format!("founders says {founder} for node {node}"),
                "give the same address in both settings",
            );
        }
        Some(text)
    }
}

/// Returns the time within which the members of an existing cluster would call these founders.
fn default_founding_wait(founders: &BTreeMap<NodeId, String>) -> Duration {
    if founders.len() == 1 {
        Duration::ZERO
    } else if founders.values().all(|address| is_loopback(address)) {
        FOUNDING_WAIT_LOOPBACK
    } else {
        FOUNDING_WAIT
    }
}

fn is_loopback(address: &str) -> bool {
    address.starts_with("localhost:")
        || address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback())
}

/// Returns whether the node continues in the cluster of its directory, which knows its address.
fn stays_in_its_cluster(data_dir: &Path, entry: &ClusterEntry) -> bool {
    match DirectoryOwner::read(data_dir).ok().flatten().and_then(|owner| owner.origin) {
        Some(Origin::WithOthers) => true,
        // With `join` it may give up the directory.
        Some(Origin::Alone) => matches!(entry, ClusterEntry::Recover),
        None => false,
    }
}

fn is_empty(dir: &Path) -> bool {
    std::fs::read_dir(dir).map_or(true, |mut entries| entries.next().is_none())
}

/// Returns N of `+N`.
fn parse_offset(text: &str) -> Option<u64> {
    text.strip_prefix('+')?.parse::<u32>().ok().map(u64::from)
}
