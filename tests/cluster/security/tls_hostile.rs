//! Hostile clients of a node that requires TLS: it goes on, and its memory stays bounded.

use std::time::Duration;

use tempfile::TempDir;
use tetrarch::client::{ClientFiles, ReadMode};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::security::tls::{
    DAY, authority, certificate, client, client_with, flags, secure, wait_ready,
};
use crate::support::node::Node;
use crate::support::ports;
use crate::support::seed;

/// Connections that begin a handshake and do not go on.
const UNFINISHED: usize = 2_000;

/// The memory that so many handshakes may use, in KiB.
const MEMORY_MAX_KIB: u64 = 400 * 1024;

/// Returns the resident memory of a process in KiB.
fn memory(node: &Node) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", node.pid())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
    line.trim().trim_end_matches(" kB").parse().unwrap()
}

/// The beginning of a handshake with this version, and random bytes after it.
fn hello(version: u8, length: u16, rng: &mut fastrand::Rng) -> Vec<u8> {
    let mut bytes = vec![0x16, 3, version];
    bytes.extend(length.to_be_bytes());
    bytes.extend([1, 0, 0, 200, 3, version]);
    bytes.extend((0..rng.usize(0..300)).map(|_| rng.u8(..)));
    bytes
}

#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hostile_tls_clients_do_not_harm_others() {
    // An ordinary user begins with a limit of 1,024 open files.
    tetrarch::runtime::descriptors::Descriptors::raise();
    let mut rng = seed::seeded();
    let root = TempDir::with_prefix("tetrarch-test-").unwrap();
    let directory = authority(root.path());
    let port = ports::free(1)[0];
    let mut flags = flags(&certificate(&directory, 1), "required");
    flags.extend(["--founders".to_owned(), format!("1=127.0.0.1:{port}")]);
    let mut node = Node::new(1, port, &root.path().join("data"), root.path(), &flags);
    node.start();
    let good = client(&directory, vec![secure(&node.url())]);
    wait_ready(&good, &mut node).await;
    let before = memory(&node);

    // All versions, true and wrong lengths; the node answers or closes, or waits for more.
    let mut open = Vec::new();
    for number in 0..UNFINISHED {
        let mut stream = TcpStream::connect(node.address()).await.unwrap();
        let length = if number % 2 == 0 { 204 } else { rng.u16(..) };
        let version = rng.u8(0..6);
        stream.write_all(&hello(version, length, &mut rng)).await.unwrap();
        open.push(stream);
    }
    // A chain of certificates that is far longer than any real one.
    let user = directory.create_client("mallory", DAY).unwrap();
    let chain = std::fs::read_to_string(&user.certificate).unwrap().repeat(1_000);
    let long = root.path().join("long.pem");
    std::fs::write(&long, chain).unwrap();
    let files = ClientFiles::default().authority(directory.authority()).certificate(long, user.key);
    let bad = client_with(&files, vec![secure(&node.url())]);
    for _ in 0..20 {
        // The client tries again and again until it is dropped.
        let tried = bad.get("default", b"k", ReadMode::Stale);
        let tried = tokio::time::timeout(Duration::from_millis(100), tried).await;
        assert!(!matches!(tried, Ok(Ok(_))), "{tried:?}");
    }

    good.put("default", b"k", "v".into()).await.unwrap();
    let after = memory(&node);
    println!("{before} KiB before, {after} KiB with {UNFINISHED} unfinished handshakes");
    assert!(after < before + MEMORY_MAX_KIB);
    assert!(node.exited().is_none(), "{}", node.tail());
    // The node closes them all: by an error at once, or when the time of the handshake is over.
    for mut stream in open {
        let mut rest = Vec::new();
        drop(stream.read_to_end(&mut rest).await);
    }
    good.put("default", b"k", "w".into()).await.unwrap();
    assert_eq!(node.count_in_log("panicked"), 0, "{}", node.tail());
}
