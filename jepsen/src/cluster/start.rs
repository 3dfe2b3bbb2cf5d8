//! Starts a cluster and waits until it is ready.
//!
//! Why it exists: all founding members must know the ports before any is bound, so that another
//! process may take one meanwhile; then all nodes start again with other ports.

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::Duration;

use tetrarch_testkit::disk::Disk;
use tetrarch_testkit::ports::PortBlock;
use tetrarch_testkit::tools::compiled;
use tokio::net::TcpListener;

use crate::node_urls::NodeUrls;

use super::network::links::Links;
use super::network::netns::Namespaces;
use super::network::packet_switch::NODE_PORT;
use super::network::proxy;
use super::node::{ClusterEntry, NodeAddress, NodeCommand, TestNode};
use super::secure_files::SecureFiles;
use super::shim::{FAULT, Shim};
use super::status::StatusClient;
use super::tasks::TaskSet;
use super::{Backend, Cluster, ClusterError, ClusterOptions, Growth};

/// The maximum number of founding members.
const NODES_MAX: u32 = 9;
/// The highest number of a node behind a proxy: each address has one, and each pair of numbers has
/// links.
const PROXIED_MAX: u32 = 120;
/// How many nodes can join in namespaces, which are all made at the start.
const NAMESPACES_SPARE: u32 = 4;
/// The number of starts after which a taken port is not considered the cause any more.
const STARTS_MAX: u32 = 5;
/// The message of a node whose port was taken.
const PORT_TAKEN: &str = "cannot listen on";
/// The time limit for a cluster to become ready and to distribute its leaders.
const UP_WITHIN: Duration = Duration::from_secs(90);
/// How often that is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) async fn bootstrap(options: ClusterOptions) -> Result<Cluster, ClusterError> {
    if !(1..=NODES_MAX).contains(&options.nodes) {
        let nodes = options.nodes;
        return Err(ClusterError::Broken(format!("{nodes} nodes: give 1 to {NODES_MAX}")));
    }
    if options.backend == Backend::Proxy && options.secure && !proxy::has_own_addresses() {
        return Err(ClusterError::Unavailable(
            "--secure needs a loopback address for each node. On macOS, run: \
             for n in $(seq 120); do sudo ifconfig lo0 alias 127.0.1.$n; done"
                .to_owned(),
        ));
    }
    let logs = options.dir.join("nodes");
    fs::create_dir_all(&logs)
        .map_err(ClusterError::io(format!("cannot make {}", logs.display())))?;
    let secure = match options.secure {
        true => Some(SecureFiles::create(&options).await?),
        false => None,
    };
    let node_command = Arc::new(NodeCommand {
        binary: options.binary.clone(),
        older_binary: options.older_binary.clone(),
        flags: options.flags.clone(),
        environment: options.environment.clone(),
        secure,
        etcd_namespace: options.etcd_namespace.clone(),
    });
    let mut tries = 0;
    loop {
        tries += 1;
        let cluster = make_nodes(&options, &node_command).await?;
        match wait_until_ready(&cluster).await? {
            None => {
                wait_for_preferred_leaders(&cluster).await?;
                return Ok(cluster);
            }
            Some(node) if tries == STARTS_MAX => {
                let words = format!("node {node} found no free port in {tries} tries");
                return Err(ClusterError::Broken(words));
            }
            Some(_) => cluster.stop().await,
        }
    }
}

/// Creates all nodes, their network and their disks, without processes.
async fn make_nodes(
    options: &ClusterOptions,
    node_command: &Arc<NodeCommand>,
) -> Result<Cluster, ClusterError> {
    let credentials = node_command.secure.as_ref().map(SecureFiles::credentials);
    let last = match options.backend {
        _ if !options.grows => options.nodes,
        Backend::Proxy => PROXIED_MAX,
        Backend::Namespaces => options.nodes + NAMESPACES_SPARE,
    };
    let (tasks, links) = (TaskSet::default(), Links::of_length(last, options.link_delay));
    let mut addresses = BTreeMap::new();
    let namespaces = match options.backend {
        Backend::Proxy => None,
        Backend::Namespaces => Some(Namespaces::build(&options.dir, &tasks, &links, last).await?),
    };
    for number in 1..=options.nodes {
        let own = namespaces.as_ref().map(|namespaces| own_namespace(namespaces, number));
        let address = node_address(options, &tasks, &links, own, number).await?;
        addresses.insert(number, address);
    }
    let founders: Vec<String> = addresses
        .iter()
        .map(|(number, address)| format!("{number}={}", address.advertise))
        .collect();
    let entry = ClusterEntry::Found(founders.join(","));
    let mut cluster = Cluster {
        backend: match options.backend {
            Backend::Proxy => "proxy",
            Backend::Namespaces => "namespaces",
        },
        test_nodes: parking_lot::RwLock::default(),
        urls: NodeUrls::default(),
        logs: parking_lot::Mutex::default(),
        copies_slowly: AtomicBool::new(false),
        growth: Some(Growth {
            options: options.clone(),
            node_command: Arc::clone(node_command),
            next: AtomicU32::new(options.nodes + 1),
            last,
        }),
        links,
        tasks,
        status_client: StatusClient::new(credentials).map_err(ClusterError::Broken)?,
        missing: Vec::new(),
        namespaces: parking_lot::Mutex::new(namespaces),
    };
    for (number, address) in addresses {
        let mut test_node = TestNode::new(number, address, entry.clone(), node_command);
        test_node.is_older = options.older_binary.is_some() && number <= options.nodes.div_ceil(2);
        let missing = add_disk_and_shim(&mut test_node, options).await;
        // What is missing is the same for all nodes.
        for why in missing {
            if !cluster.missing.contains(&why) {
                cluster.missing.push(why);
            }
        }
        test_node.wipe().map_err(ClusterError::io("cannot empty a data directory"))?;
        cluster.urls.add(number, test_node.url());
        cluster.register_node(test_node);
    }
    Ok(cluster)
}

/// Adds the requested disk and shim to a node; returns what this machine does not support. The
/// faults that need it are skipped.
pub(super) async fn add_disk_and_shim(
    test_node: &mut TestNode,
    options: &ClusterOptions,
) -> Vec<String> {
    let mut missing = Vec::new();
    if options.own_disks {
        match Disk::make(&options.dir, test_node.number.into()).await {
            Ok(disk) => {
                test_node.data = disk.at.join("data");
                test_node.disk = Some(disk);
            }
            Err(why) => missing.push(format!("separate disks for the nodes: {why}")),
        }
    }
    if options.shim || options.shim_if_possible {
        // The directory must exist, so that its path without links can be determined.
        let dir =
            test_node.disk.as_ref().map_or_else(|| options.dir.join("data"), |d| d.at.clone());
        let control = options.dir.join(format!("shim-{}", test_node.number));
        let library = match cfg!(target_os = "linux") {
            true => compiled(FAULT, &options.dir).await,
            false => Err("it needs Linux".to_owned()),
        };
        let made = match library {
            Ok(library) => fs::create_dir_all(&dir)
                .and_then(|()| Shim::make(&library, &control, &dir))
                .map_err(|error| error.to_string()),
            Err(why) => Err(why),
        };
        match made {
            Ok(shim) => test_node.shim = Some(shim),
            Err(why) if options.shim => missing.push(format!("the fault shim: {why}")),
            Err(_) => {}
        }
    }
    missing
}

/// Returns the address of a node in its namespace, and the command prefix that enters it.
pub(super) fn own_namespace(namespaces: &Namespaces, number: u32) -> (Ipv4Addr, Vec<String>) {
    let index = u8::try_from(number).expect("there are few namespaces");
    (namespaces.address(index), namespaces.inside(index))
}

/// Returns the address of a node: behind its proxy, or in its namespace.
pub(super) async fn node_address(
    options: &ClusterOptions,
    tasks: &TaskSet,
    links: &Links,
    namespace: Option<(Ipv4Addr, Vec<String>)>,
    number: u32,
) -> Result<NodeAddress, ClusterError> {
    let (own, (port, advertised), inside) = match namespace {
        Some((own, inside)) => (own, (NODE_PORT, NODE_PORT), inside),
        None => (proxy::own_address(number), behind_proxy(tasks, links, number).await?, Vec::new()),
    };
    Ok(NodeAddress {
        listen: (own, port).into(),
        advertise: format!("{own}:{advertised}"),
        source: own.into(),
        inside,
        data: options.dir.join(format!("data/{number}")),
        log: log_file(&options.dir, number),
    })
}

/// Returns the log of a node of the cluster with this directory.
pub fn log_file(dir: &Path, number: u32) -> PathBuf {
    dir.join(format!("nodes/{number}.log"))
}

/// Starts the proxy of a node; returns the port of the node and that of the proxy.
async fn behind_proxy(
    tasks: &TaskSet,
    links: &Links,
    number: u32,
) -> Result<(u16, u16), ClusterError> {
    let own = proxy::own_address(number);
    let what = format!("no proxy can listen on {own}");
    let block = PortBlock::reserve(own).map_err(ClusterError::io(&what))?;
    // The port between these is for etcd's API.
    let (port, proxy_port) = (block.first(), block.first() + 2);
    let listener = TcpListener::bind((own, proxy_port)).await.map_err(ClusterError::io(what))?;
    proxy::start(tasks, links, number, listener, (own, port).into());
    tasks.spawn("port reservation", async move {
        let _until_the_cluster_stops = block;
        std::future::pending::<()>().await;
    });
    Ok((port, proxy_port))
}

/// Starts all nodes and waits until they are ready; returns a node whose port was taken.
async fn wait_until_ready(cluster: &Cluster) -> Result<Option<u32>, ClusterError> {
    for (number, test_node) in cluster.test_nodes() {
        let started = test_node.lock().await.start().await;
        started.map_err(ClusterError::io(format!("node {number} cannot be started")))?;
    }
    let up = async {
        loop {
            let mut waiting = false;
            for (number, test_node) in cluster.test_nodes() {
                let mut test_node = test_node.lock().await;
                if !test_node.runs() {
                    if test_node.log_text().contains(PORT_TAKEN) {
                        return Ok(Some(number));
                    }
                    let tail = test_node.tail();
                    let words = format!("node {number} ended at its start:\n{tail}");
                    return Err(ClusterError::Broken(words));
                }
                waiting |= cluster.status_client.ready(&test_node.url()).await.is_err();
            }
            if !waiting {
                return Ok(None);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let late = || ClusterError::Broken(format!("the cluster was not ready within {UP_WITHIN:?}"));
    tokio::time::timeout(UP_WITHIN, up).await.unwrap_or_else(|_| Err(late()))
}

/// Waits until every group is led by its preferred leader.
pub(super) async fn wait_for_preferred_leaders(cluster: &Cluster) -> Result<(), ClusterError> {
    let home = async {
        loop {
            let views = cluster.views().await;
            let is_home = |view: &super::View| {
                view.groups.iter().all(|group| group.leader == Some(group.preferred))
            };
            if views.len() == cluster.nodes().len() && views.iter().all(is_home) {
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let late = |_| {
        let words = format!("leaders were not distributed within {UP_WITHIN:?}");
        ClusterError::Broken(words)
    };
    tokio::time::timeout(UP_WITHIN, home).await.map_err(late)
}
