//! Tests of connections whose certificates end or are renewed.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tempfile::TempDir;

use super::support::{A, B, ECHO, HOLD, Node, TIME, eventually, node_in, settled};
use crate::{PeerOptions, PeerSecurity, Priority, Transport};
use tetrarch_model::NodeId;
use tetrarch_runtime::Env;
use tetrarch_runtime::clock::ShiftedClock;
use tetrarch_tls::{CertificateDirectory, NodeFiles, NodeTls};

const HOUR_MS: i64 = 3_600_000;
const DAY: Duration = Duration::from_secs(86_400);

/// A node whose certificate ends in a day, with a wall clock that the test sets.
struct Member {
    node: Node,
    clock: Arc<ShiftedClock>,
    tls: NodeTls,
    files: NodeFiles,
}

/// Returns A, which is connected to B, and their authority.
async fn connected() -> (Member, Member, CertificateDirectory, TempDir) {
    let root = tempfile::tempdir().unwrap();
    let directory = CertificateDirectory::new(root.path(), &*Env::tokio().clock);
    directory.create_authority().unwrap();
    let member = async |id: NodeId| {
        let clock = Arc::new(ShiftedClock::default());
        let env = Env { clock: clock.clone(), ..Env::tokio() };
        let files = directory.create_node(id, &[], DAY).unwrap();
        let tls = NodeTls::load(files.clone(), id, &*clock).unwrap();
        tls.follow_files(&env, Vec::new());
        let security = PeerSecurity { tls: Some(tls.clone()), ..PeerSecurity::default() };
        let node = node_in(env, id, PeerOptions { security, ..PeerOptions::default() }).await;
        Member { node, clock, tls, files }
    };
    let (a, b) = (member(A).await, member(B).await);
    a.node.policy.addresses.lock().insert(B, b.node.address.clone());
    settled(&a.node.peers, B).await;
    (a, b, directory, root)
}

#[tokio::test]
async fn each_node_closes_a_connection_when_its_certificates_end() {
    for is_at_accepting_node in [false, true] {
        let (a, b, _directory, _root) = connected().await;
        let late = if is_at_accepting_node { &b } else { &a };
        let held = a.node.peers.call(B, HOLD, Priority::Data, Bytes::new(), 2 * TIME);
        let end = async {
            eventually("B has the call", || b.node.handler.started.load(Ordering::SeqCst) == 1)
                .await;
            late.clock.shift(25 * HOUR_MS);
        };
        let (result, ()) = tokio::join!(tokio::time::timeout(TIME, held), end);
        let error = result.expect("the connection ends").unwrap_err().to_string();
        assert!(is_at_accepting_node || error.contains("has expired"), "{error}");
    }
}

#[tokio::test]
#[allow(clippy::disallowed_methods, reason = "certificates are no files of a simulation")]
async fn no_call_fails_when_certificates_are_renewed() {
    let (a, b, directory, _root) = connected().await;
    let (peers, old_end) = (&a.node.peers, a.tls.end());
    let shift = |hours: i64| [&a, &b].map(|member| member.clock.shift(hours * HOUR_MS));
    let connections = || peers.watch(B).borrow().connections;
    let echo = || peers.call(B, ECHO, Priority::Data, Bytes::from_static(b"x"), TIME);
    let suspects = peers.suspects();
    let held = peers.call(B, HOLD, Priority::Data, Bytes::from_static(b"held"), 3 * TIME);
    let renew = async {
        eventually("B has the call", || b.node.handler.started.load(Ordering::SeqCst) == 1).await;
        for (id, member) in [(A, &a), (B, &b)] {
            std::fs::remove_file(&member.files.certificate).unwrap();
            std::fs::remove_file(&member.files.key).unwrap();
            directory.create_node(id, &[], 30 * DAY).unwrap();
        }
        eventually("both use the new files", || a.tls.end().min(b.tls.end()) > old_end).await;
        shift(13);
        let moved = async {
            while connections() < 2 {
                assert_eq!(echo().await.unwrap(), "x");
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(TIME, moved).await.expect("A makes a new connection");
        assert_eq!(echo().await.unwrap(), "x");
        b.node.handler.released.notify_one();
    };
    let (held, ()) = tokio::join!(held, renew);
    assert_eq!(held.unwrap(), "held");
    shift(25);
    assert_eq!(echo().await.unwrap(), "x");
    let status = peers.watch(B).borrow().clone();
    assert_eq!((status.connections, status.last_error), (2, None));
    assert!(!suspects.has_changed().unwrap(), "a renewal is no failure");
}
