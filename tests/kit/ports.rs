//! Reserves TCP ports against all other tests and harnesses of this machine.
//!
//! Why it exists: the founding members of a cluster must know each other's ports before any is
//! bound, and a killed node must get its port again.
//!
//! Ports are reserved in blocks. The lock of a block is a UDP socket at its first port: it holds for
//! all processes and users, needs no file, and ends with its process. An unrelated program can still
//! take a reserved port.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::{Ipv4Addr, UdpSocket};
use std::ops::Range;

use parking_lot::Mutex;
use tokio::net::TcpSocket;

/// Below the ports that Linux, macOS and the BSDs use for outgoing connections.
const RANGE: Range<u16> = 10_240..32_000;
/// The ports of a block. A socket for each port would exceed the usual limit of open files.
const BLOCK_PORTS: u16 = 16;

/// Consecutive ports that are reserved until the value is dropped.
#[derive(Debug)]
pub struct PortBlock {
    ports: Range<u16>,
    _lock: UdpSocket,
}

impl PortBlock {
    /// Reserves a block whose ports could all be bound at this address just now.
    pub fn reserve(at: Ipv4Addr) -> io::Result<Self> {
        // In random order, so that a late client of an ended test rarely reaches another cluster.
        let (mut firsts, random) =
            (Vec::from_iter(RANGE.step_by(BLOCK_PORTS.into())), RandomState::new());
        firsts.sort_by_cached_key(|first| random.hash_one(first));
        for first in firsts {
            match Self::reserve_from(at, first) {
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
                result => return result,
            }
        }
        Err(io::Error::new(
            io::ErrorKind::AddrInUse,
            format!("no block of ports in {RANGE:?} is free"),
        ))
    }

    fn reserve_from(at: Ipv4Addr, first: u16) -> io::Result<Self> {
        let lock = UdpSocket::bind((Ipv4Addr::LOCALHOST, first))?;
        let ports = first..first + BLOCK_PORTS;
        ports.clone().try_for_each(|port| probe(at, port).map(drop))?;
        Ok(Self { ports, _lock: lock })
    }

    /// Returns the lowest port.
    pub fn first(&self) -> u16 {
        self.ports.start
    }
}

/// Binds a port without listening. A child that another thread is just starting has a copy of the socket until its
/// `exec`, and a listening one would keep the port from its user.
fn probe(at: Ipv4Addr, port: u16) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind((at, port).into())?;
    Ok(socket)
}

/// Returns ports of 127.0.0.1 that are reserved for the caller until this process ends.
pub fn free(count: usize) -> Vec<u16> {
    std::iter::repeat_with(|| consecutive(1)).take(count).collect()
}

/// Returns the first of `count` consecutive such ports.
///
/// # Panics
///
/// If they exceed a block, or no block is free.
pub fn consecutive(count: usize) -> u16 {
    /// The blocks of this process, each with the ports that no caller has yet.
    static BLOCKS: Mutex<Vec<PortBlock>> = Mutex::new(Vec::new());
    let count = u16::try_from(count).ok().filter(|count| *count <= BLOCK_PORTS);
    let count = count.expect("the ports fit into a block");
    let mut blocks = BLOCKS.lock();
    let mut block = blocks
        .pop_if(|block| block.ports.len() >= usize::from(count))
        .unwrap_or_else(|| PortBlock::reserve(Ipv4Addr::LOCALHOST).expect("ports are free"));
    let first = block.first();
    block.ports.start += count;
    blocks.push(block);
    first
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_kernel_refuses_a_second_reservation() {
        let block = PortBlock::reserve(Ipv4Addr::LOCALHOST).unwrap();
        let second = PortBlock::reserve_from(Ipv4Addr::LOCALHOST, block.first());
        assert_eq!(second.unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn probe_finds_a_listener_and_blocks_none() {
        let port = consecutive(1);
        let _inherited = probe(Ipv4Addr::LOCALHOST, port).unwrap();
        let _listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
        assert_eq!(probe(Ipv4Addr::LOCALHOST, port).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }

    #[test]
    fn no_port_is_returned_twice() {
        let mut ports = BTreeSet::new();
        for count in 1..=usize::from(BLOCK_PORTS) {
            let first = consecutive(count);
            assert!(usize::from(first % BLOCK_PORTS) + count <= usize::from(BLOCK_PORTS));
            assert!((first..).take(count).all(|port| ports.insert(port)));
        }
    }
}
