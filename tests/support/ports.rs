//! Returns ports that other processes are unlikely to take.
//!
//! Why it exists: the founding members of a cluster must know each other's ports before any is
//! bound, and a killed node must get its port again. Ports that the operating system uses for
//! outgoing connections could be taken meanwhile, so these come from below that range; a test whose
//! port is taken all the same starts again with others.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, TcpListener};
use std::sync::Mutex;

/// Below the ports that Linux, macOS and the BSDs use for outgoing connections.
const RANGE: std::ops::Range<u16> = 10_240..32_000;

static TAKEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());

/// Returns ports that could be bound just now and that this process has not returned before.
pub(crate) fn free(count: usize) -> Vec<u16> {
    std::iter::repeat_with(|| consecutive(1)).take(count).collect()
}

/// Returns the first of `count` consecutive such ports. No other test of this process gets any of them.
pub(crate) fn consecutive(count: usize) -> u16 {
    // Not seeded: which ports are free does not depend on the test.
    let mut rng = fastrand::Rng::new();
    let mut taken = TAKEN.lock().unwrap();
    loop {
        let first = rng.u16(RANGE);
        let ports = (first..).take(count);
        let is_free = |port: u16| {
            !taken.contains(&port) && TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
        };
        if ports.clone().all(is_free) {
            taken.extend(ports);
            return first;
        }
    }
}
