//! Runs nginx and HAProxy before a node, with the configurations that docs/guides/install.md prints.
//!
//! Promises: only the addresses of a configuration are replaced, and its TLS is left out, with which
//! `tests/packages/three_machines.py` runs it. The proxy ends with the value.

use std::process::Stdio;

use tempfile::TempDir;
use tokio::process::{Child, Command};

use super::cluster::Cluster;
use super::command::require_tool;
use super::ports;
use super::wait::wait_until;

const PAGE: &str = include_str!("../../docs/guides/install.md");

/// What people usually write for a sub-path. nginx then decodes and normalises paths, and has its
/// default limits.
const USUAL_NGINX: &str =
    "server { listen 8443; location /kv/ { proxy_pass http://10.0.0.1:7101/; } }";

/// A proxy and its configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Nginx,
    UsualNginx,
    HaProxy,
}

/// A running proxy.
#[derive(Debug)]
pub(crate) struct Proxy {
    /// The URL under which it serves the node.
    pub(crate) url: String,
    _process: Child,
    _dir: TempDir,
}

impl Proxy {
    /// Starts a proxy before node 1; returns `None` if the test is left out.
    pub(crate) async fn start(kind: Kind, cluster: &Cluster) -> Option<Self> {
        let program = if kind == Kind::HaProxy { "haproxy" } else { "nginx" };
        require_tool(program, program)?;
        let (dir, address) = (TempDir::new().unwrap(), format!("127.0.0.1:{}", ports::free(1)[0]));
        let printed = if kind == Kind::UsualNginx { USUAL_NGINX } else { printed(program) };
        let mut text = without_tls(printed).replace("listen 8443", &format!("listen {address}"));
        text = text.replace("bind :8443", &format!("bind {address}"));
        for node in 1..=3 {
            let real = cluster.url(1).replace("http://", "");
            text = text.replace(&format!("10.0.0.{node}:7101"), &real);
        }
        assert!(text.contains(&address) && !text.contains("10.0.0."), "{text}");
        let mut command = Command::new(program);
        if kind == Kind::HaProxy {
            command.args(["-db", "-f"]);
        } else {
            text = whole_nginx_file(&text);
            command.args(["-e", "stderr", "-p"]).arg(dir.path()).arg("-c");
        }
        let file = dir.path().join("proxy.conf");
        std::fs::write(&file, text).unwrap();
        let mut process =
            command.arg(file).stdin(Stdio::null()).kill_on_drop(true).spawn().unwrap();
        let url = format!("http://{address}/kv");
        wait_until("the proxy serves the node", async || {
            assert_eq!(process.try_wait().unwrap(), None, "{program} has ended");
            let answer = cluster.api.get_path(&url, "/readyz").await;
            let status = answer.map_err(|error| format!("{error:?}"))?.status;
            if status == 200 { Ok(()) } else { Err(format!("status {status}")) }
        })
        .await;
        Some(Self { url, _process: process, _dir: dir })
    }
}

/// Returns the code block of the page that is marked with this language.
fn printed(language: &str) -> &'static str {
    let (_, rest) = PAGE.split_once(&format!("```{language}\n")).expect("the page has the block");
    rest.split_once("```").expect("the block ends").0
}

fn without_tls(configuration: &str) -> String {
    let lines: Vec<&str> = configuration.lines().filter(|line| !line.contains("ssl_")).collect();
    lines
        .join("\n")
        .replace(" ssl;", ";")
        .replace("https://", "http://")
        .replace(" ssl crt /etc/proxy/kv.pem", "")
        .replace("ssl ca-file /etc/proxy/ca.pem verifyhost kv.example alpn h2", "proto h2")
        + "\n"
}

/// Returns the file of one process that includes `site` and writes only below its prefix.
pub(crate) fn whole_nginx_file(site: &str) -> String {
    let kinds = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let paths = kinds.map(|kind| format!("{kind}_temp_path {kind};")).join(" ");
    format!(
        "daemon off; master_process off; pid nginx.pid; error_log stderr crit; events {{}}\n\
         http {{ access_log off; {paths}\n{site}\n}}\n"
    )
}
