//! A network namespace for each node, connected to the user-space switch.
//!
//! Why it exists: only with real packets does a node experience loss, duplication and reordering as
//! in a network, including its kernel's retransmissions. It needs root, `ip` and a C compiler. The
//! harness has its own port of the switch, through which clients reach all nodes during any fault.
//!
//! Promises: namespaces, devices and sockets are removed when the value is dropped.

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tetrarch_testkit::process::{Process, dies_with_us};
use tetrarch_testkit::tools::{Source, compiled, plain, tool_async};
use tokio::net::UnixDatagram;
use tokio::time::{sleep, timeout};

use super::links::Links;
use super::packet_switch;
use crate::cluster::ClusterError;
use crate::cluster::tasks::TaskSet;

/// The port of the harness.
const OWN_PORT: u8 = 254;
/// The device inside a namespace.
const DEVICE: &str = "eth0";
/// The time limit for connecting a device to the switch.
const JOINED_WITHIN: Duration = Duration::from_secs(10);
/// How often the connection is checked.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The program that connects a TAP device to the switch.
const TAP: Source = Source { name: "tap", text: include_str!("../../../shim/tap.c"), flags: &[] };

/// A counter that distinguishes the clusters of one process.
static BUILT: AtomicU32 = AtomicU32::new(0);

/// All namespaces of a cluster.
#[derive(Debug)]
pub(crate) struct Namespaces {
    name: String,
    nodes: u8,
    net: [u8; 2],
    lines: Vec<Process>,
    sockets: PathBuf,
}

impl Namespaces {
    /// Creates the namespaces and their switch.
    pub(crate) async fn build(
        dir: &Path,
        tasks: &TaskSet,
        links: &Links,
        nodes: u32,
    ) -> Result<Self, ClusterError> {
        let unavailable = |why| ClusterError::Unavailable(format!("network namespaces: {why}"));
        let line = compiled(TAP, dir).await.map_err(unavailable)?;
        let process = std::process::id();
        let name = format!("tj{}x{}", process % 100_000, BUILT.fetch_add(1, Ordering::Relaxed));
        // The path of a socket must be short, which that of a run's directory may not be.
        let sockets = std::env::temp_dir().join(&name);
        fs::create_dir_all(&sockets)
            .map_err(ClusterError::io(format!("cannot make {}", sockets.display())))?;
        // Not seeded: which addresses are free does not depend on the test.
        let mut rng = fastrand::Rng::new();
        let net = [rng.u8(64..=250), rng.u8(..)];
        let nodes = u8::try_from(nodes).unwrap_or(u8::MAX);
        let mut built = Self { name, nodes, net, lines: Vec::new(), sockets };
        let mut ports = BTreeMap::new();
        for port in (1..=nodes).chain([OWN_PORT]) {
            ports.insert(port, built.port(port, &line).await.map_err(unavailable)?);
        }
        packet_switch::start(tasks, links, ports);
        Ok(built)
    }

    /// Returns the address of a node, or of the harness.
    pub(crate) fn address(&self, port: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, self.net[0], self.net[1], port)
    }

    /// Returns the command prefix that runs a command in the namespace of a node.
    pub(crate) fn inside(&self, port: u8) -> Vec<String> {
        if port == OWN_PORT {
            return Vec::new();
        }
        // Not `ip netns exec`: it copies all mounts too, and a disk that is mounted in a copy never
        // loses its power.
        vec!["nsenter".to_owned(), format!("--net=/run/netns/{}", self.space(port))]
    }

    fn space(&self, port: u8) -> String {
        format!("{}n{port}", self.name)
    }

    fn device(&self, port: u8) -> String {
        if port == OWN_PORT { self.name.clone() } else { DEVICE.to_owned() }
    }

    /// Creates a namespace with a device that is connected to the switch, and returns the switch's
    /// end.
    async fn port(&mut self, port: u8, program: &Path) -> Result<UnixDatagram, String> {
        let (space, device) = (self.space(port), self.device(port));
        if port != OWN_PORT {
            tool_async("ip", &["netns", "add", &space]).await?;
            tool_async("ip", &["-n", &space, "link", "set", "lo", "up"]).await?;
        }
        let address = format!("{}/24", self.address(port));
        let ethernet = packet_switch::ethernet(port);
        let steps: [&[&str]; 4] = [
            &["tuntap", "add", "dev", &device, "mode", "tap"],
            &["link", "set", "dev", &device, "address", &ethernet],
            &["addr", "add", &address, "dev", &device],
            &["link", "set", "dev", &device, "up"],
        ];
        for step in steps {
            let words = if port == OWN_PORT {
                step.to_vec()
            } else {
                [&["-n", space.as_str()], step].concat()
            };
            tool_async("ip", &words).await?;
        }
        let (here, there) =
            (self.sockets.join(format!("{port}s")), self.sockets.join(format!("{port}")));
        let line = UnixDatagram::bind(&here).map_err(|error| error.to_string())?;
        let mut words = self.inside(port);
        words.extend(dies_with_us().iter().map(|word| (*word).to_owned()));
        for word in [plain(program)?, &device, plain(&there)?, plain(&here)?] {
            words.push(word.to_owned());
        }
        let mut words = words.into_iter();
        let mut command = Command::new(words.next().unwrap_or_default());
        command.args(words);
        let process = Process::start(command).await.map_err(|error| error.to_string())?;
        self.lines.push(process);
        let joined = async {
            while line.connect(&there).is_err() {
                sleep(POLL_INTERVAL).await;
            }
        };
        let late = |_| format!("port {port} was not connected to the switch in time");
        timeout(JOINED_WITHIN, joined).await.map_err(late)?;
        Ok(line)
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        self.lines.clear();
        // Some of it may not exist; errors cannot be reported here.
        for port in 1..=self.nodes {
            drop(Command::new("ip").args(["netns", "del", &self.space(port)]).output());
        }
        drop(Command::new("ip").args(["link", "del", &self.name]).output());
        drop(fs::remove_dir_all(&self.sockets));
    }
}
