//! Tests of connections to host names while the name server is slow or down.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::watch;

use super::support::{A, B, Node, eventually, node, settled};
use crate::handshake::candidate::{CandidateCheck, CandidateError};
use crate::{PeerAddresses, PeerOptions, Transport};
use tetrarch_model::NodeId;
use tetrarch_runtime::Lookups;

/// What the name server does.
#[derive(Clone, Copy, Debug)]
enum Dns {
    Answers(SocketAddr),
    Fails,
    /// Lookups wait until this changes.
    IsSilent,
}

/// Returns the lookups of a name server, and its switch.
fn name_server(at_first: Dns) -> (Lookups, watch::Sender<Dns>) {
    let (switch, state) = watch::channel(at_first);
    let lookups = Lookups::with_resolver(move |_| {
        let mut state = state.clone();
        async move {
            match *state.wait_for(|dns| !matches!(dns, Dns::IsSilent)).await.unwrap() {
                Dns::Answers(address) => Ok(vec![address]),
                _ => Err(Arc::new(io::Error::other("Temporary failure in name resolution"))),
            }
        }
    });
    (lookups, switch)
}

fn address_of(node: &Node) -> SocketAddr {
    node.address.parse().unwrap()
}

/// Starts node A, which knows node B by a host name.
async fn caller_of(b: &Node, lookups: Lookups) -> Node {
    let addresses = Arc::new(PeerAddresses::new(lookups));
    let a = node(A, PeerOptions { addresses, ..PeerOptions::default() }).await;
    a.policy.addresses.lock().insert(B, format!("b.example:{}", address_of(b).port()));
    a
}

async fn wait_for_connections(a: &Node, count: u64) {
    let status = a.peers.watch(B);
    a.peers.ensure(B);
    eventually("A has connected to B", || status.borrow().connections >= count).await;
}

#[tokio::test]
async fn lookup_that_outlasts_an_attempt_is_named_and_then_used() {
    let b = node(B, PeerOptions::default()).await;
    let (lookups, dns) = name_server(Dns::IsSilent);
    let a = caller_of(&b, lookups).await;
    settled(&a.peers, B).await;
    let obstacle = a.peers.obstacle(B).unwrap();
    assert!(obstacle.contains("DNS lookup of b.example"), "{obstacle}");
    dns.send_replace(Dns::Answers(address_of(&b)));
    wait_for_connections(&a, 1).await;
    assert_eq!(a.peers.obstacle(B), None);
}

#[tokio::test]
async fn last_known_address_is_tried_while_dns_is_down() {
    for outage in [Dns::Fails, Dns::IsSilent] {
        let b = node(B, PeerOptions::default()).await;
        let (lookups, dns) = name_server(Dns::Answers(address_of(&b)));
        let a = caller_of(&b, lookups).await;
        wait_for_connections(&a, 1).await;
        dns.send_replace(outage);
        a.peers.disconnect(B);
        wait_for_connections(&a, 2).await;
    }
}

#[tokio::test]
async fn new_address_from_dns_replaces_the_last_known_ones() {
    let [old, new] =
        ["127.0.0.2:7101", "127.0.0.3:7101"].map(|text| text.parse::<SocketAddr>().unwrap());
    let (lookups, dns) = name_server(Dns::Answers(old));
    let addresses = PeerAddresses::new(lookups);
    let resolve = async || addresses.resolve(B, "b.example:7101").await.unwrap().addresses;
    assert_eq!(resolve().await, [old]);
    addresses.record_caller(B, old.ip());
    dns.send_replace(Dns::Answers(new));
    assert_eq!(resolve().await, [new]);
    dns.send_replace(Dns::Fails);
    assert_eq!(resolve().await, [new, old]);
}

#[tokio::test]
async fn last_known_address_is_forgotten_when_another_node_answers_there() {
    let stranger = node(NodeId(3), PeerOptions::default()).await;
    let (lookups, dns) = name_server(Dns::Answers(address_of(&stranger)));
    let a = caller_of(&stranger, lookups).await;
    settled(&a.peers, B).await;
    dns.send_replace(Dns::Fails);
    let has_only_the_lookup = |why: String| why.contains("DNS") && !why.contains("last known");
    eventually("A tries no address", || a.peers.obstacle(B).is_some_and(has_only_the_lookup)).await;
}

#[tokio::test]
async fn founder_at_a_reused_address_meets_only_callers_of_its_own_name() {
    for (name, is_meant) in [("b.example", true), ("b.other.example", false)] {
        let founder = node(B, PeerOptions::default()).await;
        *founder.policy.cluster.lock() = None;
        *founder.policy.own_address.lock() = format!("{name}:{}", address_of(&founder).port());
        let (lookups, _dns) = name_server(Dns::Fails);
        let addresses = Arc::new(PeerAddresses::new(lookups));
        addresses.record_caller(B, address_of(&founder).ip());
        let a = node(A, PeerOptions { addresses, ..PeerOptions::default() }).await;
        a.policy.addresses.lock().insert(B, format!("b.example:{}", address_of(&founder).port()));
        settled(&a.peers, B).await;
        assert_eq!(founder.policy.admissions.load(Ordering::SeqCst) > 0, is_meant, "{name}");
        assert_eq!(founder.peers.misdirected_calls(), 0);
    }
}

#[tokio::test]
async fn node_without_dns_connects_to_where_its_peer_called_from() {
    let b = node(B, PeerOptions::default()).await;
    let (lookups, _dns) = name_server(Dns::Fails);
    let a = caller_of(&b, lookups).await;
    settled(&a.peers, B).await;
    assert!(!a.peers.is_connected(B));
    b.policy.addresses.lock().insert(A, a.address.clone());
    b.peers.ensure(A);
    wait_for_connections(&a, 1).await;
}

#[tokio::test]
async fn candidate_whose_lookup_is_late_passes_at_its_next_request() {
    let b = node(B, PeerOptions::default()).await;
    let (answer, late) = watch::channel(false);
    let (address, begun) = (address_of(&b), Arc::new(std::sync::Once::new()));
    let lookups = Lookups::with_resolver(move |_| {
        let mut late = late.clone();
        assert!(!begun.is_completed(), "a second lookup would be late again");
        begun.call_once(|| ());
        async move {
            late.wait_for(|has_answered| *has_answered).await.unwrap();
            Ok(vec![address])
        }
    });
    let check = CandidateCheck { lookups, ..CandidateCheck::default() };
    let first = check.connect(&b.env, A, B, "b.example:7101").await;
    std::assert_matches!(&first, Err(CandidateError::Unreachable(why)) if why.contains("DNS"));
    answer.send_replace(true);
    assert_eq!(check.connect(&b.env, A, B, "b.example:7101").await, Ok(()));
}
