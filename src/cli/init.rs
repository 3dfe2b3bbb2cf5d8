//! `tetrarch init`: writes the files of a cluster whose nodes have separate keys, or those of further nodes for it.
//!
//! Promises: no existing file is changed, and no machine is contacted. Directories are written under a temporary
//! name, and appear only when they are complete and their settings pass the checks of `serve`.

mod address;
mod environment;
pub(crate) mod files;
mod node;
mod prometheus;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::json;
use toml::Table;

pub(crate) use self::address::Address;
pub(crate) use self::node::{ADMIN_ENV, ADMIN_TOKEN, CA, admin_env};
use self::node::{CA_DIR, Cluster, ENVIRONMENT, Node, SECRET, hash_of};
use super::quote::argument;
use super::{CommandError, auth, cert, print};
use crate::connection::print_warning;
use tetrarch_runtime::Env;
use tetrarch_tls::CertificateDirectory;

/// The flags of a new cluster. An added node has the settings of the others.
const NEW_CLUSTER_FLAGS: [&str; 5] =
    ["backup_to", "backup_every", "backup_keep", "env_file", "local"];

/// The directories that the systemd unit makes read-only, hides, or empties when the service stops; and that of the data.
const SANDBOXED: [&str; 9] =
    ["/boot", "/dev", "/etc", "/home", "/root", "/tmp", "/usr", "/var/lib/tetrarch", "/var/tmp"];

#[derive(Debug, Args)]
pub(super) struct InitArgs {
    /// The nodes' IP addresses or DNS names, as other nodes and clients reach them; the default port is 7101.
    #[arg(required = true, value_name = "HOST[:PORT]", value_delimiter = ',')]
    addresses: Vec<Address>,
    /// The directory for the files. It must be new or empty, except with --add.
    #[arg(long, alias = "out", default_value = "cluster")]
    dir: PathBuf,
    /// The location of scheduled backups: s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX, or a
    /// directory that all nodes share.
    #[arg(long, value_name = "LOCATION")]
    backup_to: Option<String>,
    /// The time between two scheduled backups.
    #[arg(long, value_name = "DURATION", default_value = "24h", requires = "backup_to")]
    backup_every: String,
    /// For how many intervals to keep backups.
    #[arg(long, value_name = "N", default_value_t = 14, requires = "backup_to")]
    backup_keep: u32,
    /// A file with NAME=VALUE lines for the nodes' environment: the credentials of the bucket.
    #[arg(long, value_name = "FILE")]
    env_file: Option<PathBuf>,
    /// A further name by which clients reach every node, such as that of a load balancer; can be repeated.
    #[arg(long = "host", value_name = "NAME_OR_IP", value_delimiter = ',')]
    hosts: Vec<String>,
    /// For a rehearsal on this machine: each node runs from its directory, and keeps its data there.
    #[arg(long)]
    local: bool,
    /// Writes the directories of nodes that join the cluster in --dir, to grow it or to replace a node.
    #[arg(long, conflicts_with_all = NEW_CLUSTER_FLAGS)]
    add: bool,
    /// The id of the first node [default: one above the highest in --dir].
    #[arg(long, value_name = "ID", value_parser = clap::value_parser!(u32).range(1..))]
    node: Option<u32>,
    /// Prints the result as JSON.
    #[arg(long)]
    json: bool,
}

pub(super) fn run(args: &InitArgs, env: &Env) -> Result<(), CommandError> {
    let dir = files::absolute(&args.dir)?;
    let (cluster, nodes) = if args.add { add(args, dir, env)? } else { create(args, dir, env)? };
    let dir_of = |node: &Node| args.dir.join(node.name());
    if args.json {
        let view = |node: &Node| {
            let address = node.address.to_string();
            json!({"node": node.id, "address": address, "dir": dir_of(node)})
        };
        print::json(&json!({"dir": args.dir, "nodes": nodes.iter().map(view).collect::<Vec<_>>()}));
        return Ok(());
    }
    for node in &nodes {
        print::line(format!("{}  {}", dir_of(node).display(), node.address));
    }
    let dir = argument(args.dir.display());
    print::note(match cluster.is_local {
        true => {
            format!("next: start each with `tetrarch serve --config {dir}/node-N/tetrarch.toml`")
        }
        false => "next: copy each to its machine, and run `sudo sh node-N/install.sh` there".into(),
    });
    print::note(match args.add {
        true => {
            format!("then: update the endpoints in {dir}/{ADMIN_ENV}, and Prometheus's targets")
        }
        false => format!("then: `. {dir}/{ADMIN_ENV}` connects your shell. Keep {dir} secret"),
    });
    Ok(())
}

/// Writes the directory of a new cluster.
fn create(args: &InitArgs, dir: PathBuf, env: &Env) -> Result<(Cluster, Vec<Node>), CommandError> {
    if !files::is_unused(&dir) {
        return Err(CommandError::usage(format!(
            "{} exists and is not changed: choose another --dir, or add nodes to its cluster with --add",
            args.dir.display()
        )));
    }
    let nodes = number(args, 1, args.local)?;
    let backup_to = args.backup_to.clone().unwrap_or_default();
    let is_sandboxed = |dir: &&str| !args.local && Path::new(&backup_to).starts_with(dir);
    if let Some(dir) = SANDBOXED.into_iter().find(is_sandboxed) {
        return Err(CommandError::usage(format!(
            "the service cannot keep backups below {dir}: give --backup-to a bucket, or a shared directory \
             such as /mnt/backups"
        )));
    }
    let founders: Vec<_> = nodes.iter().map(|it| format!("{}={}", it.id, it.address)).collect();
    let admin_token = auth::token()?;
    let mut settings = Table::from_iter([
        ("founders".to_owned(), founders.into()),
        ("admin_token_sha256".to_owned(), hash_of(&admin_token).into()),
    ]);
    if args.backup_to.is_some() {
        settings.insert("backup_to".to_owned(), backup_to.as_str().into());
        settings.insert("backup_every".to_owned(), args.backup_every.as_str().into());
        settings.insert("backup_keep".to_owned(), args.backup_keep.into());
    }
    let staged = files::stage(dir.parent().filter(|_| !dir.exists()).unwrap_or(&dir))?;
    let ca = CertificateDirectory::new(staged.path().join(CA_DIR), &*env.clock);
    ca.create_authority().map_err(cert::failed)?;
    let mut for_admin = Vec::new();
    if let Some(file) = &args.env_file {
        for_admin.push((ENVIRONMENT, environment::read(file)?));
    }
    let shared = [&for_admin[..], &[(SECRET, auth::token()? + "\n")]].concat();
    let endpoints = nodes.iter().map(|node| node.address.url()).collect();
    let mut cluster = Cluster { dir, is_local: args.local, settings, shared, endpoints };
    cluster.add_hosts(&args.hosts);
    for_admin.push((ADMIN_TOKEN, admin_token + "\n"));
    for_admin.push((ADMIN_ENV, cluster.admin_env()));
    files::write_all(staged.path(), &for_admin)?;
    prometheus::write(staged.path(), &files::read(&ca.authority())?)?;
    for node in &nodes {
        cluster.write_node(node, &ca, staged.path())?;
        prometheus::write_target(staged.path(), node)?;
    }
    files::publish(staged.path(), &cluster.dir)?;
    if nodes.len() < 3 {
        print_warning("a cluster of fewer than three nodes is unavailable while any node is down");
    }
    if backup_to.contains("://") && args.env_file.is_none() {
        print_warning(&format!(
            "without --env-file the nodes have no credentials for {backup_to}: put them into a file \
             `{ENVIRONMENT}` in each node's directory"
        ));
    }
    Ok((cluster, nodes))
}

/// Writes the directories of nodes that join.
fn add(args: &InitArgs, dir: PathBuf, env: &Env) -> Result<(Cluster, Vec<Node>), CommandError> {
    let (mut cluster, highest) = Cluster::read(dir)?;
    let nodes = number(args, highest + 1, cluster.is_local)?;
    // A replacement may have the address of a dead node.
    let added: Vec<_> = nodes.iter().map(|node| node.address.url()).collect();
    cluster.endpoints.retain(|url| !added.contains(url));
    if cluster.endpoints.is_empty() {
        return Err(CommandError::usage(
            "these are the addresses of all nodes, so none is left to join: replace one node at a time",
        ));
    }
    cluster.settings.insert("join".to_owned(), cluster.endpoints.clone().into());
    cluster.endpoints.extend(added);
    cluster.add_hosts(&args.hosts);
    let ca = CertificateDirectory::new(cluster.dir.join(CA_DIR), &*env.clock);
    let staged = files::stage(&cluster.dir)?;
    for node in &nodes {
        refuse_used_id(&cluster.dir, node)?;
        cluster.write_node(node, &ca, staged.path())?;
    }
    for node in &nodes {
        prometheus::write_target(&cluster.dir, node)?;
        files::publish(&staged.path().join(node.name()), &cluster.dir.join(node.name()))?;
    }
    Ok((cluster, nodes))
}

fn refuse_used_id(dir: &Path, node: &Node) -> Result<(), CommandError> {
    let paths = [dir.join(node.name()), prometheus::target(dir, node)];
    let Some(found) = paths.iter().find(|path| path.exists()) else { return Ok(()) };
    Err(CommandError::usage(format!(
        "{} exists and is not changed: give --node an id that no node ever had",
        found.display()
    )))
}

/// Gives ids to the addresses, and refuses those at which the nodes could not run.
fn number(args: &InitArgs, first: u64, is_local: bool) -> Result<Vec<Node>, CommandError> {
    let mut nodes: Vec<Node> = Vec::new();
    for (id, address) in (args.node.map_or(first, u64::from)..).zip(&args.addresses) {
        let is_alone = args.addresses.len() == 1 && !args.add;
        let shares_host = nodes.iter().any(|node| node.address.host == address.host);
        if nodes.iter().any(|node| node.address == *address) {
            let text = format!("{address} is given twice: give each node its own address");
            return Err(CommandError::usage(text));
        }
        if !is_local && (shares_host || (address.is_loopback() && !is_alone)) {
            return Err(CommandError::usage(format!(
                "{address} is not the address of a separate machine: give one machine for each node, or \
                 --local to rehearse on this one"
            )));
        }
        if !is_local && address.listen().port() < 1024 {
            let text = format!("the service may not listen on {address}: give a port from 1024 on");
            return Err(CommandError::usage(text));
        }
        nodes.push(Node { id, address: address.clone() });
    }
    Ok(nodes)
}
