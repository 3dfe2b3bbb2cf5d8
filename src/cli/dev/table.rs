//! The table of the nodes of `dev`, with commands to try.
//!
//! Promises: the commands work as printed, in any directory. The token itself is never printed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde_json::json;

use super::super::{CommandError, print};
use super::DevArgs;
use super::settings::DevSettings;
use crate::cluster_grid::{data_groups, groups_led};
use crate::quote::argument;
use tetrarch_local_cluster::{NodeProcess, Regions, SecureFiles};
use tetrarch_wire::{ClusterView, GroupView};

/// What `dev` shows of its cluster.
struct Summary<'a> {
    /// `None` if the cluster requires a token that `dev` does not have.
    view: Option<&'a ClusterView>,
    settings: &'a DevSettings,
    files: &'a SecureFiles,
    children: &'a [NodeProcess],
    regions: Option<Regions>,
    /// The files of the authority and of the token.
    secure: Option<(PathBuf, PathBuf)>,
    /// The URLs of etcd's API.
    etcd: Vec<String>,
}

/// Prints the table, or the same as one JSON line.
pub(super) fn print(
    view: Option<&ClusterView>,
    settings: &DevSettings,
    files: &SecureFiles,
    children: &[NodeProcess],
    args: &DevArgs,
) -> Result<(), CommandError> {
    let regions = settings.regions()?;
    let secure = files.ca_file().map(absolute).zip(files.token_file().map(absolute));
    let etcd: Vec<String> =
        children.iter().filter_map(|c| Some(files.url(&args.etcd.address(c.node)?))).collect();
    let summary = Summary { view, settings, files, children, regions, secure, etcd };
    if args.json {
        summary.print_json();
    } else {
        summary.print_text(&absolute(args.data_dir.clone()));
    }
    Ok(())
}

fn absolute(path: PathBuf) -> PathBuf {
    std::path::absolute(&path).unwrap_or(path)
}

impl Summary<'_> {
    fn url(&self, node: u64) -> String {
        self.files.url(&self.settings.address(node))
    }

    fn zone(&self, node: u64) -> Option<String> {
        self.regions.as_ref()?.zone_of(node)
    }

    fn urls_in(&self, regions: &Regions, name: &str) -> Vec<String> {
        regions.nodes_in(name).into_iter().map(|node| self.url(node)).collect()
    }

    fn node_json(&self, child: &NodeProcess) -> serde_json::Value {
        let is_led = |group: &&GroupView| group.leader == Some(child.node);
        let leads = self.view.map(|view| view.groups.iter().filter(is_led).count());
        let mut node = json!({"node": child.node, "url": self.url(child.node), "pid": child.pid,
            "leads": leads, "log": child.log, "data_dir": child.dir});
        if let Some((fields, zone)) = node.as_object_mut().zip(self.zone(child.node)) {
            fields.insert("zone".to_owned(), json!(zone));
        }
        node
    }

    fn print_json(&self) {
        let nodes: Vec<_> = self.children.iter().map(|child| self.node_json(child)).collect();
        let mut fields = serde_json::Map::new();
        fields.insert("nodes".to_owned(), json!(nodes));
        fields.insert("groups".to_owned(), json!(self.view.map(|view| view.groups.len())));
        fields.insert("cluster".to_owned(), json!(self.view.map(|view| &view.cluster)));
        if let Some((ca_file, token_file)) = &self.secure {
            fields.insert("ca_file".to_owned(), json!(ca_file));
            fields.insert("token_file".to_owned(), json!(token_file));
        }
        if !self.etcd.is_empty() {
            fields.insert("etcd".to_owned(), json!(self.etcd));
        }
        if let Some(regions) = &self.regions {
            let names = regions.names().iter();
            let urls: BTreeMap<_, _> =
                names.map(|name| (name, self.urls_in(regions, name))).collect();
            fields.insert("regions".to_owned(), json!(urls));
            fields.insert("rtt_ms".to_owned(), json!(regions.rtt().as_millis()));
        }
        print::json(&fields.into());
    }

    fn print_text(&self, data_dir: &Path) {
        let mut table = comfy_table::Table::new();
        table.load_style(comfy_table::presets::NOTHING);
        let zone_title = self.regions.as_ref().map(|_| "zone");
        table.set_header(["node", "URL", "pid", "groups led"].into_iter().chain(zone_title));
        for NodeProcess { node, pid, .. } in self.children {
            let led = self.view.map_or("unknown".to_owned(), |view| {
                format!("{} of {}", groups_led(view, *node), data_groups(view).count())
            });
            let cells = [node.to_string(), self.url(*node), pid.to_string(), led];
            table.add_row(cells.into_iter().chain(self.zone(*node)));
        }
        print::lines(table);
        if !self.etcd.is_empty() {
            let urls = self.etcd.join(",");
            print::lines(format!("\netcd's API serves the namespace etcd at {urls}"));
        }
        let url = self.url(1);
        let mut further = String::new();
        if let Some(regions) = &self.regions {
            let rtt_ms = regions.rtt().as_millis();
            print::lines(format!(
                "\nThe regions are {rtt_ms} ms apart (round trip). Their endpoints are"
            ));
            for name in regions.names() {
                print::line(format!("{name}: {}", self.urls_in(regions, name).join(",")));
            }
            further = region_commands(regions, &url, data_dir);
        }
        let secure = self.secure.as_ref().map(|(ca, token)| (ca.as_path(), token.as_path()));
        print::lines(advice(&url, secure, self.view.is_none(), &further));
    }
}

/// Returns commands that give a namespace a home in the first region, and cut that region off.
fn region_commands(regions: &Regions, url: &str, data_dir: &Path) -> String {
    let region = regions.names().first().map_or("", String::as_str);
    let dir = argument(data_dir.display());
    format!(
        "  tetrarch ns create orders --home {region} --endpoint {url}\n  \
         tetrarch dev --data-dir {dir} --cut-off {region}\n  \
         tetrarch dev --data-dir {dir} --heal\n"
    )
}

/// Returns commands for the first node, with the files that they need, and then the further ones.
fn advice(url: &str, secure: Option<(&Path, &Path)>, lacks_token: bool, further: &str) -> String {
    let mut text = "\nThe cluster is ready".to_owned();
    match secure {
        None if lacks_token => {
            text.push_str(
                ", and requires a token. Name its file in TETRARCH_TOKEN_FILE, and try\n",
            );
        }
        None => text.push_str(". Try\n"),
        Some((ca_file, token_file)) => {
            text.push_str(", with TLS, and requires a token. Try\n  export TETRARCH_CA_FILE=");
            text.push_str(&argument(ca_file.display()));
            text.push_str("\n  export TETRARCH_TOKEN_FILE=");
            text.push_str(&argument(token_file.display()));
            text.push('\n');
        }
    }
    text.push_str(&format!(
        "  tetrarch kv put --endpoint {url} hello world\n  \
         tetrarch cluster status --endpoint {url}\n"
    ));
    if secure.is_some() {
        // Other users of the machine see the arguments of curl, but not the value of this one.
        text.push_str(&format!(
            "  curl --cacert \"$TETRARCH_CA_FILE\" --oauth2-bearer \"$(cat \"$TETRARCH_TOKEN_FILE\")\" \
             {url}/v1/ns/default/keys/hello\n"
        ));
    }
    text.push_str(further);
    text.push_str(&format!("The web UI is at {url}/ui\nCtrl-C stops it."));
    text
}
