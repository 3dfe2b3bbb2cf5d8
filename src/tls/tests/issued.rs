//! Tests of the certificates that a node issues to itself, by a clock that the test moves.

use std::time::Duration;

use crate::limits::ISSUED_VALID;
use crate::{NodeIssuer, NodeTls, SecretAuthority, TlsError};
use tetrarch_runtime::clock::ShiftedClock;
use tetrarch_runtime::{Clock, Env};
use tetrarch_types::NodeId;

const DAY_MS: i64 = 86_400_000;

fn issued(host: &str, clock: &dyn Clock) -> Result<NodeTls, TlsError> {
    let authority = SecretAuthority::new([0xff; 32], "secret".into());
    let issuer = NodeIssuer::new(authority, None, NodeId(1), vec![host.to_owned()], ISSUED_VALID);
    NodeTls::issued(issuer, None, clock)
}

#[tokio::test]
async fn certificate_follows_the_clock_in_both_directions() {
    let clock = ShiftedClock::default();
    let tls = issued("kv.example", &clock).unwrap();
    for (days, is_renewed) in [(0, false), (182, false), (183, true), (4_000, true), (0, true)] {
        clock.shift(days * DAY_MS);
        assert_eq!(tls.read_again(&clock).unwrap(), is_renewed, "{days}");
        assert!(tls.end().left(&clock) > ISSUED_VALID / 2 - Duration::from_secs(60), "{days}");
        assert!(tls.covers("kv.example"));
    }
}

#[tokio::test]
async fn certificate_gets_further_hosts_but_no_other_node() {
    let clock = Env::system().clock;
    let tls = issued("10.0.0.1", &*clock).unwrap();
    assert!(!tls.covers("stored.example"));
    tls.add_host("stored.example", &*clock).unwrap();
    assert!(tls.covers("stored.example") && tls.covers("10.0.0.1"));
    let error = issued("node-2.tetrarch.internal", &*clock).unwrap_err();
    assert!(error.to_string().contains("cannot be in a certificate"), "{error}");
}
