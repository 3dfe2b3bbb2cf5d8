//! Runs commands of the page in a shell, at nodes that do not lead the key of the request.
//!
//! The page's nodes are 127.0.0.1:7101 to 7103. `$LEASE`, `$CURSOR`, `$ETAG`, `$TOKEN`, `$SESSION`,
//! `$RECEIPT`, `$CONTEXT`, `$VECTOR` and `$RUN` stand for the last value in earlier outputs. The
//! output of `curl -sN` is endless, and is read as far as the page shows it.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Stdio;

use percent_encoding::percent_decode_str;
use reqwest::Method;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

use super::output::{OMITTED, lines_before_omission};
use super::page::Example;
use crate::support::cluster::Cluster;
use crate::support::node::search_path;
use crate::support::wait::wait_until;

/// The first node's port on the page; the others follow.
const FIRST_PORT: u16 = 7101;

/// The token with which the page's administrator requires tokens.
const ADMIN_TOKEN: &str = "the-token-of-the-administrator-root";

/// Longer than any example takes.
const COMMAND_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(60);

/// The values to remember from outputs: the variable, and the text before its value.
const REMEMBERED: [(&str, &str); 12] = [
    ("LEASE", "\"lease\":\""),
    ("LEASE", "{\"id\":\""),
    ("CURSOR", "\"next\":\""),
    ("CURSOR", "\"cursor\":\""),
    ("CURSOR", "kv-cursor: "),
    ("TOKEN", "\"token\":"),
    ("SESSION", "kv-session: "),
    ("RECEIPT", "kv-receipt: "),
    ("CONTEXT", "kv-context: "),
    ("VECTOR", "kv-vector: "),
    ("ETAG", "etag: "),
    ("RUN", "\"run\":"),
];

/// Runs examples.
pub(crate) struct Runner<'a> {
    cluster: &'a Cluster,
    variables: BTreeMap<&'static str, String>,
    /// The number of commands.
    pub(crate) commands: u64,
    /// The number of commands for a key, which were sent to a node that does not lead its group.
    pub(crate) for_a_key: u64,
}

impl<'a> Runner<'a> {
    pub(crate) fn new(cluster: &'a Cluster) -> Self {
        Self { cluster, variables: BTreeMap::new(), commands: 0, for_a_key: 0 }
    }

    /// Runs a command and returns its output, with the page's addresses.
    pub(crate) async fn run(&mut self, example: &Example) -> String {
        self.commands += 1;
        self.settle(&example.command).await;
        let command = self.addressed(&example.command).await;
        let mut shell = Command::new("bash");
        shell.args(["-c", &command]).stdin(Stdio::null()).kill_on_drop(true);
        shell.env("PATH", search_path()).env("TETRARCH_ENDPOINTS", self.cluster.url(1));
        shell.envs(&self.variables);
        let output = async {
            if command.starts_with("curl -sN ") {
                return first_lines(shell, lines_before_omission(&example.output)).await;
            }
            let output = shell.output().await.expect("bash can be started");
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).replace('\r', "")
        };
        let mut printed = tokio::time::timeout(COMMAND_TIMEOUT, output)
            .await
            .unwrap_or_else(|_| panic!("no end after {COMMAND_TIMEOUT:?}: {command}"));
        self.remember(&printed);
        for (node, port) in self.ports() {
            printed = printed.replace(&format!("127.0.0.1:{port}"), &page_address(node));
        }
        printed.trim_end().to_owned()
    }

    /// Waits until all nodes have what earlier commands have changed: the settings of the cluster, and the
    /// data of an eventual namespace that this command uses. A reader who types the commands is slower.
    async fn settle(&self, command: &str) {
        let namespace = command.split("/v1/ns/").nth(1).and_then(|path| path.split('/').next());
        let convergence = namespace.map(|name| format!("/v1/ns/{name}/convergence"));
        wait_until("the nodes have what was changed", async || {
            let mut epochs = BTreeSet::new();
            for id in self.cluster.ids() {
                epochs.insert(self.json(id, "/v1/cluster").await?["epoch"].as_u64());
            }
            if epochs.len() > 1 || epochs.contains(&None) {
                return Err(format!("epochs of the catalog: {epochs:?}"));
            }
            let Some(path) = &convergence else { return Ok(()) };
            // Other namespaces have no such state.
            let convergence = self.json(1, path).await?;
            match convergence["state"].as_str() {
                None | Some("converged") => Ok(()),
                Some(_) => Err(convergence.to_string()),
            }
        })
        .await;
    }

    async fn json(&self, node: u64, path: &str) -> Result<Value, String> {
        let url = format!("{}{path}", self.cluster.url(node));
        let ask = || self.cluster.api.request(Method::GET, &url);
        let send = async |request| {
            let answer = self.cluster.api.send(request).await;
            answer.map_err(|no_response| format!("{no_response:?}"))
        };
        let mut answer = send(ask()).await?;
        if answer.status == 401 {
            answer = send(ask().bearer_auth(ADMIN_TOKEN)).await?;
        }
        serde_json::from_slice(&answer.body).map_err(|error| error.to_string())
    }

    fn ports(&self) -> Vec<(u64, u16)> {
        self.cluster.ids().into_iter().map(|id| (id, self.cluster.node(id).port)).collect()
    }

    /// Returns the command with real addresses. A request for a key goes to a node that does not
    /// lead it.
    async fn addressed(&mut self, command: &str) -> String {
        let away = match self.leader_of(command).await {
            Some(leader) => {
                self.for_a_key += 1;
                self.cluster.ids().into_iter().find(|id| *id != leader)
            }
            None => None,
        };
        let mut command = command.to_owned();
        for (node, port) in self.ports() {
            let to = away.map_or(port, |id| self.cluster.node(id).port);
            command = command.replace(&page_address(node), &format!("127.0.0.1:{to}"));
        }
        command
    }

    async fn leader_of(&self, command: &str) -> Option<u64> {
        let path = command.split("/v1/ns/").nth(1)?;
        let path = path.split(['\'', '"', ' ', '?']).next()?;
        let (namespace, key) = path.split_once("/keys/").or_else(|| path.split_once("/locks/"))?;
        let key = percent_decode_str(key).collect::<Vec<u8>>();
        let key = percent_encoding::percent_encode(&key, percent_encoding::NON_ALPHANUMERIC);
        let at = self.cluster.url(1);
        let asked = format!("/v1/route?ns={namespace}&key={key}");
        let answer = self.cluster.api.get_path(&at, &asked).await.ok()?;
        let route: tetrarch::wire::RouteView = serde_json::from_slice(&answer.body).ok()?;
        route.leader
    }

    fn remember(&mut self, printed: &str) {
        for (name, before) in REMEMBERED {
            if let Some((_, value)) = printed.rsplit_once(before) {
                let end = if before.ends_with(' ') { '\n' } else { '"' };
                let value = value.split(end).next().unwrap_or_default();
                let value = if before.ends_with(':') {
                    value.chars().take_while(char::is_ascii_digit).collect()
                } else {
                    value.to_owned()
                };
                self.variables.insert(name, value);
            }
        }
    }
}

/// Returns the first lines of an endless output, and ends the command.
async fn first_lines(mut shell: Command, count: usize) -> String {
    let mut child = shell.stdout(Stdio::piped()).spawn().expect("bash can be started");
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut printed = String::new();
    for _ in 0..count {
        let Some(line) = lines.next_line().await.unwrap() else { return printed };
        printed.push_str(&line);
        printed.push('\n');
    }
    printed + OMITTED
}

fn page_address(node: u64) -> String {
    format!("127.0.0.1:{}", u64::from(FIRST_PORT) + node - 1)
}
